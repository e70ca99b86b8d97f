/** @file Dialogs for the API's actions. The request and the command that is shown come from the same values. */
import { ask, at, change } from './api.js';
import { open, quote } from './dialog.js';
import { h } from './draw.js';
import { words } from './parts.js';

/** Options that take a file on the command line, and its text in the API. */
const FILES = ['ssh_key', 'user_data', 'password'];

/**
 * A command: its words, its positional arguments by name, and its options. Empty values are left out.
 * @typedef {[string, Values, Values?]} Call
 */

/**
 * The values that say something.
 * @param {Values} values
 */
const given = (values) => Object.entries(values).filter(([, value]) => ![undefined, null, false].includes(value) && value.length !== 0);

/**
 * The command line of a call.
 * @param {Call} call
 */
export function commandLine([command, positional, options = {}]) {
  const named = given(options).flatMap(([name, values]) => [values].flat().map((value) => {
    const option = `--${name.replace(/^password$/, 'password-file').replaceAll('_', '-')}`;
    return value === true ? option : `${option} ${FILES.includes(name) ? 'FILE' : quote(value)}`;
  }));
  const placed = Object.entries(positional).flatMap(([name, value]) => (value === '' ? name.toUpperCase() : value ?? [])).map(quote);
  return ['cairn', command, ...placed, ...named].join(' ');
}

/**
 * Has the cluster carry out a call.
 * @param {Call} call
 * @param {boolean} [waits] whether to wait for VMs and machines
 */
export const send = ([command, positional, options], waits = true) => change(
  'POST', `actions/${command.replaceAll(' ', '/')}?wait=${waits}`, Object.fromEntries(given({ ...positional, ...options })));

/**
 * The pending changes of the VM that a call edits.
 * @param {Call} call
 * @returns {Promise<string[]>}
 */
async function pendingBefore([command, { name }]) {
  if (!/^vm (set|disk|net|cd)\b/.test(command)) return [];
  return ask(at`vms/${name}`).then(({ pending }) => pending, () => []);
}

/**
 * What a call has done. Earlier changes that wait for a start do not make this one wait.
 * @param {string} done
 * @param {string[]} pending
 * @param {string[]} before
 */
function result(done, pending, before) {
  if (!pending.length) return done;
  const isNew = pending.some((it) => !before.includes(it));
  return `${isNew ? 'Saved. Pending' : `${done}. Still pending`} until the next start: ${pending.join('; ')}`;
}

/**
 * Asks, and carries out the call. `note` says what will happen, and `done` what has. `leadsTo` replaces a page that is gone then.
 * `follow` is called once the cluster has taken the request.
 * @param {Pick<import('./dialog.js').Question, 'title' | 'verb' | 'fields' | 'isDangerous' | 'isWide' | 'override'> & {
 *   note?: string, call: (values: Values) => Call, done: string, waits?: boolean, leadsTo?: (values: Values) => string,
 *   follow?: (values: Values) => void }} action
 */
export function confirm({ note, call, done, waits, leadsTo, follow, ...question }) {
  /** @type {string[]} */
  let before = [];
  open({
    ...question,
    text: () => note && h('p', null, words(note)),
    command: (values) => commandLine(call(values)),
    act: async (values) => {
      const address = location.href;
      before = await pendingBefore(call(values));
      const answer = await send(call(values), waits);
      follow?.(values);
      if (leadsTo && location.href === address) {
        history.replaceState(null, '', leadsTo(values));
        dispatchEvent(new Event('popstate'));
      }
      return answer;
    },
    done: (_, { pending = [], warning }) => [waits === false ? done : result(done, pending, before), warning].filter(Boolean).join('. '),
  });
}

/**
 * The values that differ from those with which their fields began. Sending only these keeps what others change meanwhile.
 * Checkboxes become `on` and `off`.
 * @param {Field[]} fields
 * @param {Values} values
 */
export const edited = (fields, values) => Object.fromEntries(fields
  .filter(({ name, value = '' }) => String(values[name]) !== String(value))
  .map(({ name, type }) => [name, type === 'checkbox' ? ['off', 'on'][Number(values[name])] : values[name]]));

/**
 * Options whose texts are their values.
 * @param {string[]} names
 * @returns {[string, string][]}
 */
export const plainOptions = (names) => names.map((name) => [name, name]);

/**
 * A field that has to be filled with a name before data is lost.
 * @param {string} name
 */
export const retype = (name) => ({ name: 'confirm', label: `Type ${name}`, only: name });

/**
 * The words of a text, between blanks or commas.
 * @param {string} [text]
 */
export const listOf = (text = '') => text.split(/[\s,]+/).filter(Boolean);
