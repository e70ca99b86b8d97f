/** @file The keys of hypervisors, and their pools. */
import { commandLine, confirm, listOf, retype, send } from '../action.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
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
 * Offers the files of a new key.
 * @param {{ name: string, dir: string, files: Record<string, string>, instructions: string }} key
 * @returns {import('../dialog.js').Question}
 */
const showFiles = ({ name, dir, files, instructions }) => ({
  title: `Files of ${name}`,
  verb: 'Close',
  text: () => [
    h('p', null, 'Save them in ', h('code', null, dir), ' on the hypervisor, and treat them as a password. They are not shown again.'),
    h('ul', null, Object.entries(files).map(([file, text]) => h('li', null,
      h('a', { href: `data:application/octet-stream,${encodeURIComponent(text)}`, download: file }, file)))),
    instructions && h('pre', null, instructions),
  ],
});

/** Asks for a hypervisor's name and pools. */
function createKey() {
  /** @type {(values: Values) => import('../action.js').Call} */
  const call = ({ name, pool, read_pool, ceph }) => ['auth create', { name }, { kind: 'hypervisor', pool: listOf(pool), read_pool: listOf(read_pool), ceph }];
  open({
    title: 'Create a key for a hypervisor',
    verb: 'Create',
    fields: [
      { name: 'name', label: 'Name' },
      { name: 'pool', label: 'Read and write', optional: true, hint: 'such as vms, kubernetes/tenant1' },
      { name: 'read_pool', label: 'Only read', optional: true },
      { name: 'ceph', label: 'Also for the Ceph protocol', type: 'checkbox', hint: 'QEMU’s RBD driver, Proxmox VE, OpenStack and Kubernetes need this.' },
    ],
    command: (values) => commandLine(call(values)),
    act: (values) => send(call(values)),
    shows: showFiles,
  });
}

/**
 * Asks whether to revoke a key.
 * @param {Client} client
 */
const revoke = ({ name }) => confirm({
  title: `Revoke ${name}`,
  verb: 'Revoke',
  isDangerous: true,
  fields: [retype(name)],
  note: 'Its connections end within seconds, and its open disks get errors.',
  call: () => ['auth revoke', { name }],
  done: `${name} is revoked`,
});

/**
 * The table of hypervisors.
 * @param {Client[]} clients
 */
export const hypervisors = (clients) => table('Keys of hypervisors', ['Name', 'Read and write', 'Only read', ''],
  clients.filter(({ kind, state }) => kind === 'hypervisor' && state === 'allowed').map((client) => [
    client.name, places(client, 'write'), places(client, 'read'),
    [button('Change pools', () => setPools(client), client.name), button('Revoke', () => revoke(client), client.name)],
  ]),
  'There are none.', button('Create a key', createKey));
