/** @file The schedules of a VM's snapshots and backups. */
import { confirm, plainOptions } from '../action.js';
import { at } from '../api.js';
import { moment } from '../layout.js';
import { age, button, may, state, table } from '../parts.js';
import { CALM_MS, watched } from '../watch.js';

const DAY_MS = 86_400_000;

/**
 * The table.
 * @param {string} name of the VM
 * @param {Me} me
 * @param {Target[]} [targets] given for the schedules of backups
 */
export function schedules(name, me, targets) {
  const isMine = may(me, `/vms/${name}`);
  return watched(at`vms/${name}/schedules`, CALM_MS, (/** @type {Schedule[]} */ all) => table('Schedules',
    ['Interval', targets ? 'Target' : 'Mirror', 'Retention', 'Last run', ''],
    all.filter(({ backup }) => Boolean(backup) === Boolean(targets)).map(({ backup, to, every_ms, at: time, keep, newest_ms, failure }) => [
      `every ${age(0, every_ms)}${every_ms >= DAY_MS ? ` at ${time} UTC` : ''}`, backup ?? to, keep, failure ? state(failure, false) : newest_ms && moment(newest_ms),
      isMine && button('Remove', () => confirm({
        title: `Remove the schedule of ${name}`, verb: 'Remove', isDangerous: true, note: 'What it has made stays.',
        call: () => ['vm schedule rm', { name }, { backup }], done: 'The schedule is removed',
      }), `the schedule${backup ? ` for ${backup}` : ''}`),
    ]), 'Nothing is scheduled.', isMine && targets?.length !== 0 && button('Add a schedule', () => add(name, targets))));
}

/**
 * Adds one.
 * @param {string} name
 * @param {Target[]} [targets]
 */
function add(name, targets) {
  confirm({
    title: `Schedule ${targets ? 'backups' : 'snapshots'} of ${name}`,
    verb: 'Add',
    fields: ({ every }) => [
      targets && { name: 'backup', label: 'Target', options: plainOptions(targets.map((target) => target.name)) },
      { name: 'every', label: 'Interval', value: '1d', options: [['15m', '15 minutes'], ['1h', 'Hourly'], ['6h', '6 hours'], ['1d', 'Daily'], ['7d', 'Weekly']] },
      every?.endsWith('d') && { name: 'at', label: 'Time in UTC', type: 'time', value: '02:00' },
      { name: 'keep', label: 'Retention', value: '7d,4w', hint: 'One for each of the last 7 days and 4 weeks is 7d,4w.' },
    ],
    call: (options) => ['vm schedule add', { name }, options],
    done: 'The schedule is added',
  });
}
