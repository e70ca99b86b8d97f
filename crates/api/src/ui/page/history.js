/** @file The availability of a VM or a machine, and its outages. */
import { h } from './draw.js';
import { card, count, moment, tile } from './layout.js';
import { age, table } from './parts.js';
import { badge } from './status.js';

const DAY_MS = 86_400_000;
/** @type {Record<string, [string, string]>} */
const STATES = { up: ['up', 'good'], down: ['outage', 'bad'], off: ['off', 'off'] };

/**
 * The word and the colour of a change.
 * @param {StateChange} change
 */
export const stateOf = ({ state }) => STATES[state] ?? [state, 'warning'];

/**
 * A length of time. A failover takes seconds, so short ones have tenths.
 * @param {number} time_ms
 */
export const duration = (time_ms) => (time_ms < 60_000 ? `${Number((time_ms / 1000).toFixed(1))} s` : age(0, time_ms));

/**
 * Availability by period, the last day as a bar, and all changes.
 * @param {Availability} answer
 * @param {number} now_ms
 */
export function history({ availability, events }, now_ms) {
  return [
    h('div', { class: 'tiles' }, availability.map(({ last, percent, down_ms, outages }) => tile(`Availability, last ${last}`,
      // Rounding must not turn an outage into 100 %.
      percent === null ? '–' : `${Math.floor(percent * 1000) / 1000} %`,
      outages ? `${count(outages, 'outage')}, ${duration(down_ms)}` : 'No outage'))),
    card('Last 24 hours', day(events, now_ms)),
    table('History', ['Time', 'State', '>Duration', 'Machine', 'Reason'], events.map((event) => [
      moment(event.time_ms), badge(stateOf(event)),
      event.duration_ms === null ? `${age(event.time_ms, now_ms)} so far` : duration(event.duration_ms), event.node, event.reason,
    ]), 'Nothing is recorded yet.'),
  ];
}

/**
 * The states of a day. Outages are drawn last and wide enough to be seen.
 * @param {StateChange[]} events
 * @param {number} now_ms
 */
function day(events, now_ms) {
  const place = (/** @type {number} */ time_ms) => Math.max(0, 1000 - ((now_ms - time_ms) * 1000) / DAY_MS);
  const parts = events.toSorted((a, b) => Number(a.state === 'down') - Number(b.state === 'down')).map((event) => {
    const end = place(event.duration_ms === null ? now_ms : event.time_ms + event.duration_ms);
    const width = Math.max(end - place(event.time_ms), 3);
    return end > 0 && h('rect', { class: stateOf(event)[1], x: end - width, width, height: 1 }, h('title', null, event.reason));
  });
  return [
    h('svg', { class: 'day', viewBox: '0 0 1000 1', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, parts),
    h('p', { class: 'spread dim' }, ['24 h ago', '18 h', '12 h', '6 h', 'now'].map((text) => h('span', null, text))),
  ];
}
