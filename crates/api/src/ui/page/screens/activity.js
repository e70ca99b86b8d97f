// @ts-check
/** The work that machines do for the cluster. */
import { at, change } from '../api.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { age, button, may, state, table } from '../parts.js';

/** @param {any} data */
export function activity({ me, status, tasks, activity: changes }) {
  return [
    h('h1', null, 'Activity'),
    table('Tasks', ['>Task', 'Machine', 'Description', 'State', '>Age', 'User', 'Command', ''],
      tasks.toReversed().map((/** @type {any} */ task) => [task.task, task.node, task.work, outcome(task), age(task.asked_ms, status.time),
        task.user, h('code', null, task.command), may(me, '/tasks') && ['waiting', 'running'].includes(task.state) ? stop(task) : '']),
      'There are none.'),
    table('Audit log', ['>Change', '>Age', 'User', 'Result', 'Command'],
      changes.toReversed().map((/** @type {any} */ { id, at_ms, who, command, failure }) => [id, age(at_ms, status.time), who,
        failure ? state(`failed: ${failure}`, false) : state('done', true), h('code', null, command)]),
      'There are none.'),
  ];
}

/** @param {any} task */
export function outcome({ state: now, percent, step, why, note }) {
  if (now === 'running') return [now, percent === null ? '' : ` ${percent} %`, step ? `: ${step}` : ''].join('');
  const more = why ?? note;
  return state(more ? `${now}: ${more}` : now, !['failed', 'expired'].includes(now));
}

/** @param {any} task */
export function stop({ task, work, node }) {
  return button('Stop', () => open({
    title: `Stop task ${task}`,
    verb: 'Stop it',
    isDangerous: true,
    text: () => h('p', null, `${node} stops to ${work}. What was done by then stays.`),
    command: () => `cairn task stop ${task}`,
    act: () => change('POST', at`tasks/${String(task)}/stop`),
    done: () => `Task ${task} is stopped`,
  }), `task ${task}`);
}
