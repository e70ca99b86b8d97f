/** @file The buttons that start, stop, migrate and remove a VM. */
import { confirm, edited, plainOptions, retype } from '../action.js';
import { h } from '../draw.js';
import { icon } from '../layout.js';
import { button, may } from '../parts.js';
import { clone } from './create.js';
import { tellFailure } from './outcome.js';

/** @type {Field[]} */
export const SHUTDOWN_FIELDS = [
  { name: 'timeout', label: 'Time to shut down', optional: true, placeholder: '2m' },
  { name: 'force', label: 'Cut the power after that time', type: 'checkbox', value: false },
];

/** Actions of one button. The request does not wait for those that say what has `failed`. */
const SIMPLE = {
  start: { verb: 'Start', note: 'The cluster chooses its machine.', done: 'is starting', failed: 'has not started' },
  shutdown: {
    verb: 'Shut down', note: 'The guest is asked to shut down. If it does not, it keeps running.', fields: SHUTDOWN_FIELDS,
    done: 'is shutting down', failed: 'has not shut down',
  },
  stop: { verb: 'Stop', note: 'Its power is cut. What it has not written to disk is lost.', done: 'is stopping', failed: 'has not stopped', isDangerous: true },
  reset: { verb: 'Reset', note: 'Its reset button is pressed. What it has not written to disk is lost.', done: 'is reset', isDangerous: true },
  pause: { verb: 'Pause', note: 'Its CPUs stop. It keeps its memory.', done: 'is paused' },
  resume: { verb: 'Resume', note: 'It continues where it was paused.', done: 'is running' },
};

/** @type {Record<string, string>} */
export const RESTART = { always: 'Restart, on another machine if necessary', never: 'Stay stopped' };
/** @type {Record<string, string>} */
export const MAINTENANCE = { migrate: 'Migrate live', restart: 'Restart on another machine', stop: 'Stop until the machine is back' };

/**
 * Whether a VM is neither running nor about to.
 * @param {Vm} vm
 */
export const isOff = ({ state }) => ['stopped', 'error'].includes(state);

/**
 * Asks for a simple action.
 * @param {keyof typeof SIMPLE} command
 * @param {string} name
 */
function simple(command, name) {
  const { done, failed, ...question } = { failed: '', ...SIMPLE[command] };
  confirm({
    ...question,
    title: `${question.verb} ${name}`,
    call: (options) => [`vm ${command}`, { name }, options],
    waits: !failed,
    done: `${name} ${done}`,
    follow: () => failed && tellFailure(`vm ${command}`, name, failed),
  });
}

/**
 * What makes sense in the state that a VM has.
 * @param {Vm} vm
 * @param {Cluster} cluster
 * @param {boolean} [isRow] whether to show only the usual ones, as symbols
 */
export function actions(vm, cluster, isRow) {
  const { name, state, condition } = vm;
  if (!may(cluster.me, `/vms/${name}`)) return '';
  /** @type {(text: string, symbol: Parameters<typeof icon>[0], onclick: () => void) => View} */
  const tool = (text, symbol, onclick) => h('button', {
    type: 'button', key: text, class: isRow && 'symbol', title: isRow && text, 'aria-label': `${text} ${name}`, onclick,
  }, icon(symbol), !isRow && text);
  const pause = condition === 'paused' ? 'resume' : 'pause';
  return [
    isRow && vm.node && h('a', { key: 'console', class: 'symbol', href: `/vm?name=${name}&tab=console`, title: 'Console', 'aria-label': `Console of ${name}` },
      icon('console')),
    isOff(vm) && !vm.template && !vm.hold && tool('Start', 'start', () => simple('start', name)),
    !isOff(vm) && state !== 'stopping' && tool('Shut down', 'power', () => simple('shutdown', name)),
    state !== 'stopped' && tool('Stop', 'stop', () => simple('stop', name)),
    !isRow && state === 'started' && [button('Reset', () => simple('reset', name), name), button(SIMPLE[pause].verb, () => simple(pause, name), name)],
    state === 'started' && tool('Migrate', 'migrate', () => migrate(vm, cluster.nodes)),
    vm.migration && tool('Cancel migration', 'migrate', () => confirm({
      title: `Cancel the migration of ${name}`, verb: 'Cancel migration', note: `It stays on ${vm.node}.`,
      call: () => ['vm migrate', { name }, { cancel: true }], done: `${name} stays on ${vm.node}`,
    })),
    (!isRow || vm.template) && may(cluster.me, '/vms') && tool('Clone', 'copy', () => clone(vm)),
    !isRow && state === 'stopped' && [button('Rename', () => rename(name), name), templateButton(vm)],
    isRow && tool('HA settings', 'shield', () => haSettings(vm)),
    // In a column of its own, so that no click that is meant for another button hits it.
    isOff(vm) ? tool('Remove', 'remove', () => remove(name)) : isRow && h('span', { class: 'symbol' }),
  ];
}

/**
 * Moves a running VM.
 * @param {Vm} vm
 * @param {Machine[]} machines
 */
function migrate({ name, node }, machines) {
  const others = machines.filter((it) => it.state === 'up' && it.name !== node).map((it) => it.name);
  confirm({
    title: `Migrate ${name} from ${node}`,
    verb: 'Migrate',
    note: 'It keeps running while its memory is copied, and pauses briefly at the end. Connections through NAT are cut. If anything fails, it stays where it is.',
    fields: [{ name: 'to', label: 'To', optional: true, options: [['', 'The best machine'], ...plainOptions(others)] }],
    call: (options) => ['vm migrate', { name }, options],
    waits: false,
    done: `${name} is migrating`,
    follow: () => tellFailure('vm migrate', name, 'has not migrated'),
  });
}

/**
 * Changes what the cluster does after a failure and before maintenance.
 * @param {Vm | VmDetail} vm
 */
export function haSettings(vm) {
  /** @type {Field[]} */
  const fields = [
    { name: 'restart', label: 'If it fails', value: vm.restart, options: Object.entries(RESTART) },
    { name: 'maintenance', label: 'Before maintenance', value: vm.maintenance, options: Object.entries(MAINTENANCE) },
    ...('priority' in vm ? [
      { name: 'priority', label: 'Start priority', type: 'number', value: vm.priority, hint: 'VMs with a higher one are placed and started first.' },
      { name: 'start_order', label: 'Start order', value: vm.start_order ?? 'none', hint: 'It waits while VMs with a lower number boot.' },
      { name: 'start_delay', label: 'Start delay (seconds)', type: 'number', min: 0, max: 600, value: vm.start_delay_s },
      { name: 'max_restart', label: 'Max. restarts', type: 'number', min: 0, value: vm.max_restart },
      { name: 'max_relocate', label: 'Max. relocations', type: 'number', min: 0, value: vm.max_relocate },
    ] : []),
  ];
  confirm({ title: `HA settings of ${vm.name}`, verb: 'Save', fields, call: (values) => ['vm set', { name: vm.name }, edited(fields, values)], done: 'Saved' });
}

/**
 * Renames a stopped VM.
 * @param {string} name
 */
function rename(name) {
  confirm({
    title: `Rename ${name}`,
    verb: 'Rename',
    note: 'Its images keep their names.',
    fields: [{ name: 'new_name', label: 'New name' }],
    call: ({ new_name }) => ['vm rename', { name, new_name }],
    leadsTo: ({ new_name }) => `/vm?name=${encodeURIComponent(new_name)}`,
    done: 'The VM is renamed',
  });
}

/**
 * Makes a template of a VM, or the other way round.
 * @param {Vm} vm
 */
function templateButton({ name, template }) {
  const kind = template ? 'VM' : 'template';
  return button(`Convert to ${kind}`, () => confirm({
    title: `Convert ${name} to a ${kind}`,
    verb: 'Convert',
    note: 'A template cannot be started. New VMs are cloned from it.',
    call: () => ['vm template', { name }, { undo: template }],
    done: `${name} is a ${kind}`,
  }));
}

/**
 * Removes a stopped VM.
 * @param {string} name
 */
function remove(name) {
  confirm({
    title: `Remove ${name}`,
    verb: 'Remove',
    isDangerous: true,
    note: 'Its backups stay. So do its disks, under Pools and images, unless you delete them here. It leaves its HA rules, and a restore does not bring them back.',
    fields: [retype(name), { name: 'disks', label: 'Delete its disks and snapshots', type: 'checkbox', value: false }],
    call: ({ disks }) => ['vm rm', { name }, { disks }],
    leadsTo: () => '/vms',
    done: `${name} is removed`,
  });
}
