/** @file The network cards and bridges of a machine. */
import { commandLine, confirm, send } from '../action.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { button, may, table } from '../parts.js';
import { badge } from '../status.js';
import { LIVE_MS, watched } from '../watch.js';

const ROLLBACK = 'A machine that then has no contact with the cluster for 10 s rolls the change back.';
/** @type {Record<string, string>} */
const KINDS = { card: 'Network card', bridge: 'Bridge', bond: 'Bond', vlan: 'VLAN' };

/**
 * Whether it can become the port of a bridge.
 * @param {Interface} link
 */
const isFree = ({ kind, mac, master }) => kind !== 'bridge' && mac !== null && master === null;

/**
 * The tab.
 * @param {Machine} machine
 * @param {Cluster} cluster
 */
export function network({ name: node, state }, cluster) {
  const isMine = may(cluster.me, `/nodes/${node}`) && state !== null && state !== 'down';
  return watched('interfaces', LIVE_MS, (/** @type {Interface[]} */ all) => table('Interfaces',
    ['Name', 'Type', 'State', 'Ports', 'Addresses', 'MAC address', '>MTU', '>Speed', ''],
    all.filter((link) => link.node === node).map(({ name, kind, state: now, ports, master, addresses, mac, mtu, speed_mbit: speed, managed }) => [
      name, KINDS[kind] ?? kind, badge([now, { up: 'good', down: 'off' }[now] ?? 'warning']),
      ports.join(', ') || (master && h('span', { class: 'dim' }, `port of ${master}`)),
      addresses.length ? addresses.map((address) => h('div', null, address)) : null, mac, mtu, speed && `${speed / 1000} Gbit/s`,
      isMine && managed && button('Remove', () => confirm({
        title: `Remove bridge ${name} of ${node}`,
        verb: 'Remove',
        isDangerous: true,
        note: `VMs that need it can no longer run on ${node}. Its card gets the addresses and routes back. ${ROLLBACK}`,
        call: () => ['node bridge rm', { node, name }],
        done: `Bridge ${name} is removed`,
      }), name),
    ]), 'The machine has not reported its interfaces.', isMine && button('Create a bridge', () => create(node, all, cluster))));
}

/**
 * Creates a bridge. Machines take turns, and the first failure ends it, so that at most one loses contact.
 * @param {string} node
 * @param {Interface[]} all those of all machines
 * @param {Cluster} cluster
 */
function create(node, all, { me, nodes }) {
  const find = (/** @type {string} */ on, /** @type {string} */ name) => all.find((link) => link.node === on && link.name === name);
  const cards = all.filter((link) => link.node === node && isFree(link)).sort((a, b) => Number(b.state === 'up') - Number(a.state === 'up'));
  let number = 0;
  while (find(node, `br${number}`)) number += 1;
  const others = (/** @type {Values} */ { name, port }) => nodes.filter((other) => {
    const card = find(other.name, port);
    return other.name !== node && other.state === 'up' && may(me, `/nodes/${other.name}`) && !find(other.name, name) && (!port || (card && isFree(card)));
  }).map((other) => other.name);
  // After a failure, the next attempt leaves out what is done.
  const finished = new Set();
  const calls = (/** @type {Values} */ values) => [node, ...(values.everywhere ? others(values) : [])]
    .map((on) => /** @type {import('../action.js').Call} */ (['node bridge create', { node: on, name: values.name }, { port: values.port, vlan_aware: values.vlan_aware }]))
    .filter((call) => !finished.has(commandLine(call)));
  open({
    title: `Create a bridge on ${node}`,
    verb: 'Create',
    text: () => h('p', null, `The bridge takes over the addresses and routes of its port, now and after each boot. ${ROLLBACK}`),
    fields: (values) => [
      { name: 'name', label: 'Name', value: `br${number}`, hint: 'A VM can run on each machine that has a bridge of this name.' },
      { name: 'port', label: 'Port', optional: true, options: [
        ...cards.map(({ name, addresses, state }) => /** @type {[string, string]} */ ([name, `${name} (${addresses[0] ?? state})`])),
        ['', 'None: only for the VMs of one machine'],
      ] },
      { name: 'vlan_aware', label: 'VLAN aware: VMs can have VLAN tags', type: 'checkbox', value: false },
      others(values).length > 0 && { name: 'everywhere', label: `Also on ${others(values).join(', ')}`, type: 'checkbox', value: false },
    ],
    command: (values) => calls(values).map(commandLine).join(' && '),
    act: async (values, progress) => {
      for (const call of calls(values)) {
        if (!progress(`Changing ${call[1].node}…`)) throw new Error(`Cancelled before ${call[1].node}`);
        await send(call);
        finished.add(commandLine(call));
      }
    },
    done: ({ name }) => `Bridge ${name} is created`,
  });
}
