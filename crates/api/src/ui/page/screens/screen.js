// @ts-check
/** The screen of one VM, with its keyboard and pointer. It connects again by itself: after a restart, or when the VM has moved. */
import { at } from '../api.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { PLACES, placeOf } from '../keys.js';
import { button, may, words } from '../parts.js';
import { Screen } from '../rfb.js';

/** Pause before the next attempt to connect. */
const RETRY_MS = 1000;
/** Time for each letter of a text. Guests lose keys that come faster. */
const LETTER_MS = 25;
/** What is known of the connection. */
let said = '';

/** @param {string} text */
function say(text) {
  said = text;
  window.dispatchEvent(new Event('paint'));
}

class VmScreen extends HTMLElement {
  #canvas = document.createElement('canvas');
  /** @type {Screen | null} */ #screen = null;
  #retry = 0;
  #buttons = 0;

  constructor() {
    super();
    Object.assign(this.#canvas.style, { display: 'block', maxWidth: '100%' });
    this.attachShadow({ mode: 'open' }).append(this.#canvas);
    this.addEventListener('keydown', (event) => this.#key(event, true));
    this.addEventListener('keyup', (event) => this.#key(event, false));
    this.addEventListener('blur', () => this.#screen?.release());
    this.#canvas.addEventListener('contextmenu', (event) => event.preventDefault());
    for (const kind of /** @type {const} */ (['pointerdown', 'pointerup', 'pointermove'])) this.#canvas.addEventListener(kind, (event) => this.#pointer(event));
    this.#canvas.addEventListener('wheel', (event) => {
      event.preventDefault();
      for (const wheel of [event.deltaY < 0 ? 8 : 16, 0]) this.#point(event, this.#buttons | wheel);
    }, { passive: false });
  }

  connectedCallback() {
    said = 'Connecting…';
    // Its attributes are set after this.
    this.#retry = window.setTimeout(() => this.#open(''));
  }

  disconnectedCallback() {
    clearTimeout(this.#retry);
    this.#screen?.close();
    this.#screen = null;
  }

  /** @param {string} done What to say with the first picture. */
  #open(done) {
    const url = location.origin.replace('http', 'ws') + at`/api/v1/vms/${this.getAttribute('vm') ?? ''}/screen`;
    let next = done;
    const screen = new Screen(this.#canvas, url, {
      opened: () => {
        next = 'Connected again.';
        say(done);
      },
      closed: (why) => {
        if (this.#screen !== screen) return;
        say(`No picture: ${why || 'the connection has ended'}. Connecting again…`);
        this.#retry = window.setTimeout(() => this.#open(next), RETRY_MS);
      },
    });
    this.#screen = screen;
  }

  /** @param {KeyboardEvent} event @param {boolean} isDown */
  #key(event, isDown) {
    const place = PLACES.get(event.code);
    if (!place) return;
    event.preventDefault();
    // Windows sends it before AltGr, and guests would take @ for Ctrl+@.
    if (isDown && event.code === 'AltRight') this.#screen?.press(PLACES.get('ControlLeft') ?? 0, false);
    // macOS does not say when keys go up that were pressed together with it.
    if (!isDown && event.key === 'Meta') this.#screen?.release();
    // As in a window of QEMU. Otherwise, who has no mouse could not leave.
    if (isDown && event.ctrlKey && event.altKey && event.code === 'KeyG') /** @type {HTMLElement | null} */ (document.querySelector('#keys button'))?.focus();
    else this.#screen?.press(place, isDown);
  }

  /** @param {PointerEvent} event */
  #pointer(event) {
    if (event.type === 'pointerdown') {
      this.focus();
      this.#canvas.setPointerCapture(event.pointerId);
    }
    // The second button of a browser is the right one, and the third one here.
    this.#buttons = (event.buttons & 1) | ((event.buttons & 2) << 1) | ((event.buttons & 4) >> 1);
    this.#point(event, this.#buttons);
  }

  /** @param {MouseEvent} event @param {number} buttons */
  #point({ offsetX, offsetY }, buttons) {
    const { width, height, clientWidth, clientHeight } = this.#canvas;
    const inside = (/** @type {number} */ offset, /** @type {number} */ shown, /** @type {number} */ real) => Math.max(0, Math.min(real - 1, Math.round((offset * real) / shown)));
    this.#screen?.point(inside(offsetX, clientWidth, width), inside(offsetY, clientHeight, height), buttons);
  }

  /** Presses keys together. @param {...string} codes */
  press(...codes) {
    codes.forEach((code) => this.#screen?.press(PLACES.get(code) ?? 0, true));
    this.#screen?.release();
  }

  /** Types a text on a US keyboard. @param {string} text */
  async type(text) {
    for (const letter of text) {
      const { place, shift } = /** @type {{ place: number, shift: boolean }} */ (placeOf(letter));
      if (shift) this.#screen?.press(PLACES.get('ShiftLeft') ?? 0, true);
      this.#screen?.press(place, true);
      this.#screen?.release();
      await new Promise((done) => { setTimeout(done, LETTER_MS); });
    }
  }
}
customElements.define('vm-screen', VmScreen);

const shown = () => /** @type {VmScreen} */ (document.querySelector('vm-screen'));

/** The tab of a VM. @param {Vm} vm @param {Cluster} cluster */
export function screen({ name, node, state }, { me }) {
  const instead = (/** @type {string} */ text) => h('p', { class: 'card dim' }, words(text));
  if (!may(me, `/vms/${name}`)) return instead(`The console needs the role vm-operator on /vms/${name}: ask an admin for it.`);
  if (!node) return instead(`No picture: ${name} does not run (${state}).`);
  return [
    h('div', { class: 'stage' },
      h('vm-screen', { key: name, vm: name, tabindex: 0, role: 'application', 'aria-label': `Console of ${name}`, 'aria-describedby': 'leave' })),
    h('p', { key: 'keys', id: 'keys', class: 'heading' },
      button('Ctrl+Alt+Del', () => shown().press('ControlLeft', 'AltLeft', 'Delete')),
      button('Type a text', () => type(name)),
      button('Full screen', () => shown().parentElement?.requestFullscreen().then(() => shown().focus())),
      h('span', { id: 'leave', class: 'dim' }, 'Click the console to type. Ctrl+Alt+G releases the keyboard.')),
    h('p', { key: 'says', role: 'status' }, words(said)),
  ];
}

/** @param {string} name */
function type(name) {
  open({
    title: `Type a text in ${name}`,
    verb: 'Type',
    fields: [{ name: 'text', label: 'Text' }],
    text: () => h('p', null, 'For passwords and commands from your clipboard. The VM needs the US layout for all letters to be right.'),
    act: async ({ text }) => {
      const missing = [...text].find((letter) => !placeOf(letter));
      if (missing) throw new Error(`A US keyboard has no ${missing}`);
      await shown().type(text);
    },
    done: () => 'The text is typed',
  });
}
