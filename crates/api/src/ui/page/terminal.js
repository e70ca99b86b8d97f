/** @file A terminal. The server emulates it and sends rows of text, so no output can become markup. */
import { draw, h } from './draw.js';

/** @type {Record<string, string>} */
const KEYS = {
  Enter: '\r', Backspace: '\x7f', Tab: '\t', Escape: '\x1b', F1: '\x1bOP', F2: '\x1bOQ', F3: '\x1bOR', F4: '\x1bOS',
  ...Object.fromEntries(Object.entries({ Home: 1, Insert: 2, Delete: 3, End: 4, PageUp: 5, PageDown: 6, F5: 15, F6: 17, F7: 18, F8: 19, F9: 20, F10: 21, F11: 23, F12: 24 })
    .map(([key, number]) => [key, `\x1b[${number}~`])),
};
/** @type {Record<string, string>} */
const ARROWS = { ArrowUp: 'A', ArrowDown: 'B', ArrowRight: 'C', ArrowLeft: 'D' };
/** Size of a cell, and the room below the terminal, in pixels. */
const [CELL_WIDTH, CELL_HEIGHT, MARGIN] = [8.5, 17, 110];
/** Bytes of a message. The server takes no large ones. */
const PIECE_LEN = 4096;
const RETRY_MS = 2000;

/** Its attribute `path` is that of the API. With `retry` it connects again by itself, and otherwise at Enter. */
class TextTerminal extends HTMLElement {
  /** @type {WebSocket | undefined} */ #socket;
  /** @type {{ rows: [string, string][][], application_cursor?: boolean, bracketed_paste?: boolean }} */ #picture = { rows: [] };
  #root = this.attachShadow({ mode: 'open' }).appendChild(document.createElement('div'));
  #timer = 0;

  connectedCallback() {
    // Its attributes are set after this.
    this.#timer = window.setTimeout(() => this.#open());
  }

  disconnectedCallback() {
    clearTimeout(this.#timer);
    this.#socket?.close();
    this.#socket = undefined;
  }

  #open() {
    this.disconnectedCallback();
    const { top, width } = this.getBoundingClientRect();
    const [rows, columns] = [(innerHeight - top - MARGIN) / CELL_HEIGHT, width / CELL_WIDTH - 3].map((cells) => Math.max(0, Math.floor(cells)));
    const socket = new WebSocket(`${location.origin.replace('http', 'ws')}/api/v1/${this.getAttribute('path')}?rows=${rows}&columns=${columns}`);
    this.#socket = socket;
    socket.onmessage = ({ data }) => {
      this.#picture = JSON.parse(data);
      this.#paint('Connected. Ctrl+Shift+V pastes, and Shift+Tab leaves the terminal.');
    };
    socket.onclose = ({ reason }) => {
      if (socket !== this.#socket) return;
      this.#socket = undefined;
      const retries = this.hasAttribute('retry');
      this.#paint(`Not connected: ${reason || 'the server does not answer'}. ${retries ? '' : 'Enter connects again.'}`);
      if (retries) this.#timer = window.setTimeout(() => this.#open(), RETRY_MS);
    };
    if (this.#root.firstChild) return;
    this.#paint('Connecting…');
    this.#focus();
  }

  #focus() {
    this.#root.querySelector('textarea')?.focus({ preventScroll: true });
  }

  /** @param {string} text */
  #send(text) {
    const bytes = new TextEncoder().encode(text);
    for (let at = 0; at < bytes.length && this.#socket?.readyState === WebSocket.OPEN; at += PIECE_LEN) this.#socket.send(bytes.slice(at, at + PIECE_LEN));
  }

  /** @param {KeyboardEvent} event */
  #key(event) {
    const { key, ctrlKey, altKey, shiftKey } = event;
    if (event.isComposing || event.metaKey || (shiftKey && (ctrlKey || ['Tab', 'Insert'].includes(key)))) return;
    let text = key in ARROWS ? `\x1b${this.#picture.application_cursor ? 'O' : '['}${ARROWS[key]}` : KEYS[key];
    // Both together are AltGr.
    if (ctrlKey && !altKey && /^[a-z[\\\] ]$/i.test(key)) text = String.fromCharCode(key.charCodeAt(0) & 31);
    if (altKey && !ctrlKey && /^[a-z.]$/.test(key)) text = `\x1b${key}`;
    if (text === undefined) return;
    event.preventDefault();
    if (key === 'Enter' && !this.#socket) this.#open();
    else this.#send(text);
  }

  /** @param {ClipboardEvent} event */
  #paste(event) {
    event.preventDefault();
    const text = (event.clipboardData?.getData('text/plain') ?? '').replaceAll('\x1b', '').replace(/\r?\n/g, '\r');
    this.#send(this.#picture.bracketed_paste ? `\x1b[200~${text}\x1b[201~` : text);
  }

  /** @param {string} status */
  #paint(status) {
    const typed = (/** @type {{ target: HTMLTextAreaElement, isComposing?: boolean }} */ { target, isComposing }) => {
      if (isComposing) return;
      this.#send(target.value);
      target.value = '';
    };
    const scroll = (/** @type {WheelEvent} */ event) => {
      if (!event.deltaY || this.#socket?.readyState !== WebSocket.OPEN) return;
      event.preventDefault();
      this.#socket.send(String(-3 * Math.sign(event.deltaY)));
    };
    draw(this.#root,
      // Only a field gets the letters of dead keys and input methods.
      h('textarea', {
        part: 'keys', 'aria-label': 'Terminal input', autocapitalize: 'off', spellcheck: 'false',
        oninput: typed, onkeyup: typed, onkeydown: this.#key.bind(this), onpaste: this.#paste.bind(this),
      }),
      h('pre', { part: 'screen', onwheel: scroll, onclick: () => String(getSelection()) || this.#focus() },
        this.#picture.rows.map((row) => h('span', null, row.map(([text, part]) => h('span', { part }, text)), '\n'))),
      h('p', { part: 'status', role: 'status' }, status));
  }
}
customElements.define('text-terminal', TextTerminal);

/**
 * A terminal that is connected while it is shown.
 * @param {string} path that of the API
 * @param {boolean} retry whether it connects again by itself
 */
export const terminal = (path, retry) => h('text-terminal', { key: path, path, retry });
