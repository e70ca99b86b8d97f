/** @file The panel below every screen: what operators have asked for, and how far it is. */
import { open } from './dialog.js';
import { h } from './draw.js';
import { facts, gauge, moment, remark } from './layout.js';
import { age, button, may, table, words } from './parts.js';
import { OPERATIONS, outcome, stop, stopAction } from './screens/activity.js';
import { ACTION_COLOURS, badge } from './status.js';
import { LIVE_MS, repaint, watch, watched } from './watch.js';

const IDLE_MS = 5000;
let isOpen = false;

/**
 * Its command, without the program.
 * @param {Operation} operation
 */
const title = ({ command }) => command.replace(/^cairn /, '');

/**
 * Its state, with a bar while that is known.
 * @param {Operation} operation
 */
const progress = ({ state, percent }) => (percent === null ? badge([state, ACTION_COLOURS[state]]) : gauge('Progress', percent / 100));

/**
 * Shows all about an operation, and follows it.
 * @param {Operation} first
 */
function inspect(first) {
  let it = first;
  open({
    title: 'Task',
    verb: 'Close',
    text: () => {
      /** @type {Operation[]} */
      const all = watch(OPERATIONS, LIVE_MS) ?? [];
      // At its end it gets another key.
      it = all.find(({ key }) => key === it.key) ?? all.find(({ user, command }) => !it.ended_ms && user === it.user && command === it.command) ?? it;
      const steps = it.tasks.map((task) => h('div', null, `${task.node}: ${task.work}: `, outcome(task)));
      return [
        facts({ Command: h('code', null, it.command), User: it.user, Started: moment(it.began_ms), State: progress(it), Steps: steps.length > 0 && steps }),
        h('pre', { tabindex: 0 }, [it.output, it.detail].filter(Boolean).join('\n') || 'No output is kept.'),
      ];
    },
  });
}

/**
 * The panel.
 * @param {Me} me
 */
export function taskPanel(me) {
  /** @type {Operation[]} */
  const all = watch(OPERATIONS, IDLE_MS) ?? [];
  const running = all.filter(({ state }) => state === 'running').length;
  if (running) watch(OPERATIONS, LIVE_MS);
  const toggle = (/** @type {{ target: HTMLDetailsElement }} */ { target }) => {
    isOpen = target.open;
    repaint();
  };
  const row = (/** @type {Operation} */ it) => {
    const task = may(me, '/tasks') && it.tasks.find(({ state }) => ['waiting', 'running'].includes(state));
    return [moment(it.began_ms), it.user, remark(title(it)), progress(it), age(it.began_ms, it.ended_ms ?? Date.now()),
      h('span', { class: 'remark' }, words((it.detail || it.output).split('\n')[0])), [task && stop(task), stopAction(it, me), button('Details', () => inspect(it), `of ${title(it)}`)]];
  };
  return h('details', { ontoggle: toggle },
    h('summary', null, h('strong', null, running ? `Tasks: ${running} running` : 'Tasks'),
      all.length > 0 && !isOpen && [badge([all[0].percent === null ? all[0].state : `${all[0].percent} %`, ACTION_COLOURS[all[0].state]]), `${all[0].user}: ${title(all[0])}`]),
    isOpen && watched(OPERATIONS, LIVE_MS, () => table('Recent tasks', ['Started', 'User', 'Action', 'State', '>Duration', 'Output', ''], all.map(row), 'Nothing was done yet.')));
}
