/** @file Metrics over time, with axes. */
import { h } from './draw.js';
import { choices, chosen, moment } from './layout.js';
import { bytes } from './parts.js';
import { CALM_MS, repaint, watched } from './watch.js';

const PERIODS = { hour: 'Hour', day: 'Day', month: 'Month', year: 'Year' };
const [MINUTE_MS, DAY_MS] = [60_000, 86_400_000];
/** Distances of the marks on the time axis. */
const TICKS_MS = [1, 5, 15, 30, 60, 180, 360, 720].map((n) => n * MINUTE_MS).concat([1, 2, 7, 14, 30, 91].map((n) => n * DAY_MS));

/**
 * The series of each chart, with their names in its legend.
 * @type {Record<string, Record<string, string>>}
 */
const CHARTS = {
  'CPU usage': { cpu_percent: '' },
  'Memory usage': { memory_used_bytes: '' },
  IOPS: { read_ops_per_s: 'Read', write_ops_per_s: 'Write' },
  'Disk throughput': { read_bytes_per_s: 'Read', write_bytes_per_s: 'Write' },
  'Latency, p99': { read_p99_us: 'Read', write_p99_us: 'Write' },
  'Network traffic': { net_in_bytes_per_s: 'In', net_out_bytes_per_s: 'Out' },
  'Load average': { load: '' },
  'Space in use': { used_bytes: '' },
  Stored: { stored_bytes: '' },
  'Recovery throughput': { recovery_bytes_per_s: '' },
  'Commit latency': { commit_latency_us: '' },
};

/**
 * Where the pointer is on the time axis, from 0 to 1. All charts show the values of that time.
 * @type {number | null}
 */
let pointed = null;

/** Links to the periods. */
export const periods = () => choices('Period', 'last', PERIODS, chosen('last', PERIODS));

/**
 * The API's path for the metrics of a part of the cluster, in the period that the address names.
 * @param {string} of
 * @param {number} [points]
 */
export const metricsPath = (of, points = 180) => `figures?${new URLSearchParams({ of, last: chosen('last', PERIODS), points: String(points) })}`;

/**
 * All charts of a VM, a machine or an image, with the choice of the period.
 * @param {string} of
 */
export const metrics = (of) => [h('div', { class: 'heading' }, h('h2', null, 'Metrics'), periods()), watched(metricsPath(of), CALM_MS, charts)];

/**
 * The charts for which an answer has series.
 * @param {Metrics} answer
 * @param {string[]} [titles]
 * @param {Record<string, number>} [capacities] by series: its axis reaches at least so far
 */
export function charts(answer, titles = Object.keys(CHARTS), capacities = {}) {
  const shown = titles.filter((title) => Object.keys(CHARTS[title]).every((what) => answer.series[what]?.mean.length));
  if (!shown.length) return h('p', { class: 'card dim' }, 'Nothing is recorded yet.');
  return h('div', { class: shown.length % 3 ? 'cards two' : 'cards' }, shown.map((title) => chart(title, answer, capacities)));
}

/**
 * A value with the unit that the name of its series ends with.
 * @param {string} what
 * @param {number | null | undefined} value
 */
function show(what, value) {
  if (value === null || value === undefined) return '–';
  if (what.includes('bytes')) return bytes(Math.round(value)) + (what.endsWith('per_s') ? '/s' : '');
  if (what.endsWith('_us')) return `${Number((value / 1000).toFixed(2))} ms`;
  return value.toLocaleString('en', { maximumFractionDigits: value < 10 ? 2 : 0 }) + (what.endsWith('percent') ? ' %' : '');
}

/**
 * Round values from 0 to at least `highest`.
 * @param {string} what
 * @param {number} highest
 */
function scale(what, highest) {
  const isBytes = what.includes('bytes');
  const quarter = Math.max(highest, isBytes || what.endsWith('_us') ? 1000 : 1) / 4;
  const decade = 10 ** Math.floor(Math.log10(quarter));
  const step = isBytes ? 2 ** Math.ceil(Math.log2(quarter)) : decade * ([1, 2, 2.5, 5].find((it) => it * decade >= quarter) ?? 10);
  return Array.from({ length: Math.ceil((quarter * 4) / step) + 1 }, (_, at) => at * step);
}

/**
 * Labels at round local times.
 * @param {number} end_ms
 * @param {number} span_ms
 */
function timeAxis(end_ms, span_ms) {
  const step = TICKS_MS.find((it) => span_ms / it < 4.6) ?? span_ms / 4;
  const zone = new Date(end_ms).getTimezoneOffset() * MINUTE_MS;
  const labels = [];
  for (let back = (end_ms - zone) % step; back <= span_ms; back += step) {
    const text = new Date(end_ms - back).toLocaleString([], step < DAY_MS ? { timeStyle: 'short', hourCycle: 'h23' } : { month: 'short', day: 'numeric' });
    const x = `${100 - (back * 100) / span_ms}%`;
    labels.push(h('line', { x1: x, x2: x, y2: '100%' }), h('text', { x, y: '100%', dy: 16, 'text-anchor': 'middle' }, text));
  }
  return labels;
}

/**
 * A path with gaps where nothing is known. One unit of x is one interval, and y goes from 100 up to 0.
 * @param {(number | null)[]} points
 * @param {number} top
 * @param {boolean} [isArea]
 */
const line = (points, top, isArea) => points.map((value, at) => {
  if (value === null) return '';
  const y = (100 - (value * 100) / top).toFixed(1);
  const [isFirst, isLast] = [at - 1, at + 1].map((other) => typeof points[other] !== 'number');
  return `${isFirst ? `M${at} ${isArea ? 100 : y}` : ''}L${at} ${y}${isArea && isLast ? 'V100z' : ''}`;
}).join('');

/**
 * Follows the pointer.
 * @param {PointerEvent & { currentTarget: Element }} event
 */
function point({ type, clientX, currentTarget }) {
  const { left, width } = currentTarget.getBoundingClientRect();
  pointed = type === 'pointerleave' ? null : Math.min(1, Math.max(0, (clientX - left) / width));
  repaint();
}

/**
 * One chart: a line for the means, and an area for the maxima. What it shows is also said in words.
 * @param {string} title
 * @param {Metrics} answer
 * @param {Record<string, number>} capacities
 */
function chart(title, { series, step_s, end_ms }, capacities) {
  const lines = Object.entries(CHARTS[title]).map(([what, name]) => ({ what, name, ...series[what] }));
  const [{ what, mean: { length } }] = lines;
  const intervals = Math.max(length - 1, 1);
  const highest = Math.max(...lines.flatMap(({ max }) => max.map(Number)));
  const marks = scale(what, Math.max(highest, capacities[what] ?? 0));
  const top = Math.max(...marks);
  const at = pointed === null ? null : Math.round(pointed * intervals);
  // The newest interval may have no sample yet.
  const values = lines.map(({ name, mean }) => `${name} ${show(what, at === null ? mean.at(-1) ?? mean.at(-2) : mean[at])}`.trim());
  const x = `${(Number(at) * 100) / intervals}%`;
  return h('figure', { key: title, class: 'card chart' },
    h('figcaption', null, h('h2', null, title), at !== null && moment(end_ms - (intervals - at) * step_s * 1000)),
    h('svg', { role: 'img', 'aria-label': `${title}: now ${values.join(', ')}, at most ${show(what, highest)}`, onpointermove: point, onpointerleave: point },
      marks.map((mark) => {
        const y = `${100 - (mark * 100) / top}%`;
        return [h('line', { x2: '100%', y1: y, y2: y }), h('text', { x: -6, y, dy: 4, 'text-anchor': 'end' }, show(what, mark))];
      }),
      timeAxis(end_ms, intervals * step_s * 1000),
      h('svg', { viewBox: `0 0 ${intervals} 100`, preserveAspectRatio: 'none' }, lines.map(({ mean, max }, index) => h('g', { class: `series${index}` },
        h('path', { class: 'highest', d: line(max, top, true) }), h('path', { class: 'mean', d: line(mean, top) })))),
      at !== null && h('line', { class: 'pointer', x1: x, x2: x, y2: '100%' })),
    h('p', null, values.map((text, index) => h('span', { class: `badge series${index}` }, text))));
}
