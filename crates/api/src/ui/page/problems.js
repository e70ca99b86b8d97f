/** @file Failed health checks, each as a plain sentence with the way to its next step. */
import { confirm } from './action.js';
import { h } from './draw.js';
import { button, may, words } from './parts.js';

/** Most machines or VMs that a problem links to. */
const LINKS_MAX = 3;

/**
 * Where a problem is solved: a screen, and the tab of each machine or VM that the problem names.
 * @typedef {{ path: string, text: string, kind?: 'machine' | 'vm', tab?: string, of?: string }} Place
 * @type {Place[]}
 */
const [MACHINE, NETWORK, LOGS, DISKS, VM, TIMELINE, BACKUPS, POOLS, ISCSI] = [
  { path: '/machines', text: 'Show the machines', kind: 'machine', tab: 'summary', of: 'Open' },
  { path: '/machines', text: 'Show the machines', kind: 'machine', tab: 'network', of: 'Network of' },
  { path: '/machines', text: 'Show the machines', kind: 'machine', tab: 'logs', of: 'Logs of' },
  { path: '/machines', text: 'Show the disks', kind: 'machine', tab: 'disks', of: 'Disks of' },
  { path: '/vms', text: 'Show the VMs', kind: 'vm', tab: 'summary', of: 'Open' },
  { path: '/vms', text: 'Show the VMs', kind: 'vm', tab: 'timeline', of: 'What happened to' },
  { path: '/backups', text: 'Show the backups', kind: 'vm', tab: 'backups', of: 'Backups of' },
  { path: '/storage', text: 'Show the pools' },
  { path: '/iscsi', text: 'Show iSCSI' },
];

/** @type {Record<string, [string, Place]>} */
const PROBLEMS = {
  ROOM_DARK: ['A room is dark', MACHINE],
  ROOM_REDUNDANCY: ['The cluster would not survive the loss of a room', MACHINE],
  NODE_DOWN: ['A machine is down', MACHINE],
  NODE_MAINTENANCE: ['A machine is in maintenance', MACHINE],
  NODE_ADDRESS_UNREACHABLE: ['An address of a machine does not answer', NETWORK],
  NODE_CLOCK_SKEW: ['The clocks of the machines differ', MACHINE],
  NODE_NO_RACK: ['A machine is in no rack or room', MACHINE],
  NODE_DISK_LOW: ['A system disk is running out of space', MACHINE],
  NETWORK_FAULT: ['The network between machines is faulty', NETWORK],
  RECENT_CRASH: ['A daemon has crashed', LOGS],
  MIXED_VERSIONS: ['An upgrade is not finished', MACHINE],
  MON_DOWN: ['A monitor is down', LOGS],
  MON_PLACEMENT: ['One failure could stop the monitors', MACHINE],
  MGR_DOWN: ['No manager is running', MACHINE],
  VM_DOWN: ['A VM is not running', TIMELINE],
  VM_UNPROTECTED: ['A VM could not fail over', VM],
  VM_NETWORK: ['A VM has a network problem', VM],
  VM_HALTED: ['A VM is halted', VM],
  VM_SERVICE: ['The service of a VM does not answer', VM],
  VM_EMULATED: ['A VM runs without KVM', VM],
  ISCSI_GATEWAY: ['A machine does not serve iSCSI', ISCSI],
  ISCSI_DOWN: ['An iSCSI disk is unavailable', ISCSI],
  IMAGE_MISSING: ['A disk image is missing', VM],
  IMAGE_HOLES: ['An image has lost data', BACKUPS],
  OSD_DOWN: ['A disk is out of service', DISKS],
  OSD_HOST_DOWN: ['All disks of a machine are out of service', DISKS],
  OSD_FLAPPING: ['A disk keeps failing and returning', LOGS],
  OSD_FULL: ['A disk is full', DISKS],
  OSD_BACKFILLFULL: ['A disk is too full to take over data', DISKS],
  OSD_NEARFULL: ['A disk is nearly full', DISKS],
  OSD_UNREACHABLE: ['Disks cannot reach each other', NETWORK],
  OSD_SLOW_DISK: ['A disk is slow', DISKS],
  OSD_TOO_MANY_REPAIRS: ['A disk keeps damaging data', DISKS],
  OSD_INDEX_DAMAGED: ['The index of a disk is damaged', DISKS],
  OSD_LOCKED: ['An encrypted disk is locked', DISKS],
  OSDMAP_FLAGS: ['Automatic handling of disks is partly off', DISKS],
  DEVICE_HEALTH: ['A disk may fail soon', DISKS],
  KEY_PROTECTION: ['The protection of disk keys is incomplete', MACHINE],
  TOO_FEW_OSDS: ['The cluster needs more disks', DISKS],
  SLOW_OPS: ['Reads or writes are slow', DISKS],
  PG_AVAILABILITY: ['Some data cannot be read or written', DISKS],
  PG_DEGRADED: ['Some data has too few replicas', DISKS],
  PG_RECOVERY_FULL: ['Recovery lacks space', DISKS],
  PG_BACKFILL_FULL: ['Rebalancing lacks space', DISKS],
  PG_DAMAGED: ['Damaged data was found', DISKS],
  PG_NOT_DEEP_SCRUBBED: ['Some data has not been verified for too long', DISKS],
  SHARDS_DEGRADED: ['Some erasure-coded data lacks shards', DISKS],
  SHARDS_UNAVAILABLE: ['Some erasure-coded data cannot be read', DISKS],
  POOL_MIN_SIZE: ['A pool accepts writes on a single disk', POOLS],
  OSD_SILENT: ['Some OSDs have stopped reporting', DISKS],
  POOL_CANNOT_HEAL: ['A lost disk could not be made up for', POOLS],
  WRITES_LACK_SPACE: ['Some writes wait for space', DISKS],
  OSD_READ_ERRORS: ['A disk fails reads', DISKS],
  CODING_STUCK: ['Erasure coding lacks disks or space', POOLS],
  PG_LOST: ['Some data has lost all replicas', BACKUPS],
  OBJECT_UNFOUND: ['The newest version of some data is missing', DISKS],
  OBJECT_MISPLACED: ['Data has to move to other disks', DISKS],
  POOL_FULL: ['A pool is full', POOLS],
  POOL_NEAR_FULL: ['A pool is nearly full', POOLS],
  POOL_TOO_FEW_PGS: ['A pool has too few placement groups', POOLS],
  TOO_MANY_PGS: ['The disks have too many placement groups', POOLS],
  POOL_NO_REDUNDANCY: ['A pool has no redundancy', POOLS],
  POOL_APP_NOT_ENABLED: ['A pool has no application', POOLS],
  POOL_MIXED_CLASSES: ['A pool mixes fast and slow disks', POOLS],
  POOL_SHARED_DISK: ['Replicas share one disk', POOLS],
  AUTH_EXPIRES: ['A certificate expires soon', MACHINE],
  AUTH_SIGNERS: ['Too few machines can sign certificates', MACHINE],
  NOTIFY_FAILED: ['Notifications are not delivered', LOGS],
  SCHEDULE_FAILED: ['A scheduled snapshot or backup has failed', BACKUPS],
  BACKUP_DAMAGED: ['A backup is damaged', BACKUPS],
  BACKUP_MISSING: ['A VM has no recent backup', BACKUPS],
};

/**
 * `PG_AVAILABILITY` is a warning while PGs peer, as after each change of disks. No machine is at fault then.
 * @type {(typeof PROBLEMS)[string]}
 */
const PEERING = ['Some placement groups are not reported as active yet', POOLS];

/**
 * The buttons that end a problem.
 * @param {string} code
 * @param {string[]} names the machines or VMs that it is about
 * @param {Me} me
 */
function remedies(code, names, me) {
  /** @type {(path: string, title: string, call: import('./action.js').Call) => Content} */
  const offer = (path, title, call) => may(me, path) && button(title, () => confirm({ title, verb: 'Confirm', call: () => call, done: 'Done' }));
  if (code === 'NODE_MAINTENANCE') return names.map((node) => offer(`/nodes/${node}`, `End maintenance of ${node}`, ['node maintenance', { state: 'off', node }]));
  if (code === 'VM_DOWN') return names.map((name) => offer(`/vms/${name}`, `Start ${name}`, ['vm start', { name }]));
  return code === 'RECENT_CRASH' && offer('/nodes', 'Acknowledge all crashes', ['crash archive', {}, { all: true }]);
}

/**
 * One card.
 * @param {string} code
 * @param {HealthCheck} check
 * @param {Cluster} cluster
 */
function problem(code, { severity, summary, detail, next_step }, { me, nodes, vms }) {
  const isPeering = code === 'PG_AVAILABILITY' && severity !== 'HEALTH_ERR';
  const [title, { path, text, kind, tab, of }] = isPeering ? PEERING : PROBLEMS[code] ?? [code, MACHINE];
  const said = new Set([summary, ...detail].join(' ').match(/[\w-]+(\.[\w-]+)*/g));
  const isNamed = (/** @type {Machine} */ { name, osds }) => [name, `mon.${name}`, `mgr.${name}`, ...osds.map((id) => `osd.${id}`)].some((it) => said.has(it));
  const named = kind === 'vm' ? vms.filter(({ name }) => said.has(name)) : nodes.filter((node) => kind && isNamed(node));
  const names = named.slice(0, LINKS_MAX).map(({ name }) => name);
  // A summary may end with advice for those who see nothing else.
  const fact = summary.replace(/\. [A-Z][^.]*`cairn .*$/, '');
  const lines = detail.filter((line) => !summary.includes(line));
  return h('section', { key: code, class: `card ${severity === 'HEALTH_ERR' ? 'severe' : ''}` },
    h('h2', null, title),
    h('p', null, words(fact)),
    h('p', { class: 'dim' }, 'Next step: ', words(named.length === 1 ? next_step.replace(/(?<=`cairn (node|vm) [a-z -]+)NAME/g, names[0]) : next_step)),
    lines.length > 0 && h('details', null, h('summary', null, 'Details'), h('ul', null, lines.map((line) => h('li', null, words(line))))),
    h('p', { class: 'names' }, remedies(code, names, me),
      names.map((name) => h('a', { href: `/${kind}?name=${encodeURIComponent(name)}&tab=${tab}` }, `${of} ${name}`)),
      (!names.length || named.length > LINKS_MAX) && h('a', { href: path }, text)));
}

/**
 * All cards.
 * @param {Record<string, HealthCheck>} checks
 * @param {Cluster} cluster
 */
export const problems = (checks, cluster) => Object.keys(checks).length > 0
  && h('div', { key: 'checks', class: 'cards attention' }, Object.entries(checks).map(([code, check]) => problem(code, check, cluster)));
