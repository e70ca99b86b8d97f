// @ts-check
/**
 * The screen of a VM by the VNC protocol: RFB 3.8 (RFC 6143) with extensions of QEMU, drawn on a canvas.
 *
 * Rectangles come as PNG, which the browser decodes; a QEMU without that sends plain pixels. The next picture is asked for when the last
 * one is drawn, so a slow line has fewer of them.
 */

/** `keys`: by their place. `compression`: level 6 of 9. Without the encoding -257, QEMU takes positions of the pointer as they are. */
const ENCODINGS = { tightPng: -260, copy: 1, raw: 0, size: -223, keys: -258, compression: -250 };
const [FILL, JPEG, PNG] = [0x8, 0x9, 0xa];
/** Largest piece that is read at once, in bytes: a screen of 4096 by 4096 pixels. */
const PIECE_LEN_MAX = 2 ** 26;

/** @typedef {() => void} Stroke */

/** Bytes as they arrive, to be read in pieces of any length. */
class Bytes {
  /** @type {Uint8Array[]} */ #chunks = [];
  #length = 0;
  /** @type {string | null} */ #ended = null;
  #wake = () => {};

  /** @param {ArrayBuffer} chunk */
  push(chunk) {
    this.#chunks.push(new Uint8Array(chunk));
    this.#length += chunk.byteLength;
    this.#wake();
  }

  /** @param {string} why */
  end(why) {
    this.#ended = why;
    this.#wake();
  }

  /** @param {number} length @returns {Promise<Uint8Array<ArrayBuffer>>} */
  async take(length) {
    if (length > PIECE_LEN_MAX) throw new Error('the VM sent more than a screen has');
    while (this.#length < length) {
      if (this.#ended !== null) throw new Error(this.#ended);
      await new Promise((wake) => { this.#wake = () => wake(null); });
    }
    const taken = new Uint8Array(length);
    for (let at = 0; at < length;) {
      const [head] = this.#chunks;
      const part = head.subarray(0, length - at);
      taken.set(part, at);
      at += part.length;
      if (part.length === head.length) this.#chunks.shift();
      else this.#chunks[0] = head.subarray(part.length);
    }
    this.#length -= length;
    return taken;
  }

  async byte() { return (await this.take(1))[0]; }
  async view(/** @type {number} */ length) { return new DataView((await this.take(length)).buffer); }
  async text() { return new TextDecoder().decode(await this.take((await this.view(4)).getUint32(0))); }
}

export class Screen {
  #bytes = new Bytes();
  #socket;
  #canvas;
  #pen;
  /** Keys that are down. @type {Set<number>} */
  #down = new Set();

  /** `opened` is called with the first picture, `closed` once with the reason.
   * @param {HTMLCanvasElement} canvas @param {string} url @param {{ opened: () => void, closed: (why: string) => void }} tell */
  constructor(canvas, url, { opened, closed }) {
    this.#canvas = canvas;
    this.#pen = /** @type {CanvasRenderingContext2D} */ (canvas.getContext('2d', { alpha: false }));
    this.#socket = new WebSocket(url);
    this.#socket.binaryType = 'arraybuffer';
    this.#socket.onmessage = ({ data }) => this.#bytes.push(data);
    this.#socket.onclose = ({ reason }) => this.#bytes.end(reason);
    this.#run(opened).catch(({ message }) => {
      this.close();
      closed(message);
    });
  }

  close() { this.#socket.close(); }

  /** @param {number[]} bytes */
  #send(...bytes) {
    if (this.#socket.readyState === WebSocket.OPEN) this.#socket.send(new Uint8Array(bytes));
  }

  /** @param {() => void} opened */
  async #run(opened) {
    const bytes = this.#bytes;
    await bytes.take(12);
    this.#send(...new TextEncoder().encode('RFB 003.008\n'));
    const kinds = await bytes.take(await bytes.byte());
    if (!kinds.includes(1)) throw new Error('its screen asks for a password');
    this.#send(1);
    if ((await bytes.view(4)).getUint32(0)) throw new Error(await bytes.text());
    // Others may look on.
    this.#send(1);
    const size = await bytes.view(20);
    await bytes.text();
    this.#resize(size.getUint16(0), size.getUint16(2));
    // Pixels as a canvas has them: red, green, blue and one that does not count, a byte each.
    this.#send(0, 0, 0, 0, 32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 0, 8, 16, 0, 0, 0);
    const encodings = Object.values(ENCODINGS);
    this.#send(2, 0, 0, encodings.length, ...encodings.flatMap((encoding) => [encoding >> 24, encoding >> 16, encoding >> 8, encoding]));
    this.#ask(false);
    for (let isFirst = true; ;) {
      const kind = await bytes.byte();
      if (kind === 0) {
        await this.#picture();
        if (isFirst) opened();
        isFirst = false;
      } else if (kind === 3) {
        // The guest's clipboard.
        await bytes.take(3);
        await bytes.text();
      } else if (kind !== 2) throw new Error(`its screen sent the unknown message ${kind}`);
    }
  }

  /** Asks for a picture, or for what has changed. @param {boolean} changes */
  #ask(changes) {
    const { width, height } = this.#canvas;
    this.#send(3, Number(changes), 0, 0, 0, 0, width >> 8, width, height >> 8, height);
  }

  /** @param {number} width @param {number} height */
  #resize(width, height) { Object.assign(this.#canvas, { width, height }); }

  async #picture() {
    const bytes = this.#bytes;
    const count = (await bytes.view(3)).getUint16(1);
    /** What to draw, in order. Images are decoded meanwhile. @type {(Stroke | Promise<Stroke>)[]} */
    const strokes = [];
    let isResized = false;
    for (let at = 0; at < count; at += 1) {
      const head = await bytes.view(12);
      const [x, y, width, height] = [0, 2, 4, 6].map((offset) => head.getUint16(offset));
      const encoding = head.getInt32(8);
      if (encoding === ENCODINGS.tightPng) await this.#tight(strokes, x, y, width, height);
      else if (encoding === ENCODINGS.raw) {
        const pixels = await bytes.take(width * height * 4);
        for (let alpha = 3; alpha < pixels.length; alpha += 4) pixels[alpha] = 255;
        if (pixels.length) strokes.push(() => this.#pen.putImageData(new ImageData(new Uint8ClampedArray(pixels.buffer), width, height), x, y));
      } else if (encoding === ENCODINGS.copy) {
        const from = await bytes.view(4);
        strokes.push(() => this.#pen.drawImage(this.#canvas, from.getUint16(0), from.getUint16(2), width, height, x, y, width, height));
      } else if (encoding === ENCODINGS.size) {
        strokes.push(() => this.#resize(width, height));
        isResized = true;
      } else if (encoding !== ENCODINGS.keys) throw new Error(`its screen came in the unknown encoding ${encoding}`);
    }
    for (const stroke of strokes) (await stroke)();
    // Nobody looks at a hidden page.
    if (document.hidden) await new Promise((isShown) => { document.addEventListener('visibilitychange', isShown, { once: true }); });
    this.#ask(!isResized);
  }

  /** @param {(Stroke | Promise<Stroke>)[]} strokes @param {number} x @param {number} y @param {number} width @param {number} height */
  async #tight(strokes, x, y, width, height) {
    const bytes = this.#bytes;
    const kind = (await bytes.byte()) >> 4;
    if (kind === FILL) {
      const [red, green, blue] = await bytes.take(3);
      strokes.push(() => {
        this.#pen.fillStyle = `rgb(${red} ${green} ${blue})`;
        this.#pen.fillRect(x, y, width, height);
      });
      return;
    }
    if (kind !== JPEG && kind !== PNG) throw new Error(`its screen came in the unknown compression ${kind}`);
    // Seven bits in each byte, and eight in the third.
    let length = 0;
    for (let shift = 0, isMore = true; isMore; shift += 7) {
      const byte = await bytes.byte();
      isMore = shift < 14 && byte > 127;
      length |= (shift < 14 ? byte & 127 : byte) << shift;
    }
    const image = createImageBitmap(new Blob([await bytes.take(length)], { type: kind === PNG ? 'image/png' : 'image/jpeg' }));
    strokes.push(image.then((bitmap) => () => {
      this.#pen.drawImage(bitmap, x, y);
      bitmap.close();
    }));
  }

  /** Presses a key, or lets it go. @param {number} place @param {boolean} isDown */
  press(place, isDown) {
    if (isDown) this.#down.add(place);
    else this.#down.delete(place);
    this.#send(255, 0, 0, Number(isDown), 0, 0, 0, 0, 0, 0, 0, place);
  }

  /** Lets all keys go. */
  release() { for (const place of this.#down) this.press(place, false); }

  /** Moves the pointer. @param {number} x @param {number} y @param {number} buttons */
  point(x, y, buttons) { this.#send(5, buttons, x >> 8, x, y >> 8, y); }
}
