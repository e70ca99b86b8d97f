// @ts-check
/** Keys by their place on the keyboard, as the VNC protocol of QEMU has them. The guest's layout decides what they mean. */

/** Places by their number in scan code set 1, from 1 on; `-` is none. */
const PLAIN = `Escape Digit1 Digit2 Digit3 Digit4 Digit5 Digit6 Digit7 Digit8 Digit9 Digit0 Minus Equal Backspace Tab KeyQ KeyW KeyE KeyR
KeyT KeyY KeyU KeyI KeyO KeyP BracketLeft BracketRight Enter ControlLeft KeyA KeyS KeyD KeyF KeyG KeyH KeyJ KeyK KeyL Semicolon Quote
Backquote ShiftLeft Backslash KeyZ KeyX KeyC KeyV KeyB KeyN KeyM Comma Period Slash ShiftRight NumpadMultiply AltLeft Space CapsLock F1 F2
F3 F4 F5 F6 F7 F8 F9 F10 NumLock ScrollLock Numpad7 Numpad8 Numpad9 NumpadSubtract Numpad4 Numpad5 Numpad6 NumpadAdd Numpad1 Numpad2
Numpad3 Numpad0 NumpadDecimal - - IntlBackslash F11 F12`.split(/\s+/);
/** Those with the prefix e0, which is bit 7. */
const EXTENDED = { NumpadEnter: 0x1c, ControlRight: 0x1d, NumpadDivide: 0x35, PrintScreen: 0x37, AltRight: 0x38, Home: 0x47, ArrowUp: 0x48,
  PageUp: 0x49, ArrowLeft: 0x4b, ArrowRight: 0x4d, End: 0x4f, ArrowDown: 0x50, PageDown: 0x51, Insert: 0x52, Delete: 0x53, MetaLeft: 0x5b,
  MetaRight: 0x5c, ContextMenu: 0x5d };

/** Number of each place, by the name that browsers have for it. @type {Map<string, number>} */
export const PLACES = new Map([
  ...PLAIN.map((code, at) => /** @type {[string, number]} */ ([code, at + 1])).filter(([code]) => code !== '-'),
  ...Object.entries(EXTENDED).map(([code, at]) => /** @type {[string, number]} */ ([code, at | 0x80])),
  ['IntlRo', 0x73], ['IntlYen', 0x7d], ['KanaMode', 0x70], ['Convert', 0x79], ['NonConvert', 0x7b],
]);

/** What the keys of the US layout write, from one place on: alone, and with Shift. */
const ROWS = /** @type {const} */ ([['Digit1', '1234567890-=', '!@#$%^&*()_+'], ['KeyQ', 'qwertyuiop[]\n', 'QWERTYUIOP{}'],
  ['KeyA', "asdfghjkl;'`", 'ASDFGHJKL:"~'], ['Backslash', '\\zxcvbnm,./', '|ZXCVBNM<>?'], ['Space', ' ', ''], ['Tab', '\t', '']]);

/** The place of a letter on a US keyboard, and whether it needs Shift. @param {string} letter */
export function placeOf(letter) {
  for (const [first, ...rows] of ROWS) {
    const shift = rows.findIndex((row) => row.includes(letter));
    if (shift >= 0) return { place: (PLACES.get(first) ?? 0) + rows[shift].indexOf(letter), shift: shift === 1 };
  }
  return null;
}
