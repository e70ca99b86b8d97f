/** @file iSCSI: the machines that serve it, and the targets with their LUNs and initiators. */
import { commandLine, confirm, listOf, plainOptions, retype, send } from '../action.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { button, may, table } from '../parts.js';

/** @typedef {{ machine: string, state: string, portals: string[], refused: string | null }} Gateway */
/** @typedef {{ number: number, image: string, identifier: string, fault: string | null }} Lun */
/** @typedef {{ name: string, iqn: string, owner: string | null, state: string, luns: Lun[], initiators: { name: string, sessions: number }[] }} Target */

const FORCE = { name: 'force', label: 'Also while initiators are logged in' };
const LUNS = { name: 'lun', label: 'Images', optional: true, hint: 'such as vms/datastore1, separated by blanks' };
const INITIATORS = { name: 'allow', label: 'Initiators', optional: true, hint: 'such as iqn.1998-01.com.vmware:esx1, separated by blanks' };

/**
 * Shows how initiators log in.
 * @param {{ name: string, iqn: string, initiators: { instructions: string }[] }} access
 * @returns {import('../dialog.js').Question}
 */
const showCommands = ({ name, iqn, initiators }) => ({
  title: `Connect to ${name}`,
  verb: 'Close',
  isWide: true,
  text: () => [
    h('p', null, 'The target is ', h('code', null, iqn), '. Treat the commands as a password.'),
    initiators.map(({ instructions }) => h('pre', { tabindex: 0 }, instructions)),
  ],
});

/**
 * Asks, carries out a call, and shows the commands of its answer.
 * @param {{ title: string, verb: string, fields: Field[] }} question
 * @param {(values: Values) => import('../action.js').Call} call
 */
const withCommands = (question, call) => open({
  ...question, command: (values) => commandLine(call(values)), act: (values) => send(call(values)), shows: showCommands,
});

/** Asks for a new target. */
const create = () => withCommands({ title: 'Create a target', verb: 'Create', fields: [{ name: 'name', label: 'Name' }, LUNS, INITIATORS] },
  ({ name, lun, allow }) => ['iscsi create', { name }, { lun: listOf(lun), allow: listOf(allow) }]);

/** Asks for the addresses of machines. */
const enable = () => confirm({
  title: 'Enable iSCSI',
  verb: 'Enable',
  note: 'The traffic is not encrypted. Use a network that only the hypervisors reach.',
  fields: [{ name: 'portals', label: 'Machines and addresses', hint: 'such as n1=10.0.5.1 n2=10.0.5.2' }],
  call: ({ portals }) => ['iscsi enable', { portals: listOf(portals) }],
  done: 'iSCSI is enabled',
});

/**
 * The buttons of a target.
 * @param {Target} target
 * @param {Gateway[]} gateways
 */
function targetButtons({ name, owner }, gateways) {
  const others = gateways.filter(({ machine, state }) => machine !== owner && state === 'listening').map(({ machine }) => machine);
  return [
    button('Add a LUN', () => confirm({
      title: `Add a LUN to ${name}`, verb: 'Add', fields: [{ ...LUNS, optional: false }],
      call: ({ lun }) => ['iscsi set', { name }, { lun: listOf(lun) }], done: 'Initiators find it after a rescan',
    }), name),
    button('Allow', () => withCommands({ title: `Allow initiators to use ${name}`, verb: 'Allow', fields: [{ ...INITIATORS, optional: false }] },
      ({ allow }) => ['iscsi set', { name }, { allow: listOf(allow) }]), name),
    others.length > 0 && button('Move', () => confirm({
      title: `Move ${name}`, verb: 'Move', note: 'Its I/O pauses for a few seconds.', fields: [{ name: 'machine', label: 'To', options: plainOptions(others) }],
      call: ({ machine }) => ['iscsi move', { name, machine }], done: `${name} has moved`,
    }), name),
    button('Remove', () => confirm({
      title: `Remove target ${name}`, verb: 'Remove', isDangerous: true, note: 'Its images stay.', fields: [retype(name)], override: FORCE,
      call: ({ force }) => ['iscsi rm', { name }, { force }], done: `${name} is removed`,
    }), `target ${name}`),
  ];
}

/**
 * The buttons of an initiator.
 * @param {string} name that of the target
 * @param {string} initiator
 */
const initiatorButtons = (name, initiator) => [
  button('Connect', () => withCommands({
    title: `Commands for ${initiator}`,
    verb: 'Show',
    fields: [{ name: 'system', label: 'System', optional: true,
      options: [['', 'As its name suggests'], ['linux', 'Linux'], ['esxi', 'ESXi'], ['windows', 'Windows'], ['xcp-ng', 'XCP-ng']] }],
  }, ({ system }) => ['iscsi connect', { name, initiators: [initiator] }, { system }]), `${initiator} to ${name}`),
  button('Deny', () => confirm({
    title: `Deny ${initiator}`, verb: 'Deny', isDangerous: true, note: `It can no longer use ${name}.`, override: FORCE,
    call: ({ force }) => ['iscsi set', { name }, { deny: initiator, force }], done: `${initiator} is denied`,
  }), `${initiator} on ${name}`),
];

/**
 * The screen.
 * @param {{ me: Me, iscsi: { gateways: Gateway[], targets: Target[] } }} cluster
 */
export function iscsi({ me, iscsi: { gateways, targets } }) {
  const [setsUp, isMine] = [may(me, '/settings'), may(me, '/pools')];
  return [
    h('h1', null, 'iSCSI'),
    table('Gateways', ['Machine', 'Portals', 'State', 'Last refused login', ''], gateways.map(({ machine, portals, state, refused }) => [
      machine, portals.join(', '), state, refused,
      setsUp && button('Disable', () => confirm({
        title: `Disable iSCSI on ${machine}`, verb: 'Disable', note: 'Its targets go to the other machines.', override: FORCE,
        call: ({ force }) => ['iscsi disable', { machines: [machine] }, { force }], done: `iSCSI is disabled on ${machine}`,
      }), machine),
    ]), 'No machine serves iSCSI.', setsUp && button('Enable', enable)),
    table('Targets', ['Name', 'IQN', 'State', 'Owner', ''], targets.map((target) => [
      target.name, target.iqn, target.state, target.owner, isMine && targetButtons(target, gateways),
    ]), 'There is no target.', isMine && button('Create a target', create)),
    table('LUNs', ['LUN', 'Image', 'Identifier', 'Fault', ''], targets.flatMap(({ name, luns }) => luns.map(({ number, image, identifier, fault }) => [
      `${name}/${number}`, image, identifier, fault,
      isMine && button('Remove', () => confirm({
        title: `Remove LUN ${number} of ${name}`, verb: 'Remove', isDangerous: true, note: `The image ${image} stays.`, override: FORCE,
        call: ({ force }) => ['iscsi set', { name }, { remove_lun: `${number}`, force }], done: 'The LUN is removed',
      }), `LUN ${number} of ${name}`),
    ])), 'There is no LUN.'),
    table('Initiators', ['Target and initiator', '>Sessions', ''], targets.flatMap(({ name, initiators }) => initiators.map((initiator) => [
      `${name}: ${initiator.name}`, initiator.sessions, isMine && initiatorButtons(name, initiator.name),
    ])), 'No initiator is allowed.'),
  ];
}
