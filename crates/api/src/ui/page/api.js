// @ts-check
/** The API: answers as objects, failures as sentences that say what to do. */

/** @param {string} path @param {RequestInit} [options] */
export async function ask(path, options) {
  const answer = await fetch(`/api/v1/${path}`, options);
  const document = answer.status === 204 ? null : await answer.json();
  if (!answer.ok) throw Object.assign(new Error(document.detail), { status: answer.status, warnings: document.warnings });
  return document;
}

/** Changes something. @param {string} method @param {string} path @param {object} [body] */
export const change = (method, path, body) => ask(path, {
  method,
  ...(body && { headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) }),
});

/** Length of the pieces of an upload, in bytes. */
const PIECE_LEN = 4 * 2 ** 20;
/** Time for which a piece is sent again and again, and the pause between two attempts. */
const [PATIENCE_MS, PAUSE_MS] = [60_000, 1000];
/** Longest wait for the server to convert a file. */
const CONVERSION_MS = 6 * 3_600_000;

/** Does something again while the server does not answer or is busy. @param {() => Promise<any>} act */
async function persist(act, patience = PATIENCE_MS) {
  const until = performance.now() + patience;
  for (;;) {
    try {
      return await act();
    } catch (error) {
      const { status = 503 } = /** @type {any} */ (error);
      if (status !== 503 || performance.now() > until) throw error;
      await new Promise((go) => setTimeout(go, PAUSE_MS));
    }
  }
}

/** Makes an image of a file, without its zeros. Nobody can open it before all of it is there. It ends early if `progress` returns false.
 * @param {string} pool @param {string} name @param {File} file @param {boolean} raw @param {(text: string) => boolean} progress */
export async function upload(pool, name, file, raw, progress) {
  if (file.size === 0 && !raw) throw new Error(`${file.name} is empty: check its download`);
  progress('0 %');
  const { upload: id } = await change('POST', at`pools/${pool}/uploads`, { name, file: file.name, size: Math.max(512, Math.ceil(file.size / 512) * 512) });
  const [data, query] = [`${at`images/${pool}/${name}`}/data`, `upload=${id}`];
  // Without this page nobody has the rest of the file.
  const askFirst = (/** @type {Event} */ event) => event.preventDefault();
  addEventListener('beforeunload', askFirst);
  try {
    for (let offset = 0; offset < file.size; offset += PIECE_LEN) {
      if (!progress(`${Math.floor((offset * 100) / file.size)} %`)) throw new Error('The upload was cancelled');
      const piece = new Uint8Array(await file.slice(offset, offset + PIECE_LEN).arrayBuffer());
      if (piece.some((byte) => byte !== 0)) await persist(() => ask(`${data}?${query}&offset=${offset}`, { method: 'PUT', body: piece }));
    }
    if (!progress('Finishing…')) throw new Error('The upload was cancelled');
    await persist(() => ask(`${at`images/${pool}/${name}/finish?file=${file.name}`}&${query}&raw=${raw}`, { method: 'POST' }), CONVERSION_MS);
  } catch (error) {
    // If this fails as well, the rest is listed as unfinished, and the next upload replaces it.
    await ask(`${data}?${query}`, { method: 'DELETE' }).catch(() => null);
    throw error;
  } finally {
    removeEventListener('beforeunload', askFirst);
  }
}

/** A path of the API whose names may have any characters. @param {TemplateStringsArray} parts @param {...string} names */
export const at = (parts, ...names) => String.raw(parts, ...names.map(encodeURIComponent));
