/** @file HA rules: where VMs may run. */
import { confirm, listOf } from '../action.js';
import { h } from '../draw.js';
import { card, facts, linkTo } from '../layout.js';
import { button, may, table } from '../parts.js';
import { MAINTENANCE, RESTART, haSettings } from '../vm/power.js';
import { CALM_MS, watched } from '../watch.js';

/** @type {Record<string, string>} */
const KINDS = { nodes: 'Machine priorities', together: 'Keep together', apart: 'Keep apart' };

/**
 * The screen.
 * @param {Cluster} cluster
 */
export const rules = (cluster) => [h('h1', null, 'High availability'), list(cluster)];

/**
 * The tab of a VM.
 * @param {VmDetail} vm
 * @param {Cluster} cluster
 */
export const vmRules = (vm, cluster) => [
  card('HA settings', facts({
    'If it fails': RESTART[vm.restart],
    'Before maintenance': MAINTENANCE[vm.maintenance],
    'Start priority': vm.priority,
    'Start order': vm.start_order ?? 'none',
    'Start delay': `${vm.start_delay_s} s`,
    'Max. restarts': vm.max_restart,
    'Max. relocations': vm.max_relocate,
  }), may(cluster.me, `/vms/${vm.name}`) && button('Edit', () => haSettings(vm), 'HA settings')),
  list(cluster, vm.name),
];

/**
 * A table of rules.
 * @param {Cluster} cluster
 * @param {string} [only] the VM that they must name
 */
function list({ me, nodes: machines }, only) {
  const isMine = may(me, '/vms');
  const yesNo = (/** @type {boolean | null} */ is) => (is === null ? null : ['no', 'yes'][Number(is)]);
  return watched('rules', CALM_MS, (/** @type {Rule[]} */ all) => table('Rules', ['Rule', 'Kind', 'VMs', 'Machines (priority)', 'Strict', 'Failback', ''],
    all.filter(({ vms }) => !only || vms.includes(only)).map(({ rule, kind, vms, nodes, strict, failback }) => [
      rule, KINDS[kind], h('span', { class: 'names' }, vms.map((name) => linkTo('vm', name))),
      nodes && Object.entries(nodes).sort(([, a], [, b]) => b - a).map(([name, priority]) => `${name} (${priority})`).join(', '), yesNo(strict), yesNo(failback),
      isMine && button('Remove', () => confirm({
        title: `Remove rule ${rule}`, verb: 'Remove', isDangerous: true, note: `It applies to ${vms.join(', ')}.`,
        call: () => ['rule rm', { rule }], done: 'The rule is removed',
      }), `rule ${rule}`),
    ]), 'There is no rule. Without one, a VM runs on any machine that has its bridges and enough memory.', isMine && button('Add a rule', () => add(machines, only))));
}

/**
 * Adds a rule.
 * @param {Machine[]} machines
 * @param {string} [vm]
 */
function add(machines, vm) {
  const names = machines.filter(({ state }) => state !== null).map(({ name }) => name);
  confirm({
    title: 'Add an HA rule',
    verb: 'Add',
    isWide: true,
    fields: ({ kind, ...values }) => [
      { name: 'kind', label: 'Kind', options: Object.entries(KINDS) },
      { name: 'vms', label: 'VMs', value: vm, hint: 'Names, separated by blanks.' },
      ...(kind === 'nodes' ? [
        ...names.map((name, index) => ({
          name: `on-${name}`, label: name, type: 'number', placeholder: 'not preferred', group: index ? undefined : 'Priorities: the highest wins',
          optional: names.some((any) => values[`on-${any}`]),
        })),
        { name: 'strict', label: 'Strict: never use a machine without a priority', type: 'checkbox', value: false },
        { name: 'failback', label: 'Failback: return when a better machine is back', type: 'checkbox', value: true },
      ] : []),
      { name: 'move_vms', label: 'Move running VMs if the rule requires it', type: 'checkbox', value: false },
    ],
    call: ({ kind, vms, strict, failback, move_vms, ...priorities }) => [`rule add ${kind}`, { vms: listOf(vms) }, {
      on: kind === 'nodes' && names.filter((name) => priorities[`on-${name}`] !== '').map((name) => `${name}=${priorities[`on-${name}`]}`),
      strict, no_failback: failback === false, move_vms,
    }],
    done: 'The rule is added',
  });
}
