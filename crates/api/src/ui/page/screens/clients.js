/** @file The keys of hypervisors, and their pools. */
import { confirm, listOf } from '../action.js';
import { button, table } from '../parts.js';

/** @typedef {{ name: string, kind: string, state: string, pools: Record<string, string> }} Client */

/**
 * The pools and namespaces to which a client has this access.
 * @param {Client} client
 * @param {string} access
 */
const places = ({ pools }, access) => Object.keys(pools).filter((place) => pools[place] === access).join(', ');

/**
 * Asks for the pools of a client.
 * @param {Client} client
 */
const setPools = (client) => confirm({
  title: `Change the pools of ${client.name}`,
  verb: 'Change',
  fields: [
    { name: 'pool', label: 'Read and write', value: places(client, 'write'), optional: true, hint: 'such as vms, kubernetes/tenant1' },
    { name: 'read_pool', label: 'Only read', value: places(client, 'read'), optional: true },
    { name: 'force', label: 'Also take rights away', type: 'checkbox' },
  ],
  note: 'Its key stays the same. Its open disks in a pool that you remove get errors.',
  call: ({ pool, read_pool, force }) => ['auth set', { name: client.name }, { pool: listOf(pool), read_pool: listOf(read_pool), force }],
  done: `The pools of ${client.name} are set`,
});

/**
 * The table of hypervisors.
 * @param {Client[]} clients
 */
export const hypervisors = (clients) => table('Keys of hypervisors', ['Name', 'Read and write', 'Only read', ''],
  clients.filter(({ kind, state }) => kind === 'hypervisor' && state === 'allowed').map((client) => [
    client.name, places(client, 'write'), places(client, 'read'), button('Change pools', () => setPools(client), client.name),
  ]),
  'There are none. “cairn auth create” makes one.');
