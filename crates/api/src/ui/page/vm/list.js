/** @file A table of VMs. */
import { REUSED, h } from '../draw.js';
import { linkTo } from '../layout.js';
import { age, bytes, button, may, table } from '../parts.js';
import { badge, byName, vmStatus } from '../status.js';
import { repaint, watch } from '../watch.js';
import { bulk } from './bulk.js';
import { actions } from './power.js';

/**
 * What the table can be sorted by. The lowest number comes first.
 * @type {Record<string, (vm: Vm, guest?: Guest) => number>}
 */
const ORDERS = {
  Name: () => 0,
  Status: (vm) => ['bad', 'warning', 'busy', 'good', 'off'].indexOf(vmStatus(vm)[1]),
  'CPU usage': (_, guest) => -(guest?.cpu_percent ?? -1),
  Memory: (vm) => -vm.memory,
  'Last change': (vm) => -vm.since_ms,
};
let order = 'Name';
let tag = '';
/**
 * The buttons of the last picture. They are most of its nodes.
 * @type {Map<string, View>}
 */
let drawn = new Map();

/**
 * Takes the choice of the order.
 * @param {{ target: HTMLSelectElement }} event
 */
function sort({ target }) {
  order = target.value;
  repaint();
}

/**
 * Takes the choice of a tag.
 * @param {{ target: HTMLSelectElement }} event
 */
function filter({ target }) {
  tag = target.value;
  repaint();
}

/**
 * The table.
 * @param {Vm[]} vms
 * @param {Cluster} cluster
 * @param {string} empty what to say without VMs
 */
export function list(vms, cluster, empty) {
  const guests = new Map(/** @type {Guest[]} */ (watch('guests') ?? []).map((guest) => [guest.name, guest]));
  const rank = (/** @type {Vm} */ vm) => ORDERS[order](vm, guests.get(vm.name));
  const before = drawn;
  drawn = new Map();
  const tags = [...new Set(vms.flatMap((vm) => vm.tags))].sort();
  const shown = vms.filter((vm) => !tags.includes(tag) || vm.tags.includes(tag));
  const sorted = shown.toSorted((a, b) => rank(a) - rank(b) || byName(a, b));
  const rows = sorted.map((vm) => {
    const guest = vm.condition === 'running' ? guests.get(vm.name) : undefined;
    const key = [vm.name, vm.state, vm.node, vm.template, vm.hold, vm.restart, vm.maintenance, cluster.me.changes].join();
    drawn.set(key, before.get(key) ?? h('span', { key: REUSED }, actions(vm, cluster, true)));
    return [
      vm.tags.length ? [linkTo('vm', vm.name), ' ', h('span', { class: 'dim' }, vm.tags.join(', '))] : linkTo('vm', vm.name),
      badge(vmStatus(vm)), h('span', { title: vm.reason }, vm.state), vm.node, guest?.addresses[0],
      guest ? `${Math.round(guest.cpu_percent)} % of ${vm.cpus}` : vm.cpus, bytes(vm.memory), vm.up_since_ms && age(vm.up_since_ms, cluster.status.time), drawn.get(key),
    ];
  });
  const vmsIn = (/** @type {Set<unknown>} */ found) => sorted.filter((_, at) => found.has(rows[at])).sort(byName);
  const tools = (/** @type {unknown[]} */ found) => vms.length > 1 && [
    tags.length > 0 && h('label', { key: 'tag' }, 'Tag ',
      h('select', { onchange: filter }, ['', ...tags].map((name) => h('option', { key: name, value: name, selected: name === tag }, name || 'Any')))),
    h('label', { key: 'order' }, 'Sort by ',
      h('select', { onchange: sort }, Object.keys(ORDERS).map((name) => h('option', { selected: name === order }, name)))),
    may(cluster.me, '/vms') && found.length > 0 && button('Bulk action', () => bulk(vmsIn(new Set(found)), cluster)),
  ];
  return table('Virtual machines', ['Name', 'Status', 'HA state', 'Machine', 'IP address', '>CPUs', '>Memory', '>Uptime', ''], rows, empty, tools);
}
