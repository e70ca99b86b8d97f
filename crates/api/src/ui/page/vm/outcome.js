/** @file How a start, a shutdown or a migration ends. Its request does not wait, since a browser has few connections. */
import { ask } from '../api.js';
import { tell } from '../dialog.js';
import { LIVE_MS } from '../watch.js';

/** The server gives up on a migration sooner, and on most shutdowns. */
const PATIENCE_MS = 2 * 3_600_000;

/**
 * Follows the action that was just asked for, and says so if it fails.
 * @param {string} command such as `vm start`
 * @param {string} name of the VM
 * @param {string} failed what to say then
 */
export async function tellFailure(command, name, failed) {
  for (const until = performance.now() + PATIENCE_MS; performance.now() < until;) {
    await new Promise((go) => { setTimeout(go, LIVE_MS); });
    /** @type {Operation[] | undefined} */
    const all = await ask('operations?last=50').catch(() => undefined);
    const [newest] = (all ?? []).filter((it) => it.command.startsWith(`cairn ${command} `) && it.command.split(' ').includes(name))
      .sort((a, b) => b.began_ms - a.began_ms);
    if (newest?.state === 'failed') tell(`${name} ${failed}`, [newest.detail]);
    if (all && newest?.state !== 'running') return;
  }
}
