/** @file The schedules of a VM's snapshots and backups. */
import { confirm, edited, plainOptions } from '../action.js';
import { at } from '../api.js';
import { h } from '../draw.js';
import { moment } from '../layout.js';
import { age, button, may, state, table } from '../parts.js';
import { CALM_MS, watched } from '../watch.js';

const DAY_MS = 86_400_000;
/** @type {[string, string][]} */
const INTERVALS = [['15m', '15 minutes'], ['1h', 'Hourly'], ['6h', '6 hours'], ['1d', 'Daily'], ['7d', 'Weekly']];
const KEEP = { name: 'keep', label: 'Retention', value: '8h,7d,4w', hint: '8h,7d,4w keeps all of 8 hours, and one for each of 7 days and 4 weeks.' };
const TIME = { name: 'at', label: 'Time in UTC', type: 'time', value: '02:00' };

/**
 * The table. A VM has one schedule for snapshots, one for each target, and those of backup jobs.
 * @param {string} name of the VM
 * @param {Me} me
 * @param {Target[]} [targets] given for the schedules of backups
 */
export function schedules(name, me, targets) {
  const isMine = may(me, `/vms/${name}`);
  const row = (/** @type {Schedule} */ schedule) => {
    const { backup, to, every_ms, at: time, keep, newest_ms, failure, job, job_id } = schedule;
    const what = `the schedule${backup ? ` for ${backup}` : ''}`;
    return [
      `every ${age(0, every_ms)}${every_ms >= DAY_MS ? ` at ${time} UTC` : ''}`, backup ?? to, keep, failure ? state(failure, false) : newest_ms && moment(newest_ms),
      job ? h('a', { href: '/backups' }, job_id ? `From job ${job_id}` : 'From a job') : isMine && [button('Edit', () => edit(name, schedule), what), button('Remove', () => confirm({
        title: `Remove the schedule of ${name}`, verb: 'Remove', isDangerous: true, note: 'What it has made stays.',
        call: () => ['vm schedule rm', { name }, { backup }], done: 'The schedule is removed',
      }), what)],
    ];
  };
  return watched(at`vms/${name}/schedules`, CALM_MS, (/** @type {Schedule[]} */ all) => {
    const own = all.filter(({ backup }) => Boolean(backup) === Boolean(targets));
    const free = targets?.filter((target) => !own.some(({ backup, job }) => backup === target.name && !job));
    const hasRoom = free ? free.length > 0 : own.length === 0;
    return table('Schedules', ['Interval', targets ? 'Target' : 'Mirror', 'Retention', 'Last run', ''], own.map(row),
      'Nothing is scheduled.', isMine && hasRoom && button('Add a schedule', () => add(name, free)));
  });
}

/**
 * Changes one.
 * @param {string} name
 * @param {Schedule} schedule
 */
function edit(name, { backup, every_ms, at: time, keep }) {
  /** @type {Field[]} */
  const fields = [
    { name: 'every', label: 'Interval', options: [['', `As now: ${age(0, every_ms)}`], ...INTERVALS] }, { ...TIME, value: time }, { ...KEEP, value: keep },
  ];
  confirm({
    title: `Edit the schedule of ${name}`,
    verb: 'Save',
    note: 'With a shorter retention, the next runs remove what is older.',
    fields,
    call: (values) => ['vm schedule set', { name }, { backup, ...edited(fields, values) }],
    done: 'Saved',
  });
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
      { name: 'every', label: 'Interval', value: '1d', options: INTERVALS },
      every?.endsWith('d') && TIME,
      targets ? { ...KEEP, value: '24h,7d,4w,6mo' } : KEEP,
    ],
    call: (options) => ['vm schedule add', { name }, options],
    done: 'The schedule is added',
  });
}
