// @ts-check
/** Questions before a change: what will happen, what has to be known for it, and the command that does the same. */
import { draw, h } from './draw.js';
import { words } from './parts.js';

/** What somebody enters. `options` make it a choice, `only` the one text that is accepted.
 * @typedef {{ name: string, label: string, type?: string, value?: any, options?: [string, string][], only?: string, hint?: string, optional?: boolean,
 *   min?: number, max?: number }} Field */

/** @typedef {Record<string, any>} Values */

/** `text` says what will happen, `verb` is on the button, and `done` is shown after `act` has succeeded. `progress` tells whether the dialog is still open.
 * `shows` makes another dialog of its answer. Without `act`, the dialog only shows something.
 * @typedef {{ title: string, verb: string, text?: (values: Values) => any, fields?: Field[], command?: (values: Values) => string, isDangerous?: boolean,
 *   act?: (values: Values, progress: (text: string) => boolean) => Promise<any>, shows?: (answer: any) => Question,
 *   done?: (values: Values) => string }} Question */

const box = /** @type {HTMLDialogElement} */ (document.getElementById('dialog'));
const news = /** @type {HTMLElement} */ (document.getElementById('news'));
let opened = 0;

/** Time for which the result of a change is shown. */
const NEWS_MS = 10_000;

/** Text as one word of a shell. @param {unknown} text */
export const quote = (text) => (/^[\p{L}\p{N}_./:=@%+,-]+$/u.test(`${text}`) ? `${text}` : `'${`${text}`.replaceAll("'", "'\\''")}'`);

/** Opens a dialog. @param {Question} question */
export function open(question) {
  const { title, verb, text, fields = [], command, isDangerous, act, shows, done } = question;
  const values = Object.fromEntries(fields.map(({ name, value }) => [name, value ?? '']));
  const key = `dialog ${(opened += 1)}`;
  const isOpen = () => key === `dialog ${opened}` && box.open;
  let failure = '';
  let isBusy = false;
  let label = verb;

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
      tell(done?.(values) ?? '');
      if (shows) open(shows(answer));
    } catch (error) {
      failure = error instanceof TypeError ? 'The server does not answer. It may have done it: look before you try again.' : String(/** @type {Error} */ (error).message);
      if (!isOpen()) tell(failure);
    }
    [isBusy, label] = [false, verb];
    paint();
    window.dispatchEvent(new Event('changed'));
  };

  const paint = () => {
    if (key !== `dialog ${opened}`) return;
    draw(box, h('form', { key, onsubmit: submit },
      h('h2', { id: 'dialog-title' }, title),
      text && h('div', null, text(values)),
      fields.map((field) => input(field, values, paint)),
      command && h('p', { class: 'dim' }, 'The same command: ', h('code', null, command(values))),
      h('p', { class: 'bad', role: 'alert' }, words(failure)),
      h('p', { class: 'buttons' },
        act && h('button', { type: 'button', onclick: () => box.close() }, 'Cancel'),
        h('button', { type: 'submit', class: isDangerous ? 'danger' : 'main', 'aria-busy': String(isBusy) }, label))));
  };
  paint();
  box.showModal();
}

/** @param {Field} field @param {Values} values @param {() => void} paint */
function input({ name, label, type = 'text', options, only, hint, optional, min, max }, values, paint) {
  const take = (/** @type {any} */ { target }) => {
    values[name] = { checkbox: target.checked, file: target.files?.[0] }[type] ?? target.value;
    paint();
  };
  const id = `dialog-${name}`;
  const common = { id, 'aria-describedby': hint && `${id}-hint` };
  const explained = hint && h('span', { id: `${id}-hint`, class: 'dim' }, hint);
  if (type === 'checkbox') {
    return h('p', { key: name }, h('label', null, h('input', { ...common, type, checked: values[name], onchange: take }), ' ', label), explained);
  }
  return h('p', { key: name }, h('label', { for: id }, label), options
    ? h('select', { ...common, onchange: take }, options.map(([value, text]) => h('option', { value, selected: value === values[name] }, text)))
    : h('input', { ...common, type, min, max, value: type === 'file' ? undefined : values[name], oninput: take, required: !optional, autocomplete: 'off', spellcheck: 'false',
      // The pattern has to match all of the text.
      pattern: only && only.replace(/[\\^$.*+?()[\]{}|/]/g, '\\$&'), title: only && `Type ${only}` }), explained);
}

/** Shows what has happened for a moment, also to those who listen. @param {string} text */
function tell(text) {
  draw(news, text);
  setTimeout(() => news.textContent === text && draw(news), NEWS_MS);
}
