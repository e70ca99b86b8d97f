// @ts-check
/** VMs. */
import { at, change } from '../api.js';
import { open, quote } from '../dialog.js';
import { h } from '../draw.js';
import { age, button, may, state, table } from '../parts.js';

const GIB = 2 ** 30;

/** @param {any} data */
export function vms({ me, status, vms: all, nodes, pools, images }) {
  const isReady = nodes.some((/** @type {any} */ node) => node.state !== null) && pools.length > 0;
  const own = pools.filter((/** @type {any} */ { name }) => may(me, `/pools/${name}`));
  return [
    h('div', { class: 'heading' }, h('h1', null, 'VMs'),
      isReady && may(me, '/vms') && own.length > 0 && button('Create a VM', () => create(own, images))),
    table('VMs', ['Name', 'State', 'Condition', 'Machine', '>Since', 'Reason', ''],
      all.map((/** @type {any} */ vm) => [vm.name, state(vm.state, !['error', 'recovery'].includes(vm.state)), condition(vm), vm.node, age(vm.since_ms, status.time), vm.reason,
        may(me, `/vms/${vm.name}`) ? [vm.node && h('a', { key: 'screen', href: `/screen?vm=${vm.name}`, 'aria-label': `Screen of ${vm.name}` }, 'Screen'), ' ', actions(vm, nodes)] : '']),
      isReady ? 'There are none.' : 'There are none. They need a cluster of several machines: `cairn node init` creates one.'),
  ];
}

/** What the guest does, and what is wrong with it. @param {any} vm */
function condition({ condition: now = '', network_fault: fault, emulated }) {
  const text = [now.replaceAll('-', ' '), fault, emulated && 'emulated'].filter(Boolean).join('; ');
  return ['', 'running', 'starting', 'off'].includes(text) ? text : state(text, false);
}

/** What makes sense in the state that a VM has. @param {any} vm @param {any[]} nodes */
export function actions(vm, nodes) {
  const { name, state: now, node } = vm;
  const isOff = ['stopped', 'error'].includes(now);
  return [
    isOff && button('Start', () => open({
      title: `Start ${name}`,
      verb: 'Start',
      text: () => h('p', null, 'The cluster chooses its machine, and starts it elsewhere if that one fails.'),
      command: () => `cairn vm start ${quote(name)}`,
      act: () => change('POST', at`vms/${name}/start`),
      done: () => `${name} starts`,
    }), name),
    !isOff && now !== 'stopping' && button('Shut down', () => open({
      title: `Shut ${name} down`,
      verb: 'Shut down',
      text: () => h('p', null, 'Its operating system is asked to shut down. If it has not done so after 2 min, its plug is pulled.'),
      command: () => `cairn vm shutdown ${quote(name)}`,
      act: () => change('POST', at`vms/${name}/shutdown`),
      done: () => `${name} shuts down`,
    }), name),
    !isOff && button('Stop', () => open({
      title: `Stop ${name}`,
      verb: 'Stop',
      isDangerous: true,
      text: () => h('p', null, 'Its plug is pulled. What it has not written to its disk yet is lost.'),
      command: () => `cairn vm stop ${quote(name)}`,
      act: () => change('POST', at`vms/${name}/stop`),
      done: () => `${name} is stopped`,
    }), name),
    now === 'started' && button('Move', () => move(name, node, nodes), name),
    button('Settings', () => settings(vm), name),
    isOff && button('Remove', () => open({
      title: `Remove ${name}`,
      verb: 'Remove',
      isDangerous: true,
      text: () => h('p', null, 'Its images stay: Pools and images has them.'),
      fields: [{ name: 'confirm', label: `Type ${name}`, only: name }],
      command: () => `cairn vm rm ${quote(name)}`,
      act: () => change('DELETE', at`vms/${name}`),
      done: () => `${name} is removed`,
    }), name),
  ];
}

/** @param {string} name @param {string} from @param {any[]} nodes */
function move(name, from, nodes) {
  const others = nodes.filter((node) => node.state === 'up' && node.name !== from);
  open({
    title: `Move ${name} from ${from}`,
    verb: 'Move',
    fields: [{ name: 'to', label: 'To', optional: true, options: [['', 'the best machine'], ...others.map((node) => /** @type {[string, string]} */ ([node.name, node.name]))] }],
    text: () => h('p', null, 'It runs on while its memory is copied, and stands still for about a tenth of a second. If anything fails, it stays where it is.'),
    command: ({ to }) => `cairn vm migrate ${quote(name)}${to && ` --to ${quote(to)}`}`,
    act: ({ to }) => change('POST', at`vms/${name}/migrate`, to ? { to } : {}),
    done: () => `${name} moves`,
  });
}

/** @param {any} vm */
function settings({ name, restart, maintenance }) {
  open({
    title: `Settings of ${name}`,
    verb: 'Save',
    fields: [
      { name: 'restart', label: 'If it fails', value: restart, options: [['always', 'start it again, elsewhere if necessary'], ['never', 'leave it stopped']] },
      { name: 'maintenance', label: 'Before maintenance', value: maintenance,
        options: [['migrate', 'move it while it runs'], ['restart', 'restart it on another machine'], ['stop', 'stop it until the machine is back']] },
    ],
    command: (values) => `cairn vm set ${quote(name)} --restart ${values.restart} --maintenance ${values.maintenance}`,
    act: (values) => change('PATCH', at`vms/${name}`, values),
    done: () => `${name} has new settings`,
  });
}

/** Creates a VM with an empty disk, or with a clone of the snapshot `from`. @param {any[]} pools @param {any[]} images @param {string} [from] */
export function create(pools, images, from) {
  const names = images.filter(({ id }) => id).map(({ pool, name }) => `${pool}/${name}`);
  open({
    title: from ? `Create a VM from ${from}` : 'Create a VM',
    verb: 'Create',
    fields: [
      { name: 'name', label: 'Name' },
      ...(from ? [] : [
        { name: 'disk', label: 'Disk in GiB', type: 'number', min: 1, value: 20 },
        { name: 'iso', label: 'CD', options: /** @type {[string, string][]} */ ([['', 'none'], ...names.map((name) => [name, name])]) },
      ]),
      { name: 'memory', label: 'Memory in GiB', type: 'number', min: 1, value: 2 },
      { name: 'cpus', label: 'Processors', type: 'number', min: 1, value: 2 },
      { name: 'pool', label: 'Pool', value: pools[0].name, options: pools.map(({ name }) => [name, name]) },
      { name: 'uefi', label: 'UEFI instead of a BIOS', type: 'checkbox', value: false },
    ],
    text: () => h('p', null, 'It starts at once, and again on another machine if its own fails.'),
    command: ({ name, pool, disk, memory, cpus, iso, uefi }) => [
      `cairn vm create ${quote(name || 'NAME')} --memory ${memory}GiB --cpus ${cpus}`,
      from ? `--from ${quote(from)}` : `--disk ${disk}GiB`, iso && `--iso ${quote(iso)}`, uefi && '--uefi', pool !== 'vms' && `--pool ${quote(pool)}`,
    ].filter(Boolean).join(' '),
    act: ({ name, pool, disk, memory, cpus, iso, uefi }) => change('POST', 'vms', {
      name, pool, memory: memory * GIB, cpus: Number(cpus), uefi, ...(from ? { from } : { disk: disk * GIB }), ...(iso && { iso }),
    }),
    done: ({ name }) => `${name} is created, and starts`,
  });
}
