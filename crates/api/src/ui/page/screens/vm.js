/** @file The page of one VM. */
import { at } from '../api.js';
import { h } from '../draw.js';
import { history } from '../history.js';
import { choices, chosen, moment } from '../layout.js';
import { may, table, words } from '../parts.js';
import { badge, vmStatus } from '../status.js';
import { terminal } from '../terminal.js';
import { firewall } from '../vm/firewall.js';
import { hardware } from '../vm/hardware.js';
import { actions } from '../vm/power.js';
import { snapshots } from '../vm/snapshots.js';
import { summary } from '../vm/summary.js';
import { LIVE_MS, watched } from '../watch.js';
import { vmBackups } from './backups.js';
import { vmRules } from './rules.js';
import { screen } from './screen.js';

const TABS = {
  summary: 'Summary', console: 'Console', serial: 'Serial port', hardware: 'Hardware', firewall: 'Firewall',
  snapshots: 'Snapshots', backups: 'Backups', ha: 'HA rules', timeline: 'Timeline',
};

/**
 * A tab that needs more than the list of VMs has.
 * @param {(vm: VmDetail, cluster: Cluster) => Content} view
 * @returns {(vm: Vm, cluster: Cluster) => Content}
 */
const detailed = (view) => ({ name }, cluster) => watched(at`vms/${name}`, LIVE_MS, (detail) => view(detail, cluster));

/**
 * Its availability, and what the HA manager has done last.
 * @param {VmDetail} detail
 * @param {Cluster} cluster
 */
const timeline = (detail, { status }) => [
  watched(at`vms/${detail.name}/history`, LIVE_MS, (answer) => history(answer, status.time)),
  table('Steps of the last change', ['Time', '>After', 'Step'],
    detail.timeline.map(({ at_ms, what }, _, [first]) => [moment(at_ms), `${((at_ms - first.at_ms) / 1000).toFixed(1)} s`, words(what)]), 'There are none.'),
];

/** @type {Record<string, (vm: Vm, cluster: Cluster) => Content>} */
const VIEWS = {
  summary: detailed(summary), console: screen, hardware: detailed(hardware), snapshots, backups: vmBackups, ha: detailed(vmRules), timeline: detailed(timeline),
  firewall: detailed(firewall),
  serial: ({ name }, { me }) => (may(me, `/vms/${name}`) ? terminal(at`vms/${name}/serial`, true) : h('p', null, 'This needs the role vm-operator.')),
};

/**
 * The screen.
 * @param {Cluster} cluster
 * @param {URLSearchParams} query
 */
export function vm(cluster, query) {
  const shown = cluster.vms.find(({ name }) => name === query.get('name'));
  if (!shown) return [h('h1', null, query.get('name') || 'VM'), h('p', null, 'There is no such VM. ', h('a', { href: '/vms' }, 'All VMs'))];
  const [tab, status] = [chosen('tab', TABS), vmStatus(shown)];
  const problems = [
    ['recovery', 'error'].includes(shown.state) && shown.reason, status[1] === 'bad' && shown.error, shown.network_fault,
    shown.emulated && 'It is emulated, and slow: its machine has no KVM.',
  ];
  return [
    h('div', { class: 'heading' }, h('h1', null, shown.name), badge(status), shown.node && h('span', { class: 'dim' }, `on ${shown.node}`),
      shown.has_pending && badge(['pending changes', 'warning']), h('span', { key: 'tools', class: 'tools' }, actions(shown, cluster))),
    choices('VM', 'tab', TABS, tab),
    // One element, so that a problem that comes or goes does not move the console and make it connect again.
    h('div', { class: 'stack' }, problems.map((text) => text && h('p', { class: 'notice' }, words(text)))),
    h('div', { key: tab, class: 'stack' }, VIEWS[tab](shown, cluster)),
  ];
}
