// @ts-check
/** What needs attention, and what may be done now. */
import { charts, metricsPath } from '../chart.js';
import { h } from '../draw.js';
import { events } from '../events.js';
import { card, count, gauge, linkTo, tile } from '../layout.js';
import { busiestImages } from '../load.js';
import { age, bytes, state, table, words } from '../parts.js';
import { problems } from '../problems.js';
import { badge, health, isMachine, machineStatus, usage, vmStatus } from '../status.js';
import { CALM_MS, watch, watched } from '../watch.js';

/** VMs that the overview has room for. */
const VMS_MAX = 8;
const IMAGES_MAX = 5;

/** @param {any} data */
export function overview({ me, status, nodes, vms, df, 'safe-to-stop': stops }) {
  const [title, colour] = health(status);
  /** @type {Machine[]} */
  const machines = nodes.filter(isMachine);
  return [
    h('h1', { class: colour }, title),
    problems(status.health.checks, { me, status, nodes, vms }),
    h('div', { key: 'tiles', class: 'tiles' }, totals(status, machines, vms), recovery(status)),
    h('div', { key: 'lists', class: 'cards two' },
      busiest(vms),
      table('Machines', ['Name', 'State', '>VMs', 'Load', 'Memory'], machines.map((machine) => [linkTo('machine', machine.name), badge(machineStatus(machine)),
        vms.filter((/** @type {Vm} */ { node }) => node === machine.name).length, ...usage(machine, true)]), 'There are none.')),
    h('div', { key: 'charts' }, watched(metricsPath('cluster', 60), CALM_MS, (answer) => charts(answer, ['IOPS', 'Disk throughput', 'Space in use'], { used_bytes: status.usage.total_bytes }))),
    busiestImages(IMAGES_MAX),
    h('div', { key: 'rest', class: 'cards two' },
      events(status.time),
      h('div', { class: 'stack' },
        card('Capacity', df.pools.length ? df.pools.map(poolSpace) : h('p', { class: 'dim' }, 'There is no pool yet.')),
        card('Safe to switch off', h('div', { class: 'names' }, stops.map(mayStop))))),
  ];
}

/** The cluster in four figures. @param {any} status @param {Machine[]} machines @param {Vm[]} vms */
function totals({ usage: { used_bytes, total_bytes }, osd, mon }, machines, vms) {
  const having = (/** @type {string} */ colour) => vms.filter((vm) => !vm.template && vmStatus(vm)[1] === colour).length;
  const up = machines.filter((machine) => machineStatus(machine)[0] !== 'down');
  // The machines of `cairn up` share one computer.
  const computers = [...new Map(up.map((machine) => [machine.local ? '' : machine.address, machine])).values()];
  const memory = computers.reduce((sum, machine) => sum + (machine.memory_bytes ?? 0), 0);
  const used = computers.reduce((rest, machine) => rest - (machine.memory_available_bytes ?? 0), memory);
  const share = (/** @type {string} */ title, /** @type {number} */ part, /** @type {number} */ all) => tile(title,
    all ? `${Math.round((part * 100) / all)} % used` : '–', all > 0 && gauge(title, part / all, `${bytes(part)} of ${bytes(all)}`));
  return [
    tile('Virtual machines', `${vms.filter(({ condition }) => condition === 'running').length} running`,
      [`${having('off')} stopped`, having('bad') > 0 && h('div', { class: 'bad' }, `${having('bad')} with a problem`)]),
    tile('Machines', h('span', { class: up.length < machines.length && 'bad' }, `${up.length} of ${machines.length} up`),
      [`${osd.up} of ${count(osd.total, 'OSD')}`, h('div', null, `${mon.quorum.length} of ${count(mon.total, 'monitor')}`)]),
    share('Memory', used, memory),
    share('Raw storage', used_bytes, total_bytes),
  ];
}

/** The VMs with a problem, and then the busiest ones. @param {Vm[]} vms */
function busiest(vms) {
  const cpu = new Map(/** @type {Guest[]} */ (watch('guests') ?? []).map(({ name, cpu_percent }) => [name, cpu_percent]));
  const rank = (/** @type {Vm} */ vm) => (vmStatus(vm)[1] === 'bad' ? 1000 : cpu.get(vm.name) ?? -1);
  const isCut = vms.length > VMS_MAX;
  const shown = isCut ? vms.toSorted((a, b) => rank(b) - rank(a)).slice(0, VMS_MAX) : vms;
  return table(isCut ? 'Problems and highest load' : 'Virtual machines', ['Name', 'Status', 'Machine', 'CPU'], shown.map((vm) => [
    linkTo('vm', vm.name), badge(vmStatus(vm)), vm.node, vm.condition === 'running' && cpu.has(vm.name) ? gauge('CPU usage', Number(cpu.get(vm.name)) / 100) : null,
  ]), 'There are none yet.', h('a', { href: '/vms' }, isCut ? `Show all ${vms.length}` : 'Open the list'));
}

/** What a pool can still take, and whether it heals after a loss. @param {any} pool */
function poolSpace({ name, writable_bytes, machine_loss, disk_loss, coding }) {
  const heals = (/** @type {string} */ what, /** @type {any} */ loss) => (loss ? [`${loss.heals ? 'Heals' : 'Cannot heal'} after losing a ${what}: ${loss.reason}`] : []);
  return writable_bytes !== null && h('details', { key: name },
    h('summary', null, h('strong', null, name), `: ${bytes(writable_bytes)} can still be written`,
      [machine_loss, disk_loss].some((loss) => loss && !loss.heals) && h('span', { class: 'dim' }, '; cannot heal after every loss')),
    list([...(coding ? [coding.summary, coding.warning].filter(Boolean) : []), ...heals('machine', machine_loss), ...heals('disk', disk_loss)]));
}

/** Progress of recovery and balancing. @param {any} status */
function recovery({ movement, pg, io }) {
  const missing = pg.degraded + pg.misplaced;
  const share = `${((missing * 100) / Math.max(pg.copies, 1)).toFixed(1)} % degraded or misplaced`;
  const clean = Object.entries(pg.states).reduce((sum, [name, number]) => sum + (name.includes('clean') ? number : 0), 0);
  if (!movement) return tile('Recovery', missing || clean < pg.total ? 'Waiting' : 'Not needed', missing ? share : `${clean} of ${pg.total} PGs clean`);
  const { objects_total, objects_left, seconds_left } = movement;
  const done = 1 - objects_left / objects_total;
  const time = seconds_left === null ? 'nothing is being copied' : `${age(0, Math.max(seconds_left, 1) * 1000)} left, ${bytes(io.recovery_bytes_per_s)}/s`;
  return tile('Recovery', `${Math.floor(done * 100)} % done`,
    h('span', { class: 'gauge', title: share }, h('meter', { value: done || 0, 'aria-label': 'Data moved' }), time));
}

/** @param {string[]} lines */
function list(lines) {
  return lines.length > 0 && h('ul', null, lines.map((line) => h('li', null, words(line))));
}

/** @param {any} machine */
function mayStop({ name, safe, down, reasons }) {
  return h('div', { key: name },
    h('p', null, h('strong', null, name), ': ', safe ? state(down ? 'yes, it is off' : 'yes', true) : state('no', false)),
    list(reasons));
}
