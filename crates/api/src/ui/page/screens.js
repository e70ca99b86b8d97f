// @ts-check
/** The screens. Each names the parts of the API that it needs, and makes a view of them. */
import { h } from './draw.js';

/** What is needed is asked for every two seconds, what is `slow` twice a minute. A screen that is a part of another one is not in the menu.
 * @typedef {string[] | ((query: URLSearchParams) => string[])} Needs
 * `sees` is the part of the cluster of which somebody must see something, or all if the screen `isUnfiltered`.
 * @typedef {{ path: string, name: string, sees: string, isUnfiltered?: boolean, needs: Needs, slow?: Needs, partOf?: string,
 *   view: (data: any, query: URLSearchParams) => any[] }} Screen */

/** A view whose files are loaded when it is first shown. @param {string} name that of its file and its function @returns {Screen['view']} */
function later(name) {
  /** @type {Screen['view'] | undefined} */
  let view;
  /** @type {Promise<any> | undefined} */
  let loading;
  return (data, query) => {
    loading ??= import(`./screens/${name}.js`).then((loaded) => {
      view = loaded[name];
      window.dispatchEvent(new Event('paint'));
    }, () => {
      // A browser remembers that a module has failed, until the page is loaded again.
      view = () => [h('p', { class: 'notice' }, 'This screen could not be loaded. Reload the page.')];
    });
    return view?.(data, query) ?? [h('p', { class: 'dim loading' }, 'Loading…')];
  };
}

const CLUSTER = ['status', 'vms', 'nodes'];
const DISKS = ['disks', 'osds', 'tasks', 'balancer'];

/** @type {Screen[]} */
export const SCREENS = [
  { path: '/', name: 'Overview', sees: '/', needs: [...CLUSTER, 'safe-to-stop'], slow: ['df'], view: later('overview') },
  { path: '/vms', name: 'VMs', sees: '/vms', needs: [...CLUSTER, 'pools'], slow: ['interfaces'], view: later('vms') },
  { path: '/vm', name: 'VM', sees: '/vms', needs: CLUSTER, partOf: '/vms', view: later('vm') },
  { path: '/machines', name: 'Machines and disks', sees: '/nodes', needs: [...CLUSTER, ...DISKS], view: later('machines') },
  { path: '/machine', name: 'Machine', sees: '/nodes', needs: (query) => [...CLUSTER, ...(query.get('tab') === 'disks' ? DISKS : [])], partOf: '/machines',
    view: later('machine') },
  { path: '/storage', name: 'Pools and images', sees: '/pools', needs: ['status', 'pools'], slow: ['df'], view: later('storage') },
  { path: '/image', name: 'Image', sees: '/pools', needs: ['status'], partOf: '/storage', view: later('image') },
  { path: '/iscsi', name: 'iSCSI', sees: '/pools', isUnfiltered: true, needs: ['status', 'iscsi'], view: later('iscsi') },
  { path: '/backups', name: 'Backups', sees: '/vms', needs: CLUSTER, view: later('backups') },
  { path: '/rules', name: 'HA', sees: '/vms', needs: CLUSTER, view: later('rules') },
  { path: '/figures', name: 'Metrics', sees: '/', needs: ['status'], view: later('figures') },
  { path: '/activity', name: 'Activity', sees: '/tasks', needs: ['status', 'tasks', 'activity'], view: later('activity') },
  { path: '/users', name: 'Users', sees: '/users', needs: ['users', 'groups', 'tokens', 'clients'], view: later('users') },
];
