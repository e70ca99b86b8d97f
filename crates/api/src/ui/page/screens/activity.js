// @ts-check
/** The work that machines do for the cluster, and its log. */
import { at, change } from '../api.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { choices, chosen } from '../layout.js';
import { clusterLog, slowOperations } from '../log.js';
import { age, button, may, state, table } from '../parts.js';
import { LIVE_MS, watch } from '../watch.js';

/** The actions that run, and the newest others. */
export const OPERATIONS = 'operations?last=50';

const TABS = { tasks: 'Tasks and changes', log: 'Cluster log', slow: 'Slow operations' };

/** @param {any} data */
export function activity(data) {
  const hasTabs = data.me.sees.includes('/');
  const tab = hasTabs ? chosen('tab', TABS) : 'tasks';
  const view = { log: clusterLog, slow: slowOperations }[tab] ?? work;
  return [h('h1', null, 'Activity'), hasTabs && choices('Activity', 'tab', TABS, tab), view(data)];
}

/** @param {any} data */
function work({ me, status, tasks, activity: changes }) {
  /** @type {Operation[]} */
  const operations = watch(OPERATIONS, LIVE_MS) ?? [];
  // The others are among the tasks.
  const running = operations.filter((it) => it.state === 'running' && !it.tasks.length);
  return [
    running.length > 0 && table('Running actions', ['Command', 'User', 'State', '>Age', ''], running.map((it) => [
      h('code', null, it.command), it.user, outcome({ ...it, step: it.detail }), age(it.began_ms, status.time), stopAction(it, me) || '']), ''),
    table('Tasks', ['>Task', 'Machine', 'Description', 'State', '>Age', 'User', 'Command', ''],
      tasks.toReversed().map((/** @type {any} */ task) => [task.task, task.node, task.work, outcome(task), age(task.asked_ms, status.time),
        task.user, h('code', null, task.command), may(me, '/tasks') && ['waiting', 'running'].includes(task.state) ? stop(task) : '']),
      'There are none.'),
    table('Audit log', ['>Change', '>Age', 'User', 'Result', 'Command'],
      changes.toReversed().map((/** @type {AuditEntry} */ { id, at_ms, who, command, state: now, failure }) => [id, age(at_ms, status.time), who,
        outcome({ state: now, percent: null, why: now === 'failed' ? failure : null }), h('code', null, command)]),
      'There are none.'),
  ];
}

/** @param {any} task */
export function outcome({ state: now, percent, step, why, note }) {
  if (now === 'running') return [now, percent === null ? '' : ` ${percent} %`, step ? `: ${step}` : ''].join('');
  const more = why ?? note;
  return state(more ? `${now}: ${more}` : now, !['failed', 'expired', 'stopped'].includes(now));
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

/** The button that stops an upload or a download, if somebody may. @param {Operation} operation @param {Me} me */
export function stopAction({ run, user, command }, me) {
  return run && (user === me.name || may(me, '/tasks')) && button('Stop', () => open({
    title: 'Stop this action',
    verb: 'Stop it',
    isDangerous: true,
    text: () => h('p', null, h('code', null, command), ' ends, and its unfinished image is removed.'),
    act: () => change('POST', at`operations/${run}/stop`),
    done: () => 'The action stops in a moment',
  }), command.replace(/^cairn /, ''));
}
