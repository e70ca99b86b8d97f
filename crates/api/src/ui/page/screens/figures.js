// @ts-check
/** Figures over time. */
import { h } from '../draw.js';
import { bytes } from '../parts.js';

const PERIODS = ['hour', 'day', 'month', 'year'];
const NAMES = /** @type {Record<string, string>} */ ({
  read_ops_per_s: 'Reads', write_ops_per_s: 'Writes', read_bytes_per_s: 'Read', write_bytes_per_s: 'Written', recovery_bytes_per_s: 'Recovered',
  used_bytes: 'Space in use', stored_bytes: 'Stored', memory_used_bytes: 'Memory in use', load: 'Load', commit_latency_us: 'Time of a commit',
});

/** What an address asks for. @param {URLSearchParams} query */
const asked = (query) => ({ of: query.get('of') ?? 'cluster', last: query.get('last') ?? 'hour' });

/** The part of the API that has it. @param {URLSearchParams} query */
export const wanted = (query) => `figures?${new URLSearchParams(asked(query))}`;

/** @param {any} data @param {URLSearchParams} query */
export function figures(data, query) {
  const { parts, step_s, end_ms, series } = data[wanted(query)];
  const { of, last } = asked(query);
  const link = (/** @type {string} */ part, /** @type {string} */ period, /** @type {string} */ text) => h('a', {
    key: text,
    href: `/figures?${new URLSearchParams({ of: part, last: period })}`,
    'aria-current': part === of && period === last ? 'page' : null,
  }, text);
  return [
    h('h1', null, `Figures of ${of === 'cluster' ? 'the cluster' : of}`),
    h('nav', { class: 'choices', 'aria-label': 'Period' }, PERIODS.map((period) => link(of, period, `last ${period}`))),
    h('nav', { class: 'choices', 'aria-label': 'Part of the cluster' }, parts.map((/** @type {string} */ part) => link(part, last, part))),
    h('div', { class: 'cards' }, Object.entries(series).map(([what, points]) => chart(what, points, step_s, end_ms))),
    Object.keys(series).length === 0 && h('p', { class: 'dim' }, 'Nothing is recorded yet. It begins some seconds after the first mgr.'),
  ];
}

/** A number with its unit, which the name of the figure ends with. @param {string} what @param {number | null} value */
function show(what, value) {
  if (value === null) return '–';
  if (what.endsWith('bytes_per_s')) return `${bytes(value)}/s`;
  if (what.endsWith('bytes')) return bytes(value);
  if (what.endsWith('_us')) return `${(value / 1000).toFixed(1)} ms`;
  return `${Number(value.toPrecision(3))}${what.endsWith('per_s') ? ' a second' : ''}`;
}

/** One figure over time. What the line shows is also said in words. @param {string} what @param {{ mean: (number | null)[], max: (number | null)[] }} points
 * @param {number} step_s @param {number} end_ms */
function chart(what, { mean, max }, step_s, end_ms) {
  const highest = Math.max(...max.map(Number), 0);
  const now = mean.findLast((value) => value !== null) ?? null;
  const name = NAMES[what] ?? what;
  const time = (/** @type {number} */ back) => new Date(end_ms - back * step_s * 1000).toLocaleString([], step_s < 600 ? { timeStyle: 'short' } : { dateStyle: 'medium' });
  return h('figure', { key: what, class: 'card' },
    h('figcaption', null, h('h2', null, name), h('strong', null, show(what, now))),
    h('svg', { viewBox: '0 0 600 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': `${name}: now ${show(what, now)}, at most ${show(what, highest)}` },
      h('path', { class: 'axis', d: 'M0 .5H600M0 50H600M0 99.5H600' }),
      h('path', { class: 'highest', d: line(max, highest) }),
      h('path', { class: 'mean', d: line(mean, highest) })),
    h('p', { class: 'dim' }, h('span', null, time(mean.length - 1)), h('span', null, `at most ${show(what, highest)}`), h('span', null, time(0))));
}

/** A path with gaps where nothing is known. @param {(number | null)[]} points @param {number} highest */
function line(points, highest) {
  const place = (/** @type {number} */ value, /** @type {number} */ at) => `${((at * 600) / Math.max(points.length - 1, 1)).toFixed(1)} ${(99 - (value / (highest || 1)) * 98).toFixed(1)}`;
  // A point between two gaps is a short line.
  return points.map((value, at) => (value === null ? '' : `${(points[at - 1] ?? null) === null ? `M${place(value, at)}h.5` : ''}L${place(value, at)}`)).join('');
}
