// @ts-check
/** What several screens show in the same way. */
import { h } from './draw.js';

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

/** A size such as `1.5 GiB`. @param {number | null | undefined} size */
export function bytes(size) {
  if (size === null || size === undefined || Number.isNaN(size)) return '–';
  const unit = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), UNITS.length - 1);
  return `${Number((size / 1024 ** unit).toPrecision(unit ? 3 : 4))} ${UNITS[unit]}`;
}

/** A size as commands take it, without rounding, such as `1536MiB`. @param {number} size */
export function exactSize(size) {
  const unit = UNITS.findLastIndex((_, power) => size % 1024 ** power === 0);
  return size ? `${size / 1024 ** unit}${UNITS[unit]}` : '0';
}

/** The time since a moment, such as `5 min`. @param {number} since_ms @param {number} now_ms */
export function age(since_ms, now_ms) {
  const seconds = Math.max(0, Math.round((now_ms - since_ms) / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} d`;
}

/** A sentence whose commands, between backticks, can be copied with one click. @param {string} sentence */
export const words = (sentence) => sentence.split('`').map((part, at) => (at % 2 ? h('code', null, part) : part));

/** Whether somebody may change something, such as `/pools/vms`. @param {{ changes: string[] }} me @param {string} path */
export const may = ({ changes }, path) => changes.some((own) => `${path}/`.startsWith(`${own}/`));

/** A button. Those with the same text are told apart by `what` they are for. @param {string} text @param {() => void} onclick @param {string} [what] */
export const button = (text, onclick, what) => h('button', { type: 'button', key: text, onclick, 'aria-label': what && `${text} ${what}` }, text);

/** A link that saves a disk as a file. @param {string} path that of the API @param {string} [what] */
export const download = (path, what) => h('a', { key: 'download', href: `/api/v1/${path}/data`, download: '', 'aria-label': what && `Download ${what}` }, 'Download');

/** The text of a cell. @param {any} cell @returns {string} */
const plain = (cell) => (cell === null || typeof cell !== 'object' ? String(cell ?? '') : (cell.children ?? cell).map(plain).join(''));

/** Rows from which on a table can be filtered. */
const FILTERED_ROWS_MIN = 10;
/** Rows from which on the layout of a table takes too long if its columns fit their content. */
const LONG_ROWS_MIN = 500;
/** Rows of such a table that the browser lays out or skips together. */
const GROUP_ROWS = 20;
/** Most rows that are drawn. A year of backups has many more. */
const ROWS_MAX = 2000;
/** What was typed, by table. @type {Record<string, string>} */
const filters = {};

/** A table. Names of columns with numbers begin with `>`, and the one with buttons has none. The first cell of a row identifies it.
 * `tools` may depend on the rows that pass the filter.
 * @param {string} caption @param {string[]} columns @param {any[][]} rows @param {string} empty @param {Content | ((found: any[][]) => Content)} [tools] */
export function table(caption, columns, rows, empty, tools) {
  const kinds = columns.map((name) => ({ class: name ? name.startsWith('>') && 'number' : 'actions' }));
  const id = `${location.href} ${caption}`;
  const wanted = filters[id] ?? '';
  const found = wanted ? rows.filter((row) => row.some((cell) => plain(cell).toLowerCase().includes(wanted.toLowerCase()))) : rows;
  const shown = found.slice(0, ROWS_MAX);
  const hasFilter = rows.length >= FILTERED_ROWS_MIN || wanted !== '';
  // Events of the same second have the same first cell.
  const seen = new Map();
  const key = (/** @type {string} */ text) => `${text} ${seen.set(text, (seen.get(text) ?? 0) + 1).get(text)}`;
  const line = (/** @type {any[]} */ row) => h('tr', { key: key(plain(row[0])) }, row.map((cell, at) => h('td', kinds[at], cell ?? '–')));
  const group = rows.length >= LONG_ROWS_MIN ? GROUP_ROWS : rows.length;
  return h('section', { key: caption, class: 'card' },
    h('div', { class: 'heading' }, h('h2', null, caption),
      h('span', { class: 'dim' }, hasFilter && [shown.length < rows.length && `${shown.length} of `, rows.length]),
      h('span', { class: 'tools' }, hasFilter && h('input', {
        key: 'filter',
        type: 'search',
        placeholder: 'Filter',
        'aria-label': `Filter ${caption}`,
        value: wanted,
        oninput: (/** @type {any} */ { target }) => {
          filters[id] = target.value;
          window.dispatchEvent(new Event('paint'));
        },
      }), typeof tools === 'function' ? tools(found) : tools)),
    !rows.length && h('p', { class: 'dim' }, words(empty)),
    // On a narrow screen it scrolls, also by keyboard.
    rows.length > 0 && h('div', { key: 'table', class: 'wide', tabindex: 0, role: 'region', 'aria-label': caption },
      h('table', { 'aria-label': caption, class: rows.length >= LONG_ROWS_MIN && 'long' },
        h('thead', null, h('tr', null, columns.map((name, at) => h('th', { scope: 'col', ...kinds[at] }, name.replace('>', '') || h('span', { class: 'skip' }, 'Actions'))))),
        Array.from({ length: Math.ceil(shown.length / group) }, (_, at) => h('tbody', null, shown.slice(at * group, (at + 1) * group).map(line))))),
    found.length > shown.length && h('p', { class: 'dim' }, 'Use the filter to find the others.'));
}

/** A word with a colour, for those who see it. @param {string | null} word @param {boolean} isGood */
export const state = (word, isGood) => (word === null ? '–' : h('span', { class: isGood ? 'good' : 'bad' }, word));
