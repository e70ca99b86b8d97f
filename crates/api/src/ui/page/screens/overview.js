// @ts-check
/** What needs attention, and what may be done now. */
import { h } from '../draw.js';
import { age, bytes, state, words } from '../parts.js';

/** Lines of a problem's details that are shown at once. */
const SHOWN = 3;

/** @type {Record<string, string>} */
const CLASSES = { HEALTH_OK: 'good', HEALTH_WARN: 'warning' };

/** One sentence about the health of the cluster, and its colour. @param {any} status @returns {[string, string]} */
export function health({ health: { status, checks } }) {
  const count = Object.keys(checks).length;
  return [count === 0 ? 'All is well' : `${count} ${count === 1 ? 'thing needs' : 'things need'} attention`, CLASSES[status] ?? 'bad'];
}

/** @param {any} data */
export function overview({ status, nodes, df, 'safe-to-stop': machines }) {
  const checks = Object.entries(status.health.checks);
  const { usage, io, pg } = status;
  const [title, colour] = health(status);
  const missing = pg.degraded + pg.misplaced;
  return [
    h('h1', { class: colour }, title),
    h('div', { class: 'cards' },
      checks.map(([code, check]) => h('section', { key: code, class: 'card' },
        h('h2', null, check.summary),
        !(check.detail.length === 1 && check.summary.includes(check.detail[0])) && list(check.detail.slice(0, SHOWN)),
        check.detail.length > SHOWN && h('details', null, h('summary', null, `${check.detail.length - SHOWN} more`), list(check.detail.slice(SHOWN))),
        h('p', null, words(check.next_step)))),
      h('section', { key: 'stop', class: 'card' },
        h('h2', null, 'May I switch a machine off now?'),
        machines.map(mayStop),
        // A cluster of `cairn up` has no list of machines.
        nodes.every((/** @type {any} */ node) => node.state === null)
          && h('p', { class: 'dim' }, 'All of them are on one machine, and stand for several.')),
      h('section', { key: 'space', class: 'card' },
        h('h2', null, 'Space'),
        h('meter', { min: 0, max: usage.total_bytes || 1, high: usage.total_bytes * 0.85, value: usage.used_bytes, 'aria-label': 'Space in use' }),
        h('p', null, `${bytes(usage.used_bytes)} of ${bytes(usage.total_bytes)} in use, with all copies`),
        df.pools.map(poolSpace)),
      status.movement && movement(status.movement),
      h('section', { key: 'load', class: 'card' },
        h('h2', null, 'Load'),
        h('p', null, `${io.write_ops_per_s} writes and ${io.read_ops_per_s} reads a second`),
        h('p', null, `${bytes(io.write_bytes_per_s)}/s written, ${bytes(io.read_bytes_per_s)}/s read`),
        missing > 0 && h('p', null, `${((missing * 100) / Math.max(pg.copies, 1)).toFixed(1)} % of the copies are missing or misplaced. ${bytes(io.recovery_bytes_per_s)}/s are copied`))),
  ];
}

/** What a pool can still take, and whether it heals after a loss. @param {any} pool */
function poolSpace({ name, writable_bytes, machine_loss, disk_loss }) {
  const heals = (/** @type {string} */ what, /** @type {any} */ loss) => (loss ? [`${loss.heals ? 'Heals' : 'Cannot heal'} after losing a ${what}: ${loss.reason}`] : []);
  return writable_bytes !== null && h('div', { key: name },
    h('p', null, h('strong', null, name), `: ${bytes(writable_bytes)} can still be written`),
    list([...heals('machine', machine_loss), ...heals('disk', disk_loss)]));
}

/** Progress of recovery and balancing. @param {any} progress */
function movement({ objects_total, objects_left, seconds_left }) {
  const done = objects_total - objects_left;
  const time = seconds_left === null ? 'nothing is being copied now' : `about ${age(0, Math.max(seconds_left, 1) * 1000)} left`;
  return h('section', { key: 'movement', class: 'card' },
    h('h2', null, 'Data movement'),
    h('progress', { max: objects_total, value: done, 'aria-label': 'Data moved' }),
    h('p', null, `${Math.floor((done * 100) / objects_total)} % done, ${time}`));
}

/** @param {string[]} lines */
function list(lines) {
  return lines.length > 0 && h('ul', null, lines.map((line) => h('li', null, line)));
}

/** @param {any} machine */
function mayStop({ name, safe, down, reasons }) {
  return h('div', { key: name },
    h('p', null, h('strong', null, name), ': ', safe ? state(down ? 'yes, it is off' : 'yes', true) : state('no', false)),
    list(reasons));
}
