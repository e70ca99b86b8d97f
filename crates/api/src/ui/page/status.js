/** @file How VMs and machines are, in a word and a colour. */
import { h } from './draw.js';
import { gauge } from './layout.js';
import { bytes } from './parts.js';

const COLLATOR = new Intl.Collator([], { numeric: true });

/**
 * Orders `web-2` before `web-10`.
 * @param {{ name: string }} a
 * @param {{ name: string }} b
 */
export const byName = (a, b) => COLLATOR.compare(a.name, b.name);

/**
 * What a VM does, and the class of its colour.
 * @param {Vm} vm
 * @returns {[string, string]}
 */
export function vmStatus({ state, reason, condition = state, network_fault, migration, template, hold }) {
  if (template) return ['template', 'off'];
  if (hold) return [hold, hold === 'rollback' ? 'bad' : 'off'];
  if (state === 'error') return ['failed', 'bad'];
  // One that was only asked to start has nothing to recover from.
  if (state === 'recovery') return reason.startsWith('requested') ? ['waiting to start', 'warning'] : ['recovering', 'bad'];
  if (migration) return [`migrating ${migration.percent} %`, 'busy'];
  if (condition === 'running' && state === 'stopping') return ['shutting down', 'busy'];
  if (condition === 'running') return network_fault ? ['no network', 'bad'] : ['running', 'good'];
  if (condition === 'off') return state === 'stopped' ? ['off', 'off'] : ['waiting', 'warning'];
  return [condition.replaceAll('-', ' '), { starting: 'busy', paused: 'warning' }[condition] ?? 'bad'];
}

/**
 * The state of a machine, and the class of its colour. One without an agent is known only by its OSDs.
 * @param {Machine} machine
 * @returns {[string, string]}
 */
export function machineStatus({ state, osds, osds_up }) {
  // The OSDs of a dead machine are down long before its reports are missed.
  if (state === 'up' && osds.length > 0 && !osds_up) return ['OSDs down', 'bad'];
  const word = state ?? (osds_up ? 'up' : 'down');
  return [word, { up: 'good', down: 'bad' }[word] ?? 'warning'];
}

/**
 * A word with a coloured dot.
 * @param {[string, string]} status
 */
export const badge = ([word, colour]) => h('span', { class: `badge ${colour}` }, word);

/**
 * Whether it is more than the name of a monitor, as those of `cairn up` are.
 * @param {Machine} machine
 */
export const isMachine = ({ state, osds }) => state !== null || osds.length > 0;

/**
 * Gauges for the load and the memory of a machine. The last report of one that is down says nothing about now.
 * @param {Machine} machine
 * @param {boolean} [isShort]
 */
export function usage({ state, load, processors = 1, memory_bytes = 0, memory_available_bytes = 0 }, isShort) {
  if (load === undefined || state === 'down') return [null, null];
  const used = memory_bytes - memory_available_bytes;
  return [
    gauge('Load', load / processors, isShort ? load.toFixed(1) : `${load.toFixed(1)} on ${processors} CPUs`),
    gauge('Memory', used / memory_bytes, isShort ? undefined : `${bytes(used)} of ${bytes(memory_bytes)}`),
  ];
}

/**
 * One sentence about the health of the cluster, and its colour.
 * @param {{ health: { status: string, checks: object } }} status
 * @returns {[string, string]}
 */
export function health({ health: { status, checks } }) {
  const count = Object.keys(checks).length;
  const text = count === 0 ? 'All is well' : `${count} ${count === 1 ? 'thing needs' : 'things need'} attention`;
  return [text, { HEALTH_OK: 'good', HEALTH_WARN: 'warning' }[status] ?? 'bad'];
}

/** The classes of the colours of an action's states. @type {Record<string, string>} */
export const ACTION_COLOURS = { running: 'busy', done: 'good', failed: 'bad', stopped: 'off' };
