/** @file The page of one machine. */
import { at } from '../api.js';
import { metrics } from '../chart.js';
import { h } from '../draw.js';
import { history } from '../history.js';
import { card, choices, chosen, count, facts } from '../layout.js';
import { age, bytes, may } from '../parts.js';
import { badge, machineStatus, usage } from '../status.js';
import { list } from '../vm/list.js';
import { LIVE_MS, watched } from '../watch.js';
import { logs, power, shell } from './host.js';
import { diskTables, maintenance, restart, work } from './machines.js';
import { network } from './network.js';

const TABS = { summary: 'Summary', vms: 'Virtual machines', network: 'Network', disks: 'Disks', timeline: 'Timeline' };

/**
 * The first tab.
 * @param {Machine} shown
 * @param {Cluster} cluster
 */
function summary(shown, { vms }) {
  const [load, memory] = usage(shown);
  const own = vms.filter(({ node }) => node === shown.name);
  const total = (/** @type {'cpus' | 'memory'} */ what) => own.reduce((sum, vm) => sum + vm[what], 0);
  return [
    h('div', { class: 'cards' },
      card('Usage', facts({ Load: load, Memory: memory, VMs: own.length, Assigned: `${count(total('cpus'), 'CPU')}, ${bytes(total('memory'))}` })),
      card('Daemons', facts({ ...(shown.room && { Room: shown.room }), Monitor: shown.mon, Manager: shown.mgr, OSDs: `${shown.osds_up} of ${shown.osds.length} up`, Version: shown.version })),
      card('System', facts({ Address: shown.address, 'Cluster network': shown.cluster_address, Kernel: shown.kernel,
        Uptime: shown.state !== 'down' && shown.uptime_s ? age(0, shown.uptime_s * 1000) : null }))),
    metrics(shown.name),
  ];
}

/** @type {Record<string, (shown: Machine, cluster: Cluster) => Content>} */
const VIEWS = {
  summary,
  vms: ({ name }, cluster) => list(cluster.vms.filter(({ node }) => node === name), cluster, 'No VM runs here.'),
  network,
  logs,
  shell,
  disks: (shown, cluster) => [work(cluster, shown.name), diskTables(cluster, shown)],
  timeline: ({ name }, { status }) => watched(at`nodes/${name}/history`, LIVE_MS, (answer) => history(answer, status.time)),
};

/**
 * The screen.
 * @param {Cluster} cluster
 * @param {URLSearchParams} query
 */
export function machine(cluster, query) {
  const shown = cluster.nodes.find(({ name }) => name === query.get('name'));
  if (!shown) return [h('h1', null, query.get('name') || 'Machine'), h('p', null, 'There is no such machine.')];
  const hasAgent = shown.state !== null;
  const isMine = hasAgent && may(cluster.me, `/nodes/${shown.name}`);
  const own = { ...(isMine && { logs: 'Logs' }), ...(cluster.me.may_open_shells && { shell: 'Shell' }) };
  const tabs = hasAgent ? { ...TABS, ...own } : { summary: TABS.summary, disks: TABS.disks };
  const tab = chosen('tab', tabs);
  return [
    h('div', { class: 'heading' }, h('h1', null, shown.name), badge(machineStatus(shown)),
      h('span', { class: 'tools' }, isMine && [maintenance(shown), restart(shown), power(shown)])),
    choices('Machine', 'tab', tabs, tab),
    VIEWS[tab](shown, cluster),
  ];
}
