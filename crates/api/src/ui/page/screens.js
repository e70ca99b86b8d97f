// @ts-check
/** The screens. Each names the parts of the API that it needs, and makes a view of them. */
import { h } from './draw.js';
import { activity } from './screens/activity.js';
import { figures, wanted } from './screens/figures.js';
import { image } from './screens/image.js';
import { machines } from './screens/machines.js';
import { overview } from './screens/overview.js';
import { storage } from './screens/storage.js';
import { users } from './screens/users.js';
import { vms } from './screens/vms.js';

/** What is needed is asked for every two seconds, what is `slow` twice a minute. A screen that is a part of another one is not in the menu.
 * @typedef {string[] | ((query: URLSearchParams) => string[])} Needs
 * `sees` is the part of the cluster of which somebody must see something.
 * @typedef {{ path: string, name: string, sees: string, needs: Needs, slow?: Needs, isPart?: boolean,
 *   view: (data: any, query: URLSearchParams) => any[] }} Screen */

/** A view whose files are loaded when it is first shown. @param {() => Promise<Screen['view']>} load @returns {Screen['view']} */
function later(load) {
  /** @type {Screen['view'] | undefined} */
  let view;
  /** @type {Promise<any> | undefined} */
  let loading;
  return (data, query) => {
    loading ??= load().then((loaded) => {
      view = loaded;
      window.dispatchEvent(new Event('paint'));
    }, () => {
      // The server did not answer. The next picture of the page tries again.
      loading = undefined;
    });
    return view?.(data, query) ?? [h('p', null, 'Loading…')];
  };
}

/** @type {Screen[]} */
export const SCREENS = [
  { path: '/', name: 'Overview', sees: '/', needs: ['status', 'nodes', 'safe-to-stop'], slow: ['df'], view: overview },
  { path: '/machines', name: 'Machines and disks', sees: '/nodes', needs: ['status', 'nodes', 'disks', 'osds', 'tasks', 'balancer'], view: machines },
  { path: '/storage', name: 'Pools and images', sees: '/pools', needs: ['status', 'pools'], slow: ['images', 'df'], view: storage },
  { path: '/image', name: 'Image', sees: '/pools', needs: ['status', 'pools'], slow: (query) => ['images', `images/${query.get('name')}/snapshots`], isPart: true, view: image },
  { path: '/vms', name: 'VMs', sees: '/vms', needs: ['status', 'vms', 'nodes', 'pools'], slow: ['images'], view: vms },
  { path: '/screen', name: 'Screen', sees: '/vms', needs: ['vms', 'nodes'], isPart: true, view: later(async () => (await import('./screens/screen.js')).screen) },
  { path: '/figures', name: 'Figures', sees: '/', needs: (query) => [wanted(query)], view: figures },
  { path: '/activity', name: 'Activity', sees: '/tasks', needs: ['status', 'tasks', 'activity'], view: activity },
  { path: '/users', name: 'Users', sees: '/users', needs: ['users', 'groups', 'tokens'], view: users },
];
