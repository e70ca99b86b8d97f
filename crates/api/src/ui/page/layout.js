/** @file Cards, tabs, gauges and other pieces of which screens are made. */
import { h } from './draw.js';

const TIME = new Intl.DateTimeFormat([], { dateStyle: 'medium', timeStyle: 'medium', hourCycle: 'h23' });

/** Outlines on a grid of 16 by 16. */
const ICONS = {
  machine: 'M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.7h1M4.5 11.2h1',
  console: 'M1.5 2.5h13v8.5h-13zM5 14h6M8 11v3',
  container: 'M8 1.5l6 3v7l-6 3-6-3v-7zM2 4.5l6 3 6-3M8 7.5v7',
  start: 'M4 2.5v11L13 8z',
  power: 'M8 1.5V8M4.7 4a5.5 5.5 0 1 0 6.6 0',
  stop: 'M3.5 3.5h9v9h-9z',
  migrate: 'M2 5h12l-3-3M14 11H2l3 3',
  shield: 'M8 1.5l5.5 2c0 5-1 9-5.5 11-4.5-2-5.5-6-5.5-11z',
  copy: 'M5.5 5.5H14V14H5.5zM2 11V2h9',
  remove: 'M2 4h12M6 4V2h4v2M3.5 4l1 10h7l1-10',
};

/**
 * A symbol beside or in place of a label.
 * @param {keyof typeof ICONS} name
 */
export const icon = (name) => h('svg', { class: 'icon', viewBox: '0 0 16 16', 'aria-hidden': 'true' }, h('path', { d: ICONS[name] }));

/**
 * A date and time in the browser's zone.
 * @param {number} time_ms
 */
export const moment = (time_ms) => h('time', null, TIME.format(time_ms));

/**
 * A number with its noun, such as `3 VMs`.
 * @param {number} number
 * @param {string} noun
 */
export const count = (number, noun) => `${number} ${noun}${number === 1 ? '' : 's'}`;

/**
 * A panel with a title.
 * @param {string} title
 * @param {Content} content
 * @param {Content} [tools] buttons or links beside the title
 */
export const card = (title, content, tools) => h('section', { key: title, class: 'card' },
  h('div', { class: 'heading' }, h('h2', null, title), h('span', { class: 'tools' }, tools)), content);

/**
 * Values by their labels. Those that are `false` are left out.
 * @param {Record<string, Content>} values
 */
export const facts = (values) => h('dl', null, Object.entries(values)
  .map(([label, value]) => value !== false && [h('dt', null, label), h('dd', null, value === 0 ? 0 : value || '–')]));

/**
 * One figure in large type.
 * @param {string} title
 * @param {Content} figure
 * @param {Content} detail
 */
export const tile = (title, figure, detail) => h('section', { key: title, class: 'card tile' },
  h('h2', null, title), h('strong', null, figure), h('div', { class: 'dim' }, detail));

/**
 * A bar that shows a share, and the same in words.
 * @param {string} label
 * @param {number} share 0 to 1
 * @param {string} [text]
 */
export const gauge = (label, share, text = `${Math.round(share * 100)} %`) => h('span', { class: 'gauge' },
  h('meter', { value: Number.isFinite(share) ? share : 0, low: 0.85, high: 0.95, optimum: 0, 'aria-label': label }), text);

/**
 * Links that set one parameter of the address. The first value is its default.
 * @param {string} label
 * @param {string} parameter
 * @param {Record<string, string>} texts by value
 * @param {string} current
 */
export function choices(label, parameter, texts, current) {
  return h('nav', { key: label, class: parameter === 'tab' ? 'tabs' : 'choices', 'aria-label': label }, Object.entries(texts).map(([value, text], index) => {
    const query = new URLSearchParams(location.search);
    if (index) query.set(parameter, value);
    else query.delete(parameter);
    if (parameter === 'tab') query.delete('last');
    return h('a', { key: value, href: `${location.pathname}?${query}`, 'aria-current': value === current && 'page' }, text);
  }));
}

/**
 * The value of a parameter of the address, or the first one if it has none of these.
 * @param {string} parameter
 * @param {object} known has a key for each value
 */
export function chosen(parameter, known) {
  const value = new URLSearchParams(location.search).get(parameter) ?? '';
  return Object.hasOwn(known, value) ? value : Object.keys(known)[0];
}

/**
 * A link to the page of a VM, a machine or an image.
 * @param {'vm' | 'machine' | 'image'} kind
 * @param {string | null} name
 */
export const linkTo = (kind, name) => name && h('a', { href: `/${kind}?name=${encodeURIComponent(name)}` }, name);

/**
 * A user's text in a table, which must not widen it.
 * @param {string | null} text
 */
export const remark = (text) => (text ? h('span', { class: 'remark' }, text) : null);
