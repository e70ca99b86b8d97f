// @ts-check
/** Machines, OSDs and disks. */
import { at, change } from '../api.js';
import { open, quote } from '../dialog.js';
import { h } from '../draw.js';
import { bytes, button, may, state, table, words } from '../parts.js';
import { outcome, stop } from './activity.js';
import { health } from './overview.js';

/** @param {any} data */
export function machines({ me, status, nodes, disks, osds, tasks, balancer }) {
  const [title, colour] = health(status);
  const unfinished = tasks.filter((/** @type {any} */ task) => ['waiting', 'running'].includes(task.state));
  const [hasNodes, hasOsds] = [may(me, '/nodes'), may(me, '/osds')];
  const load = (/** @type {any} */ node) => (node.load === undefined ? null : `${node.load.toFixed(2)} on ${node.processors}`);
  const memory = (/** @type {any} */ node) => (node.memory_bytes === undefined ? null : `${bytes(node.memory_available_bytes)} of ${bytes(node.memory_bytes)}`);
  const full = (/** @type {any} */ osd) => (osd.total_bytes ? `${((osd.used_bytes * 100) / osd.total_bytes).toFixed(1)} %` : null);
  return [
    h('div', { class: 'heading' }, h('h1', null, 'Machines and disks'), h('a', { href: '/', class: colour }, title)),
    unfinished.length > 0 && table('Work in progress', ['>Task', 'Machine', 'Work', 'State', ''],
      unfinished.map((/** @type {any} */ task) => [task.task, task.node, task.work, outcome(task), may(me, '/tasks') ? stop(task) : '']), ''),
    table('Machines', ['Name', 'State', 'Address', 'Monitor', 'Mgr', '>OSDs up', '>Load', '>Memory free', 'Version', ''],
      nodes.map((/** @type {any} */ node) => [node.name, state(node.state, node.state === 'up'), node.address, node.mon, node.mgr,
        `${node.osds_up} of ${node.osds.length}`, load(node), memory(node), node.version,
        // Machines of `cairn up` are names only.
        hasNodes && node.state !== null ? [maintenance(node), restart(node)] : '']),
      'There are none.'),
    table('OSDs', ['OSD', 'State', '>Size', '>Full', '>Groups', '>Commit', 'Place', ''],
      osds.osds.map((/** @type {any} */ osd) => [`osd.${osd.id}`, state(osd.state, osd.state === 'up'), bytes(osd.total_bytes), full(osd), osd.pgs,
        osd.commit_latency_us === undefined ? null : `${(osd.commit_latency_us / 1000).toFixed(1)} ms`,
        osd.machine && `${osd.device ?? ''} on ${osd.machine}`, hasOsds ? replace(osd.id, nodes, disks) : '']),
      'There are none: `cairn osd create` makes one.'),
    'state' in balancer && h('p', { key: 'balancer' }, words(`Balancer: ${balancer.state}; ${balancer.reason}.`)),
    table('Disks', ['Disk', '>Size', 'Model', 'Serial', 'Content', ''],
      disks.map((/** @type {any} */ disk) => [`${disk.node} ${disk.path}`, bytes(disk.size_bytes), disk.model, disk.serial,
        disk.state === 'empty' ? 'empty' : `${disk.state}: ${disk.content}`, [hasOsds && disk.state !== 'in use' && create(disk), hasNodes && blink(disk)]]),
      'No machine has reported its disks.'),
  ];
}

/** @param {any} node */
function maintenance({ name, state: now }) {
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
function restart({ name }) {
  return button('Restart', () => open({
    title: `Restart the daemons of ${name}`,
    verb: 'Restart',
    text: () => h('p', null, 'One by one, each when the cluster can do without it for a moment. Neither the machine nor its VMs are restarted. Use it after an update of cairn.'),
    command: () => `cairn node restart ${quote(name)}`,
    act: () => change('POST', at`nodes/${name}/restart`),
    done: () => `${name} restarts its daemons: see Activity`,
  }), `the daemons of ${name}`);
}

/** @param {any} disk */
function blink({ node, path, model, serial }) {
  return button('Blink', () => open({
    title: `Find ${path} in ${node}`,
    verb: 'Blink',
    text: () => [
      h('p', null, serial ? `Serial number ${serial}${model ? `, ${model}` : ''}.` : 'This disk has no serial number.'),
      h('p', null, 'The locate light of its slot goes on for two minutes. If it has none, its activity light blinks. Work in progress says which.'),
    ],
    command: () => `cairn node blink ${quote(node)} ${quote(path)}${serial ? ` --serial ${quote(serial)}` : ''}`,
    act: () => change('POST', at`nodes/${node}/blink`, { device: path, serial }),
    done: () => `A light of ${path} in ${node} blinks`,
  }), `${path} in ${node}`);
}

/** Replaces a disk in two steps: the old one is emptied, then the new one is filled. @param {number} osd @param {any[]} nodes @param {any[]} disks */
function replace(osd, nodes, disks) {
  const node = nodes.find(({ osds, state: now }) => osds.includes(osd) && now !== null);
  if (!node) return '';
  const free = disks.filter((disk) => disk.node === node.name && disk.state === 'empty');
  const serial = (/** @type {string} */ path) => free.find((disk) => disk.path === path)?.serial;
  const old = disks.find((disk) => disk.node === node.name && disk.content === `osd.${osd}`);
  return button('Replace', () => open({
    title: `Replace the disk of osd.${osd} in ${node.name}`,
    verb: 'Begin',
    text: ({ device }) => [old && h('p', null, `It is ${old.path}${old.serial ? `, with serial number ${old.serial}` : ''}.`), h('p', null, device
      ? 'Its data moves away, and then to the new disk. When the work has ended, the old one may be taken out.'
      : 'Its data moves to other disks. When the work has ended, the disk may be taken out. Put the new one in then, and replace it once more.')],
    fields: [{ name: 'device', label: 'New disk', options: [['', 'not in the machine yet'], ...free.map(({ path, size_bytes }) => /** @type {[string, string]} */ ([path, `${path}, ${bytes(size_bytes)}`]))] }],
    command: ({ device }) => `cairn osd replace ${osd}${device && ` --device ${quote(device)}`}${serial(device) ? ` --serial ${quote(serial(device))}` : ''}`,
    act: ({ device }) => change('POST', at`osds/${String(osd)}/replace`, device ? { device, serial: serial(device) } : {}),
    done: () => `The disk of osd.${osd} is being replaced`,
  }), `the disk of osd.${osd}`);
}

/** Creates an OSD. A disk that has data is erased, after its serial number or path was typed. @param {any} disk */
function create({ node, path, size_bytes, model, serial, state: now, content }) {
  const wipe = now !== 'empty';
  const known = serial ?? path;
  return button(wipe ? 'Erase and use' : 'Use', () => open({
    title: `Create an OSD on ${path} of ${node}`,
    verb: wipe ? 'Erase and create' : 'Create',
    isDangerous: wipe,
    text: () => [
      h('p', null, `${[bytes(size_bytes), model, serial && `serial ${serial}`].filter(Boolean).join(', ')}.`),
      wipe && h('p', { class: 'bad' }, `It has ${content}. All of it will be lost.`),
      h('p', null, 'The cluster begins to use the disk at once, and moves a share of its data there.'),
    ],
    fields: wipe ? [{ name: 'confirm', label: `Type ${known}`, only: known }] : [],
    command: () => ['cairn osd create --node', quote(node), '--device', quote(path), wipe && '--wipe', serial && `--serial ${quote(serial)}`].filter(Boolean).join(' '),
    act: () => change('POST', 'osds', { node, device: path, serial, wipe }),
    done: () => `${node} creates an OSD on ${path}`,
  }), `${path} of ${node}`);
}
