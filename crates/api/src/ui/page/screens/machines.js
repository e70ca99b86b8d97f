// @ts-check
/** Machines, OSDs and disks. */
import { confirm } from '../action.js';
import { at, change } from '../api.js';
import { open, quote } from '../dialog.js';
import { h } from '../draw.js';
import { gauge, linkTo } from '../layout.js';
import { bytes, button, may, table, words } from '../parts.js';
import { badge, isMachine, machineStatus, usage } from '../status.js';
import { outcome, stop } from './activity.js';
import { rebootAll } from './host.js';

const GIB = 2 ** 30;

/** @param {any} data */
export function machines(data) {
  const { me, nodes, vms } = data;
  const hasRooms = nodes.some((/** @type {Machine} */ node) => node.room);
  const room = (/** @type {Machine} */ node) => (hasRooms ? [node.room ?? (node.witness ? 'witness' : null)] : []);
  return [
    h('div', { class: 'heading' }, h('h1', null, 'Machines and disks'), may(me, '/nodes') && rebootAll()),
    work(data),
    table('Machines', ['Name', 'State', ...(hasRooms ? ['Room'] : []), 'Address', 'Monitor', 'Manager', '>VMs', '>OSDs up', 'Memory', 'Version', ''],
      nodes.map((/** @type {Machine} */ node) => [isMachine(node) ? linkTo('machine', node.name) : node.name, node.state && badge(machineStatus(node)),
        ...room(node), node.address, node.mon, node.mgr, vms.filter((/** @type {Vm} */ vm) => vm.node === node.name).length,
        `${node.osds_up} of ${node.osds.length}`, usage(node, true)[1], node.version,
        // Without an agent, a machine is only a name.
        may(me, `/nodes/${node.name}`) && node.state !== null ? [maintenance(node), restart(node)] : '']),
      'There are none.'),
    diskTables(data),
  ];
}

/** The open tasks of all machines, or of one. @param {any} data @param {string} [only] */
export function work({ me, tasks }, only) {
  const unfinished = tasks.filter((/** @type {any} */ task) => ['waiting', 'running'].includes(task.state) && (!only || task.node === only));
  return unfinished.length > 0 && table('Running tasks', ['>Task', 'Machine', 'Description', 'State', ''],
    unfinished.map((/** @type {any} */ task) => [task.task, task.node, task.work, outcome(task), may(me, '/tasks') ? stop(task) : '']), '');
}

/** Whether an agent looks after the disks of a machine. @param {Machine} machine */
const hasDisks = ({ state, local }) => state !== null && !local;

/** The OSDs and disks of all machines, or of one. @param {any} data @param {Machine} [only] */
export function diskTables({ me, nodes, disks, osds, balancer }, only) {
  const [hasNodes, hasOsds] = [may(me, '/nodes'), may(me, '/osds')];
  const isOfUp = nodes.length > 0 && !nodes.some(hasDisks);
  return [
    table('OSDs', ['OSD', 'State', 'Device', '>Size', 'Used', '>PGs', '>Commit latency', ''],
      osds.osds.filter((/** @type {any} */ osd) => !only || only.osds.includes(osd.id)).map((/** @type {any} */ osd) => [
        `osd.${osd.id}`, badge([osd.state, osd.state === 'up' ? 'good' : 'bad']), osd.machine && `${osd.device ?? ''} on ${osd.machine}`,
        bytes(osd.total_bytes), osd.total_bytes ? gauge('Used', osd.used_bytes / osd.total_bytes) : null, osd.pgs,
        osd.commit_latency_us === undefined ? null : `${(osd.commit_latency_us / 1000).toFixed(1)} ms`, hasOsds ? (isOfUp ? replaceFile(osd) : replace(osd.id, nodes, disks)) : '']),
      'There are none. Create one on an empty disk below.',
      ['state' in balancer && h('span', { class: 'dim' }, words(`Balancer: ${balancer.state}; ${balancer.reason}.`)),
        hasOsds && isOfUp && button('Create an OSD', () => createFile(only?.name))]),
    table('Disks', ['Disk', '>Size', 'Model', 'Serial', 'Content', 'Health', ''],
      disks.filter((/** @type {any} */ disk) => !only || disk.node === only.name).map((/** @type {any} */ disk) => [
        `${disk.node} ${disk.path}`, bytes(disk.size_bytes), disk.model, disk.serial,
        disk.state === 'empty' ? 'empty' : `${disk.state}: ${disk.content}`, diskHealth(disk.smart), [hasOsds && disk.state !== 'in use' && create(disk, disks), hasNodes && blink(disk)]]),
      isOfUp ? 'A cluster of `cairn up` has none: its OSDs are files.' : 'No disks are reported.'),
  ];
}

/** @param {{wear_percent: ?number, media_errors: ?number, reallocated_sectors: ?number, temperature_celsius: ?number, problems: string[]} | null} smart */
function diskHealth(smart) {
  if (!smart) return null;
  if (smart.problems.length > 0) return badge([smart.problems.join(', '), 'bad']);
  const values = [
    [smart.wear_percent, '% worn'],
    [smart.media_errors, ' media errors'],
    [smart.reallocated_sectors || null, ' reallocated'],
    [smart.temperature_celsius, ' °C'],
  ];
  return values.filter(([value]) => value !== null).map((parts) => parts.join('')).join(', ') || 'good';
}

/** @param {any} node */
export function maintenance({ name, state: now }) {
  const on = now !== 'maintenance';
  return button(on ? 'Maintenance' : 'End maintenance', () => open({
    title: on ? `Begin maintenance of ${name}` : `End maintenance of ${name}`,
    verb: on ? 'Begin' : 'End',
    text: () => h('p', null, on
      ? `The VMs of ${name} move to other machines. Its data is not copied elsewhere, however long it is off. The overview says when it may be switched off.`
      : `VMs may run on ${name} again.`),
    command: () => `cairn node maintenance ${on ? 'on' : 'off'} ${quote(name)}`,
    act: () => change('PUT', at`nodes/${name}/maintenance`, { on }),
    done: () => (on ? `${name} is in maintenance` : `${name} is no longer in maintenance`),
  }), `of ${name}`);
}

/** @param {any} node */
export function restart({ name }) {
  return button('Restart daemons', () => open({
    title: `Restart the daemons of ${name}`,
    verb: 'Restart',
    text: () => h('p', null, 'One by one, each when the cluster can do without it for a moment. Neither the machine nor its VMs are restarted. Use it after an update of cairn.'),
    command: () => `cairn node restart ${quote(name)}`,
    act: () => change('POST', at`nodes/${name}/restart`),
    done: () => `${name} restarts its daemons: see Activity`,
  }), `of ${name}`);
}

/** @param {any} disk */
function blink({ node, path, model, serial }) {
  return button('Blink', () => open({
    title: `Find ${path} in ${node}`,
    verb: 'Blink',
    text: () => [
      h('p', null, serial ? `Serial number ${serial}${model ? `, ${model}` : ''}.` : 'This disk has no serial number.'),
      h('p', null, 'The locate LED of its slot goes on for two minutes. If it has none, its activity LED blinks. Its task says which.'),
    ],
    command: () => `cairn node blink ${quote(node)} ${quote(path)}${serial ? ` --serial ${quote(serial)}` : ''}`,
    act: () => change('POST', at`nodes/${node}/blink`, { device: path, serial }),
    done: () => `A light of ${path} in ${node} blinks`,
  }), `${path} in ${node}`);
}

/** The option that erases a working OSD whose data has no other place. @param {number} osd */
const degraded = (osd) => ({ name: 'allow_degraded', label: 'Erase it, and go on with a replica less', typed: `osd.${osd}` });

/** The choice of a flash disk for the log of a hard disk, if the machine has one. @param {string} node @param {any[]} disks @param {[string, string][]} first */
function logField(node, disks, first) {
  const flash = disks.filter((disk) => disk.node === node && !disk.rotational && (disk.state === 'empty' || disk.logs.length > 0));
  const options = flash.map(({ path, size_bytes, content }) => /** @type {[string, string]} */ ([path, `${path}, ${bytes(size_bytes)}, ${content ?? 'empty'}`]));
  return flash.length > 0 ? [{ name: 'log_device', label: 'Log and index on', options: [...first, ...options] }] : [];
}

/** Replaces a disk in two steps: the old one is emptied, then the new one is filled. @param {number} osd @param {any[]} nodes @param {any[]} disks */
function replace(osd, nodes, disks) {
  const node = nodes.find((machine) => machine.osds.includes(osd) && hasDisks(machine));
  if (!node) return '';
  const free = disks.filter((disk) => disk.node === node.name && disk.state === 'empty');
  const serial = (/** @type {string} */ path) => free.find((disk) => disk.path === path)?.serial;
  const old = disks.find((disk) => disk.node === node.name && disk.content === `osd.${osd}`);
  const where = old ? `It is ${old.path}${old.serial ? `, with serial number ${old.serial}` : ''}. ` : '';
  return button('Replace', () => confirm({
    title: `Replace the disk of osd.${osd} in ${node.name}`,
    verb: 'Begin',
    note: `${where}If it still works, its data moves to other disks first; you are asked if none can take it. `
      + 'When the work has ended, the disk may be taken out. If the new one is not in the machine yet, put it in then, and replace the disk once more.',
    fields: [{ name: 'device', label: 'New disk', options: [['', 'not in the machine yet'], ...free.map(({ path, size_bytes }) => /** @type {[string, string]} */ ([path, `${path}, ${bytes(size_bytes)}`]))] },
      ...(free.some((disk) => disk.rotational) ? logField(node.name, disks, [['', 'as before'], ['none', 'the new disk itself']]) : [])],
    override: degraded(osd),
    call: ({ device, log_device, allow_degraded }) => ['osd replace', { osd: `${osd}` }, { device, serial: serial(device), log_device: device && log_device, allow_degraded }],
    waits: false,
    done: `The disk of osd.${osd} is being replaced`,
  }), `the disk of osd.${osd}`);
}

/** Gives an OSD of `cairn up` a new file. @param {{ id: number, total_bytes?: number }} osd */
const replaceFile = ({ id, total_bytes }) => button('Replace', () => confirm({
  title: `Replace the file of osd.${id}`,
  verb: 'Begin',
  note: 'If it still works, its data moves to other OSDs first; you are asked if none can take it. The task panel shows the progress.',
  fields: [{ name: 'size', label: 'Size of the new file', value: `${Math.ceil((total_bytes || 10 * GIB) / GIB)}GiB`, optional: true, hint: 'Without a size, the old file is only removed.' }],
  override: degraded(id),
  call: ({ size, allow_degraded }) => ['osd replace', { osd: `${id}` }, { size, allow_degraded }],
  waits: false,
  done: `The file of osd.${id} is being replaced`,
}), `the disk of osd.${id}`);

/** Adds an OSD to a cluster of `cairn up`. @param {string} [host] */
const createFile = (host) => confirm({
  title: 'Create an OSD',
  verb: 'Create',
  note: 'Its disk is a file in the directory of the cluster, which grows as it is filled.',
  fields: [{ name: 'size', label: 'Size', value: '10GiB' }, { name: 'host', label: 'Machine', value: host, optional: true, hint: 'a new one if you give none' }],
  call: (values) => ['osd create', {}, values],
  done: 'The OSD is created',
});

/** Creates an OSD. A disk that has data is erased, after its serial number or path was typed. @param {any} disk @param {any[]} disks */
function create({ node, path, size_bytes, model, serial, state: now, content, rotational }, disks) {
  const wipe = now !== 'empty';
  const known = serial ?? path;
  return button(wipe ? 'Erase and use' : 'Use as OSD', () => open({
    title: `Create an OSD on ${path} of ${node}`,
    verb: wipe ? 'Erase and create' : 'Create',
    isDangerous: wipe,
    text: () => [
      h('p', null, `${[bytes(size_bytes), model, serial && `serial ${serial}`].filter(Boolean).join(', ')}.`),
      wipe && h('p', { class: 'bad' }, `It has ${content}. All of it will be lost.`),
      h('p', null, 'The cluster begins to use the disk at once, and moves a share of its data there.'),
    ],
    fields: [...(rotational ? logField(node, disks, [['', 'the disk itself']]) : []), ...(wipe ? [{ name: 'confirm', label: `Type ${known}`, only: known }] : [])],
    command: ({ log_device }) => ['cairn osd create --node', quote(node), '--device', quote(path), wipe && '--wipe', serial && `--serial ${quote(serial)}`,
      log_device && `--log-device ${quote(log_device)}`].filter(Boolean).join(' '),
    act: ({ log_device }) => change('POST', 'osds', { node, device: path, serial, wipe, log_device: log_device || undefined }),
    done: () => `${node} creates an OSD on ${path}`,
  }), `${path} of ${node}`);
}
