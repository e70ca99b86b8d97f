/** @file The hardware of a VM, and what of it waits for the next start. */
import { confirm, edited, plainOptions } from '../action.js';
import { h } from '../draw.js';
import { card, count, facts } from '../layout.js';
import { bytes, button, may, table, words } from '../parts.js';
import { disks } from './disks.js';
import { GIB, SAME_ADDRESS, SYSTEMS, initFields, initOptions, linkFields, loginFields, netOption, size, sizeField } from './fields.js';

/** @type {Record<string, string>} */
const MODELS = { virtio: 'VirtIO', e1000: 'Intel E1000' };

/**
 * The tab. It shows the hardware of the next start, since changes apply to that.
 * @param {VmDetail} vm
 * @param {Cluster} cluster
 */
export function hardware(vm, { me }) {
  const { name } = vm;
  const next = vm.next ?? vm.current;
  const { guest } = next;
  const isMine = may(me, `/vms/${name}`);
  const onOff = (/** @type {unknown} */ isOn) => (isOn ? 'on' : 'off');
  return [
    vm.pending.length > 0 && h('div', { key: 'pending', class: 'attention' }, card('Pending until the next start',
      [h('ul', null, vm.pending.map((text) => h('li', null, text))), vm.pending_reason && h('p', { class: 'dim' }, words(vm.pending_reason))],
      isMine && button('Revert', () => confirm({
        title: `Revert the pending changes of ${name}`, verb: 'Revert', call: () => ['vm set', { name }, { revert: true }], done: 'Nothing is pending',
      })))),
    h('div', { key: 'cards', class: 'cards' },
      card('System', facts({
        Memory: bytes(next.memory),
        CPUs: next.cpus,
        'CPU type': next.cpu,
        'Machine type': next.machine_type,
        Firmware: next.kernel ? `kernel ${next.kernel}` : [next.firmware.toUpperCase(), next.secure_boot && ', Secure Boot'],
      }), isMine && button('Edit', () => editSystem(name, next), 'the system')),
      card('Options', facts({
        'Guest OS': SYSTEMS.find(([os]) => os === next.os)?.[1],
        'Guest agent': onOff(next.guest_agent),
        Watchdog: onOff(next.watchdog),
        Hotplug: onOff(next.hotplug),
        TPM: onOff(next.tpm),
      }), isMine && button('Edit', () => editOptions(name, next), 'the options')),
      card(vm.container ? 'Access' : 'Cloud-init', facts({
        'SSH keys': guest.ssh_keys.length ? count(guest.ssh_keys.length, 'key') : null,
        'IP address': guest.ip.join(', '),
        Gateway: guest.gateway.join(', '),
        'DNS servers': guest.dns.join(', '),
        'Login user': !vm.container && guest.user,
        Password: guest.has_password && 'set',
        'User data': guest.has_user_data && h('code', null, `cairn vm user-data ${name}`),
      }), isMine && button('Edit', () => editInit(vm, guest), 'keys and addresses'))),
    disks(name, next, me),
    table('Network devices', ['Device', 'Network', '>VLAN tag', 'MAC address', 'Model', '>MTU', ''], next.nets.map((net) => [
      net.id, net.bridge ?? ['NAT', ...net.forwards, ...net.allowed_ports.map((port) => `may reach ${port}`)].join(', '), net.vlan, net.mac, MODELS[net.model], net.mtu,
      isMine && [button('Edit', () => editCard(name, me, net), net.id), button('Remove', () => confirm({
        title: `Remove ${net.id} from ${name}`, verb: 'Remove', isDangerous: true, note: `The guest loses the device with the address ${net.mac}.`,
        call: () => ['vm net rm', { name, card: net.id }], done: 'The network device is removed',
      }), net.id)],
    ]), 'It has no network.', isMine && button('Add a network device', () => editCard(name, me))),
  ];
}

/**
 * Changes settings by `vm set`.
 * @param {string} title
 * @param {string} name
 * @param {Field[]} fields
 * @param {(changed: Values) => Values} [options]
 */
function edit(title, name, fields, options = (changed) => changed) {
  confirm({
    title: `${title} of ${name}`, verb: 'Save', fields, override: SAME_ADDRESS,
    call: (values) => ['vm set', { name }, { ...options(edited(fields, values)), force: values.force }], done: 'Saved',
  });
}

/**
 * Changes memory and processors.
 * @param {string} name
 * @param {Hardware} now
 */
function editSystem(name, now) {
  edit('System', name, [
    sizeField('memory', 'Memory', Number((now.memory / GIB).toFixed(3))),
    { name: 'cpus', label: 'CPUs', type: 'number', min: 1, value: now.cpus },
    { name: 'cpu', label: 'CPU type', value: now.cpu, options: plainOptions(['x86-64-v2', 'x86-64-v3', 'x86-64-v4', 'host']), hint: 'With host, it cannot migrate live.' },
    { name: 'machine_type', label: 'Machine type', value: now.machine_type },
  ], (changed) => ({ ...changed, memory: size(changed.memory) }));
}

/**
 * Switches devices on and off.
 * @param {string} name
 * @param {Hardware} now
 */
function editOptions(name, now) {
  edit('Options', name, [
    { name: 'os', label: 'Guest OS', value: now.os, options: SYSTEMS },
    { name: 'on_panic', label: 'After a kernel panic', value: now.guest.on_panic, options: [['restart', 'Restart'], ['stay', 'Stay halted']] },
    { name: 'guest_agent', label: 'Guest agent', type: 'checkbox', value: now.guest_agent },
    { name: 'watchdog', label: 'Watchdog', type: 'checkbox', value: now.watchdog },
    { name: 'hotplug', label: 'Hotplug of disks and network devices', type: 'checkbox', value: now.hotplug },
    { name: 'tpm', label: 'TPM', type: 'checkbox', value: now.tpm !== null },
  ]);
}

/**
 * Changes what cloud-init sets up.
 * @param {Vm} vm
 * @param {Hardware['guest']} guest
 */
function editInit({ name, container }, guest) {
  /** @type {Values} */
  const cleared = { ssh_key: '\n', ip: 'dhcp', gateway: 'none', dns: 'none' };
  edit('Keys and addresses', name, [...initFields(guest), ...(container ? [] : loginFields(guest))],
    (changed) => initOptions(Object.fromEntries(Object.entries(changed).map(([field, value]) => [field, value || cleared[field]]))));
}

/**
 * Adds a network card, or changes one.
 * @param {string} name
 * @param {Me} me
 * @param {Card} [net]
 */
function editCard(name, me, net) {
  confirm({
    title: net ? `Edit ${net.id} of ${name}` : `Add a network device to ${name}`,
    verb: net ? 'Save' : 'Add',
    fields: (values) => [
      ...linkFields(me, values, net),
      { name: 'model', label: 'Model', options: Object.entries(MODELS), value: net?.model },
      { name: 'mac', label: 'MAC address', optional: true, placeholder: 'automatic', value: net?.mac },
      { name: 'mtu', label: 'MTU', type: 'number', optional: true, placeholder: 'default', value: net?.mtu },
    ],
    call: (values) => [net ? 'vm net set' : 'vm net add', { name, card: net?.id }, { net: netOption(values), force: values.force }],
    override: SAME_ADDRESS,
    done: 'Saved',
  });
}
