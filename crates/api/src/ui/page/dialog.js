// @ts-check
/** Questions before a change: what will happen, what has to be known for it, and the command that does the same. */
import { draw, h } from './draw.js';
import { words } from './parts.js';

/** What somebody enters. `options` make it a choice, `only` the one text that is accepted. `group` is a heading before it.
 * @typedef {{ name: string, label: string, type?: string, value?: any, options?: [string, string][], only?: string, hint?: string, optional?: boolean,
 *   min?: number, max?: number, step?: string, placeholder?: string, group?: string }} Field */

/** @typedef {Record<string, any>} Values */

/** `text` says what will happen, `verb` is on the button, and `done` is shown after `act` has succeeded. `progress` tells whether the dialog is still open.
 * `shows` makes another dialog of its answer. Without `act`, the dialog only shows something. `fields` may depend on the values.
 * `override` is an option that accepts a risk. It is offered once a refusal names it, and `typed` has to be typed for it.
 * @typedef {{ title: string, verb: string, text?: (values: Values) => any, isWide?: boolean, override?: { name: string, label: string, typed?: string },
 *   fields?: Field[] | ((values: Values) => (Field | false | undefined)[]), command?: (values: Values) => string, isDangerous?: boolean,
 *   act?: (values: Values, progress: (text: string) => boolean) => Promise<any>, shows?: (answer: any) => Question,
 *   done?: (values: Values, answer: any) => string }} Question */

const box = /** @type {HTMLDialogElement} */ (document.getElementById('dialog'));
const news = /** @type {HTMLElement} */ (document.getElementById('news'));
let opened = 0;
/** Draws the open dialog again: its choices may have arrived. */
let repaint = () => {};
addEventListener('paint', () => box.open && repaint());

/** Time for which the result of a change is shown. */
const NEWS_MS = 10_000;
let newsTimer = 0;

/** Text as one word of a shell. @param {unknown} text */
export const quote = (text) => (/^[\p{L}\p{N}_./:=@%+,-]+$/u.test(`${text}`) ? `${text}` : `'${`${text}`.replaceAll("'", "'\\''")}'`);

/** An error with the labels of fields in place of their options, except in commands. @param {string} text @param {Field[]} fields */
const withLabels = (text, fields) => text.replace(/`[^`]*`|(?<= )--([a-z-]+)|'--([a-z-]+) <[^>]*>'/g, (found, named, quoted) => {
  const option = named ?? quoted;
  const field = fields.find(({ name }) => name.replaceAll('_', '-') === option);
  return field ? `“${field.label}”` : found;
});

/** Opens a dialog. @param {Question} question */
export function open(question) {
  const { title, verb, text, fields: own = [], command, isDangerous, isWide, act, shows, done, override } = question;
  let isOverrideOffered = false;
  const fields = (/** @type {Values} */ current) => [...(typeof own === 'function' ? own(current) : own), ...(override && isOverrideOffered ? overrideFields(override, current) : [])];
  /** @type {Values} */
  const entered = {};
  let { shown, values } = settle(fields, entered);
  const key = `dialog ${(opened += 1)}`;
  const isOpen = () => key === `dialog ${opened}` && box.open;
  let failure = '';
  let isBusy = false;
  let label = verb;
  /** Whether closing the dialog ends what it does. */
  const isUnderWay = () => isBusy && label.endsWith('%');

  /** @param {Event} event */
  const submit = async (event) => {
    event.preventDefault();
    if (!act) box.close();
    if (isBusy || !act) return;
    [isBusy, failure, label] = [true, '', 'Wait…'];
    paint();
    try {
      const answer = await act(values, (text) => {
        label = text;
        paint();
        return isOpen();
      });
      if (isOpen()) box.close();
      tell(done?.(values, answer) ?? '', answer?.warnings);
      if (shows) open(shows(answer));
    } catch (error) {
      failure = error instanceof TypeError ? 'The server does not answer. It may have done it: look before you try again.' : String(/** @type {Error} */ (error).message);
      isOverrideOffered ||= Boolean(override && failure.includes(`--${override.name.replaceAll('_', '-')}`));
      ({ shown, values } = settle(fields, entered));
      failure = withLabels([failure, ...Object(error).warnings ?? []].join('. '), shown);
      if (command && / --[a-z]/.test(failure.replace(/`[^`]*`/g, ''))) failure += `. This dialog lacks that option: add it to \`${command(values)}\` in a terminal`;
      if (!isOpen()) tell(failure);
    }
    [isBusy, label] = [false, verb];
    paint();
    // The failure is at the end, which a long dialog hides.
    if (isOpen()) box.scrollTop = box.scrollHeight;
    window.dispatchEvent(new Event('changed'));
  };

  const paint = () => {
    if (key !== `dialog ${opened}`) return;
    if (!isBusy) ({ shown, values } = settle(fields, entered));
    draw(box, h('form', { key, onsubmit: submit },
      h('h2', { id: 'dialog-title' }, title),
      text && h('div', null, text(values)),
      h('div', { class: isWide ? 'fields columns' : 'fields' }, shown.map((field) => [
        field.group && h('h3', { key: `before ${field.name}` }, field.group),
        input(field, values[field.name], (value) => {
          entered[field.name] = value;
          paint();
        }),
      ])),
      command && h('p', { class: 'dim command' }, 'The same command: ',
        // Lines break only between options.
        h('code', null, command(values).split(/ (?=--|cairn )/).map((part, at) => [at > 0 && ' ', h('span', null, part)]))),
      h('p', { class: 'bad', role: 'alert' }, words(failure)),
      h('p', { class: 'buttons' },
        act && h('button', { type: 'button', onclick: () => box.close() }, isBusy && !isUnderWay() ? 'Close' : 'Cancel'),
        h('button', { type: 'submit', class: isDangerous || (override && values[override.name]) ? 'danger' : 'main', 'aria-busy': String(isBusy) }, label))));
  };
  box.onkeydown = (event) => {
    if (event.key !== 'Escape' || !isUnderWay()) return;
    event.preventDefault();
    failure = 'Stop it? Cancel throws away what was sent.';
    paint();
  };
  repaint = paint;
  paint();
  box.showModal();
}

/** @param {NonNullable<Question['override']>} override @param {Values} values @returns {Field[]} */
const overrideFields = ({ name, label, typed }, values) => [
  { name, label, type: 'checkbox' },
  ...(typed && values[name] ? [{ name: 'confirm', label: `Type ${typed}`, only: typed }] : []),
];

/** The fields to show, and their values. A default can bring up further fields, so it takes some rounds.
 * @param {NonNullable<Question['fields']>} fields @param {Values} entered */
function settle(fields, entered) {
  const valueOf = (/** @type {Field} */ { name, value, options }) => {
    const isOffered = !options || options.some(([option]) => option === entered[name]);
    return (isOffered ? entered[name] : undefined) ?? value ?? options?.[0]?.[0] ?? '';
  };
  let [shown, values] = [/** @type {Field[]} */ ([]), entered];
  for (let round = 0; round < 3; round += 1) {
    shown = (typeof fields === 'function' ? fields(values) : fields).flatMap((field) => field || []);
    values = Object.fromEntries(shown.map((field) => [field.name, valueOf(field)]));
  }
  return { shown, values };
}

/** @param {Field} field @param {any} value @param {(value: any) => void} enter */
function input({ name, label, type = 'text', options, only, hint, optional, min, max, step, placeholder }, value, enter) {
  const take = (/** @type {any} */ { target }) => enter({ checkbox: target.checked, file: target.files?.[0] }[type] ?? target.value);
  const id = `dialog-${name}`;
  const common = { id, 'aria-describedby': hint && `${id}-hint` };
  const explained = hint && h('span', { id: `${id}-hint`, class: 'dim' }, hint);
  if (type === 'checkbox') {
    return h('p', { key: name, class: 'whole' }, h('label', null, h('input', { ...common, type, checked: value, onchange: take }), ' ', label), explained);
  }
  const isArea = type === 'textarea';
  return h('p', { key: name, class: isArea && 'whole' }, h('label', { for: id }, label), options
    ? h('select', { ...common, onchange: take, required: !options.length }, options.map(([key, text]) => h('option', { key, value: key, selected: key === value }, text)))
    : h(isArea ? type : 'input', { ...common, type: !isArea && type, min, max, step, placeholder, value: type === 'file' ? undefined : value, oninput: take,
      required: !optional, autocomplete: 'off', spellcheck: 'false',
      // The pattern has to match all of the text.
      pattern: only && only.replace(/[\\^$.*+?()[\]{}|/]/g, '\\$&'), title: only && `Type ${only}` }), explained);
}

/** Shows what has happened for a moment, also to those who listen. Warnings stay until they are dismissed.
 * @param {string} text @param {string[]} [warnings] */
export function tell(text, warnings = []) {
  draw(news, text, ...warnings.map((warning) => h('span', null, 'Warning: ', words(warning))),
    warnings.length > 0 ? h('button', { type: 'button', onclick: () => draw(news) }, 'Dismiss') : '');
  clearTimeout(newsTimer);
  if (!warnings.length) newsTimer = window.setTimeout(() => draw(news), NEWS_MS);
}
