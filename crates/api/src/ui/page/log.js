/** @file The cluster log, and the slowest operations of the OSDs. */
import { choices, chosen, moment } from './layout.js';
import { milliseconds } from './load.js';
import { bytes, table } from './parts.js';
import { badge } from './status.js';
import { CALM_MS, SLOW_MS, watched } from './watch.js';

const LEVELS = { info: 'All', warning: 'Warnings and errors', error: 'Errors' };
/** @type {Record<string, string>} */
const COLOURS = { info: 'off', warning: 'warning', error: 'bad' };
const ENTRIES_MAX = 200;
const OPERATIONS_MAX = 9;

/**
 * The level of an entry, with its colour.
 * @param {LogEntry} entry
 */
export const levelOf = ({ level }) => badge([level, COLOURS[level]]);

/** The newest entries of the level that the address names. */
export function clusterLog() {
  const level = chosen('level', LEVELS);
  return watched(`log?level=${level}&last=${ENTRIES_MAX}`, CALM_MS, (/** @type {LogEntry[]} */ entries) => table('Cluster log', ['Time', 'Level', 'Source', 'Message'],
    entries.toReversed().map((entry) => [moment(entry.time_ms), levelOf(entry), entry.source, entry.text]),
    'There are no entries.', choices('Level', 'level', LEVELS, level)));
}

/** What the slowest operations have waited for. */
export const slowOperations = () => watched('slow-ops', SLOW_MS, (/** @type {{ operations: SlowOperation[], warnings: string[] }} */ { operations, warnings }) => table(
  'Slowest operations of the last ten minutes', ['Time', 'OSD', 'Operation', 'Image or object', 'Client', '>Took', 'Waited for'],
  operations.slice(0, OPERATIONS_MAX).map((it) => [moment(it.time_ms), `osd.${it.osd}`, `${it.kind} ${bytes(it.bytes)}`, it.target, it.client,
    milliseconds(it.total_us) + (it.pending ? ' so far' : ''), it.cause === 'peer' && it.peer !== null ? `osd.${it.peer}` : it.cause]),
  'None took 5 ms.', warnings.join('; ')));
