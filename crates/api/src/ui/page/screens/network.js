/** @file The network interfaces of a machine. Each change is shown before it is made. */
import { commandLine, confirm, edited, listOf, plainOptions, send } from '../action.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { button, may, table, words } from '../parts.js';
import { badge } from '../status.js';
import { LIVE_MS, watched } from '../watch.js';

/** @typedef {import('../action.js').Call} Call */
/** @typedef {{ node: string, tool: string, diff: string, restarts: string[], warnings?: string[] }} Preview */

/** @type {Record<string, string>} */
const KINDS = { card: 'Network card', bridge: 'Bridge', bond: 'Bond', vlan: 'VLAN' };
const MODES = ['active-backup', '802.3ad', 'balance-rr', 'balance-xor', 'broadcast', 'balance-tlb', 'balance-alb'];
const ADDRESS = { name: 'address', label: 'Addresses', optional: true, placeholder: '10.0.0.5/24' };

/**
 * Whether it can have addresses, a VLAN or a master.
 * @param {Interface} link
 */
const isFree = ({ mac, master }) => mac !== null && master === null;

/**
 * A link as a choice.
 * @param {Interface} link
 * @returns {[string, string]}
 */
const option = ({ name, addresses, state }) => [name, `${name} (${addresses[0] ?? state})`];

/**
 * The first name such as `br0` that no link has.
 * @param {string} prefix
 * @param {Interface[]} links
 */
const freeName = (prefix, links) => [...links.keys(), links.length].map((at) => prefix + at).find((name) => !links.some((link) => link.name === name));

/**
 * What a machine would do.
 * @param {Preview} preview
 */
const describe = ({ node, tool, diff, restarts, warnings = [] }) => [
  h('p', null, h('strong', null, node), `: ${tool} applies this. `, restarts.length > 0 && `It restarts ${restarts.join(', ')}.`),
  warnings.map((warning) => h('p', { class: 'notice' }, words(warning))),
  h('pre', { tabindex: 0 }, (diff || 'Nothing changes.').split('\n').map((line) => h('div', { class: { '+': 'good', '-': 'bad' }[line[0]] }, line))),
];

/**
 * Asks for a change, shows it, and makes it. Machines take turns, and the first failure ends it, so that at most one loses contact.
 * @param {string} title
 * @param {string} note
 * @param {import('../dialog.js').Question['fields']} fields
 * @param {(values: Values) => Call[]} callsOf
 */
function change(title, note, fields, callsOf) {
  /** @type {(call: Call, more: Values) => Call} */
  const adding = ([command, positional, options], more) => [command, positional, { ...options, ...more }];
  open({
    title,
    fields,
    verb: 'Show the change',
    text: () => h('p', null, note),
    command: (values) => callsOf(values).map(commandLine).join(' && '),
    act: async (values) => {
      const [calls, previews] = [callsOf(values), /** @type {Preview[]} */ ([])];
      for (const call of calls) previews.push(await send(adding(call, { dry_run: true })));
      return { calls, previews };
    },
    shows: (/** @type {{ calls: Call[], previews: Preview[] }} */ { calls, previews }) => ({
      title,
      verb: 'Apply',
      isWide: true,
      text: () => [previews.map(describe), h('p', null, 'A machine that loses the cluster, its gateway or name resolution rolls the change back.')],
      fields: () => [previews.some(({ warnings }) => warnings?.join().includes('--force'))
        && { name: 'force', label: 'Force: accept that VMs may fail over', type: 'checkbox', value: false }],
      act: async (options, progress) => {
        // After a failure, the next attempt leaves out what is done.
        for (; calls.length > 0; calls.shift(), previews.shift()) {
          if (!progress(`Changing ${calls[0][1].node}…`)) throw new Error(`Cancelled before ${calls[0][1].node}`);
          await send(adding(calls[0], options));
        }
      },
      done: () => 'The network is changed',
    }),
  });
}

/**
 * Changes the settings of a link.
 * @param {Interface} link
 */
function edit({ node, name, addresses, gateways, mtu }) {
  const fields = [
    { ...ADDRESS, value: addresses.join(' ') },
    { name: 'gateway', label: 'Gateway', optional: true, value: gateways.join(' ') },
    { name: 'dns', label: 'Name servers', optional: true, placeholder: 'unchanged' },
    { name: 'mtu', label: 'MTU', type: 'number', min: 1280, value: mtu },
  ];
  change(`Edit ${name} of ${node}`, 'Addresses that you change become static.', fields, (values) => {
    const { address, gateway, dns, ...rest } = edited(fields, values);
    const lists = { address: listOf(address), no_address: address?.trim() === '', gateway: listOf(gateway), no_gateway: gateway?.trim() === '', dns: listOf(dns) };
    return [['node interface set', { node, name }, { ...lists, ...rest }]];
  });
}

/**
 * Creates a bond.
 * @param {string} node
 * @param {Interface[]} links its own
 */
function createBond(node, links) {
  const cards = links.filter((link) => isFree(link) && !['bond', 'vlan', 'bridge'].includes(link.kind));
  change(`Create a bond on ${node}`, 'It takes over the addresses, routes and name servers of its cards.', [
    { name: 'name', label: 'Name', value: freeName('bond', links) },
    { name: 'mode', label: 'Mode', options: plainOptions(MODES), hint: 'active-backup works with any switch. 802.3ad (LACP) must be set up there too.' },
    ...cards.map((card) => ({ name: `port-${card.name}`, label: option(card)[1], type: 'checkbox', value: false })),
  ], ({ name, mode, ...ports }) => [['node bond create', { node, name }, { port: cards.map((card) => card.name).filter((card) => ports[`port-${card}`]), mode }]]);
}

/**
 * Creates a VLAN interface.
 * @param {string} node
 * @param {Interface[]} links its own
 */
const createVlan = (node, links) => change(`Create a VLAN interface on ${node}`, 'VMs on a VLAN-aware bridge need none.', [
  { name: 'parent', label: 'Parent', options: links.filter(isFree).map(option) },
  { name: 'id', label: 'VLAN tag', type: 'number', min: 1, max: 4094 },
  ADDRESS,
], ({ parent, id, address }) => [['node vlan create', { node, parent, id }, { address: listOf(address) }]]);

/**
 * Creates a bridge, on one machine or on all.
 * @param {Machine} machine
 * @param {Interface[]} all those of all machines
 * @param {Cluster} cluster
 */
function createBridge({ name: node, cluster_address }, all, { me, nodes }) {
  const find = (/** @type {string} */ on, /** @type {string} */ name) => all.find((link) => link.node === on && link.name === name);
  const isStorage = (/** @type {string} */ address) => listOf(cluster_address ?? '').includes(address.split('/')[0]);
  const rank = (/** @type {Interface} */ link) => (link.gateways.length ? 0 : 1 + Number(link.state !== 'up') + 2 * Number(link.addresses.some(isStorage)));
  const links = all.filter((link) => link.node === node);
  const cards = links.filter((link) => isFree(link) && link.kind !== 'bridge').sort((a, b) => rank(a) - rank(b));
  const others = (/** @type {Values} */ { name, port }) => nodes.filter((other) => {
    const card = find(other.name, port);
    return other.name !== node && other.state === 'up' && may(me, `/nodes/${other.name}`) && !find(other.name, name) && (!port || (card && isFree(card)));
  }).map((other) => other.name);
  change(`Create a bridge on ${node}`, 'It takes over the addresses, routes and name servers of its port.', (values) => [
    { name: 'name', label: 'Name', value: freeName('br', links), hint: 'A VM can run on each machine that has a bridge of this name.' },
    { name: 'port', label: 'Port', optional: true, options: [...cards.map(option), ['', 'None: only for the VMs of one machine']] },
    { name: 'vlan_aware', label: 'VLAN aware: VMs can have VLAN tags', type: 'checkbox', value: false },
    values.vlan_aware && { name: 'vlans', label: 'VLANs', optional: true, placeholder: '2-4094' },
    others(values).length > 0 && { name: 'everywhere', label: `Also on ${others(values).join(', ')}`, type: 'checkbox', value: false },
  ], ({ name, everywhere, ...options }) => [node, ...(everywhere ? others({ name, ...options }) : [])].map((on) => ['node bridge create', { node: on, name }, options]));
}

/** Chooses the network for live migrations. */
const migrationNetwork = () => confirm({
  title: 'Network for live migrations',
  verb: 'Save',
  fields: [{ name: 'network', label: 'Subnet', optional: true, placeholder: '10.30.0.0/24', hint: 'For all machines. Without one, it is the network between OSDs.' }],
  call: ({ network: subnet }) => ['node migration-network', { network: subnet || undefined }, { unset: !subnet }],
  done: 'Saved',
});

/**
 * The buttons of a link.
 * @param {Interface} link
 */
function tools(link) {
  const { node, name, kind, managed } = link;
  /** @type {(verb: string, note: string, command: string) => View} */
  const simple = (verb, note, command) => button(verb, () => change(`${verb} ${name} of ${node}`, note, [], () => [[command, { node, name }]]), name);
  return isFree(link) && [
    managed ? simple('Convert', 'The node agent keeps this bridge. It moves into the configuration of the system.', 'node bridge convert') : button('Edit', () => edit(link), name),
    kind === 'bridge' && simple('Remove', `VMs that need it can no longer run on ${node}. Its port gets the addresses back.`, 'node bridge rm'),
    ['bond', 'vlan'].includes(kind) && simple('Remove', kind === 'bond' ? 'One of its cards gets the addresses back.' : 'Its addresses go with it.', 'node interface rm'),
  ];
}

/**
 * The tab.
 * @param {Machine} machine
 * @param {Cluster} cluster
 */
export function network(machine, cluster) {
  const { name: node, state } = machine;
  const isMine = may(cluster.me, `/nodes/${node}`) && state !== null && state !== 'down';
  const lines = (/** @type {string[]} */ texts) => (texts.length ? texts.map((text) => h('div', null, text)) : null);
  return watched('interfaces', LIVE_MS, (/** @type {Interface[]} */ all) => {
    const links = all.filter((link) => link.node === node);
    return table('Interfaces', ['Name', 'Type', 'State', 'Ports', 'Addresses', 'Gateway', 'MAC address', '>MTU', '>Speed', ''], links.map((link) => [
      link.name, KINDS[link.kind] ?? link.kind, badge([link.state, { up: 'good', down: 'off' }[link.state] ?? 'warning']),
      link.ports.join(', ') || (link.master && h('span', { class: 'dim' }, `port of ${link.master}`)),
      lines(link.addresses), lines(link.gateways), link.mac, link.mtu, link.speed_mbit && `${link.speed_mbit / 1000} Gbit/s`, isMine && tools(link),
    ]), 'The machine has not reported its interfaces.', isMine && [
      button('Create a bridge', () => createBridge(machine, all, cluster)),
      button('Create a bond', () => createBond(node, links)),
      button('Create a VLAN', () => createVlan(node, links)),
      may(cluster.me, '/settings') && button('Migration network', migrationNetwork),
    ]);
  });
}
