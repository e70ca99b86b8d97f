/** @file What has happened lately: changes by people, outages, and changes of health. */
import { h } from './draw.js';
import { duration, stateOf } from './history.js';
import { card } from './layout.js';
import { levelOf } from './log.js';
import { age } from './parts.js';
import { ACTION_COLOURS, badge } from './status.js';
import { CALM_MS, watch, watched } from './watch.js';

const SHOWN = 8;

/**
 * A card with the newest events.
 * @param {number} now_ms
 */
export function events(now_ms) {
  /** @type {StateChange[]} */
  const changes = watch(`history?last=${SHOWN}`) ?? [];
  /** @type {LogEntry[]} */
  const warnings = watch(`log?level=warning&last=${SHOWN}`) ?? [];
  return card('Recent events', watched(`activity?last=${SHOWN}`, CALM_MS, (/** @type {AuditEntry[]} */ entries) => {
    const all = [
      ...changes.map((it) => ({
        time_ms: it.time_ms,
        state: badge(stateOf(it)),
        subject: it.name,
        text: `${it.reason}${it.state === 'down' && it.duration_ms !== null ? ` (${duration(it.duration_ms)})` : ''}`,
      })),
      // The history has the outages of machines and VMs.
      ...warnings.filter(({ source }) => !['node', 'vm'].includes(source))
        .map((it) => ({ time_ms: it.time_ms, state: levelOf(it), subject: it.source, text: it.text })),
      ...entries.map(({ at_ms, who, command, state }) => ({
        time_ms: at_ms, state: badge([state, ACTION_COLOURS[state]]), subject: who, text: command.replace('cairn ', ''),
      })),
    ].sort((a, b) => b.time_ms - a.time_ms).slice(0, SHOWN);
    if (!all.length) return h('p', { class: 'dim' }, 'Nothing has happened yet.');
    return h('ol', { class: 'events' }, all.map(({ time_ms, state, subject, text }) => h('li', null,
      state, h('span', { title: text }, h('strong', null, subject), ': ', text), h('time', { class: 'dim' }, `${age(time_ms, now_ms)} ago`))));
  }), h('a', { href: '/activity?tab=log' }, 'Open the log'));
}
