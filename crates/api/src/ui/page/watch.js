/** @file Answers that a screen can do without. Each loads by itself, so a silent mgr or NAS does not hide the rest. */
import { ask } from './api.js';
import { h } from './draw.js';
import { words } from './parts.js';

/** Ages at which an answer is fetched again. A change by this page makes all of them old. */
export const [LIVE_MS, CALM_MS, SLOW_MS, RARE_MS] = [1500, 10_000, 30_000, 60_000];

/** @type {Map<string, { value?: any, failure?: string, asked: number, used: number, isBusy?: boolean }>} */
const answers = new Map();
let frame = 0;

/** Draws the page again, once for all calls before the next frame. */
export function repaint() {
  frame ||= requestAnimationFrame(() => {
    frame = 0;
    dispatchEvent(new Event('paint'));
  });
}

/**
 * The newest answer of a path. Views call this whenever they are drawn, which keeps it fresh.
 * @param {string} path
 * @param {number} [age_ms]
 * @returns {any} `undefined` while there is none
 */
export function watch(path, age_ms = CALM_MS) {
  const now = performance.now();
  const entry = answers.get(path) ?? { asked: -Infinity, used: now };
  answers.set(path, entry);
  entry.used = now;
  if (!entry.isBusy && now - entry.asked >= (entry.failure ? Math.min(age_ms, CALM_MS) : age_ms)) {
    Object.assign(entry, { isBusy: true, asked: now });
    ask(path)
      .then((value) => ({ value, failure: undefined }))
      .catch((error) => ({ value: undefined, failure: error.status ? error.message : 'the server does not answer' }))
      .then((outcome) => {
        if (outcome.failure !== entry.failure || JSON.stringify(outcome.value) !== JSON.stringify(entry.value)) repaint();
        Object.assign(entry, outcome, { isBusy: false });
      });
  }
  return entry.value;
}

/**
 * Takes an answer that a screen has needed, so that its dialogs have it at once.
 * @param {string} path
 * @param {unknown} value
 * @param {number} asked when it was asked for
 */
export const share = (path, value, asked) => answers.set(path, { value, asked, used: asked });

/**
 * Drops an answer, for a question that must not show an old one.
 * @param {string} path
 */
export const forget = (path) => answers.delete(path);

/**
 * A view of an answer, or the reason why there is none.
 * @param {string} path
 * @param {number} age_ms
 * @param {(answer: any) => Content} view
 */
export function watched(path, age_ms, view) {
  const value = watch(path, age_ms);
  if (value !== undefined) return view(value);
  const failure = answers.get(path)?.failure;
  return h('p', { class: failure ? 'notice' : 'dim loading' }, failure ? words(`Not available: ${failure}`) : 'Loading…');
}

addEventListener('changed', () => answers.forEach((entry) => { entry.asked = -Infinity; }));
setInterval(() => answers.forEach(({ used }, path) => performance.now() - used > RARE_MS && answers.delete(path)), RARE_MS);
