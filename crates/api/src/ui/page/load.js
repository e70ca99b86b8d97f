/** @file Who causes the load, and the limits that hold it back. */
import { commandLine, edited, send } from './action.js';
import { ask, at } from './api.js';
import { open, tell } from './dialog.js';
import { h } from './draw.js';
import { linkTo } from './layout.js';
import { bytes, exactSize, table } from './parts.js';
import { LIVE_MS, watch } from './watch.js';

/** The labels of the limits, by their options. */
const LIMITS = {
  iops: 'IOPS', read_iops: 'Read IOPS', write_iops: 'Write IOPS', bps: 'Bytes per second', read_bps: 'Read bytes per second', write_bps: 'Written bytes per second',
};

/**
 * A time in milliseconds.
 * @param {number} us
 */
export const milliseconds = (us) => `${Number((us / 1000).toFixed(2))} ms`;

/**
 * The table of the busiest images, while there are any.
 * @param {number} count
 */
export function busiestImages(count) {
  /** @type {Consumer[]} */
  const images = watch('load', LIVE_MS)?.images ?? [];
  const rate = (/** @type {number} */ ops) => Math.round(ops).toLocaleString('en');
  return images.length > 0 && table('Busiest images', ['Image', '>Read IOPS', '>Write IOPS', '>Read', '>Written', '>Read p99', '>Write p99', 'Clients'],
    images.slice(0, count).map((it) => [
      /^[^/]+\/(?!id:)[^/]+$/.test(it.name) ? linkTo('image', it.name) : it.name, rate(it.read_ops_per_s), rate(it.write_ops_per_s),
      `${bytes(it.read_bytes_per_s)}/s`, `${bytes(it.write_bytes_per_s)}/s`,
      it.read_ops_per_s ? milliseconds(it.read_p99_us) : null, it.write_ops_per_s ? milliseconds(it.write_p99_us) : null, it.clients.join(', '),
    ]), '');
}

/**
 * The API's path for the limits of a pool, or of an image in it.
 * @param {string} pool
 * @param {string} [image]
 */
export const limitsPath = (pool, image) => (image ? at`images/${pool}/${image}/limits` : at`pools/${pool}/limits`);

/**
 * The limits in force, in words.
 * @param {Limit[]} limits
 */
export const limitsInWords = (limits) => Object.entries(LIMITS).flatMap(([option, label]) => {
  const limit = limits.find(({ name, value }) => name === `${option}_limit` && value > 0);
  return limit ? `${label}: ${option.endsWith('bps') ? bytes(limit.value) : limit.value}${limit.source === 'pool' ? ' (from its pool)' : ''}` : [];
}).join(', ') || 'none';

/**
 * Changes the limits of a pool's images, or of one of them.
 * @param {string} pool
 * @param {string} [image]
 */
export async function editLimits(pool, image) {
  const [kind, name] = image ? ['image', `${pool}/${image}`] : ['pool', pool];
  /** @type {Limit[] | void} */
  const limits = await ask(limitsPath(pool, image)).catch((error) => tell(`The limits of ${name} cannot be read: ${error.message}`));
  if (!limits) return;
  /** @type {Field[]} */
  const fields = Object.entries(LIMITS).map(([option, label]) => {
    const value = limits.find((limit) => limit.name === `${option}_limit`)?.value ?? 0;
    return { name: option, label, ...(option.endsWith('bps') ? { value: exactSize(value) } : { value, type: 'number', min: 0 }) };
  });
  /** @type {(values: Values) => import('./action.js').Call} */
  const call = (values) => [`${kind} limit`, { name }, { ...edited(fields, values), clear: values.clear }];
  open({
    title: `Limits of ${image ? name : `each image in ${pool}`}`,
    verb: 'Save',
    isWide: true,
    fields: [...fields, { name: 'clear', label: image ? 'Follow the pool in all that I leave unchanged' : 'Remove all that I leave unchanged', type: 'checkbox' }],
    text: () => h('p', null, '0 is no limit, and bytes take a unit, such as 100MiB. Running VMs follow within seconds. Linux’s own RBD client ignores limits.'),
    command: (values) => commandLine(call(values)),
    act: (values) => send(call(values)),
    done: () => 'Saved',
  });
}
