/** @file Backups: those of one VM, and all of them with their targets. */
import { confirm, edited, plainOptions, retype } from '../action.js';
import { at } from '../api.js';
import { h } from '../draw.js';
import { duration } from '../history.js';
import { count, linkTo, moment, remark, tile } from '../layout.js';
import { bytes, button, may, state, table, words } from '../parts.js';
import { badge } from '../status.js';
import { SAME_ADDRESS, ownPools } from '../vm/fields.js';
import { schedules } from '../vm/schedules.js';
import { RARE_MS, watch, watched } from '../watch.js';

const GOES_ON = 'It continues if you close this dialog. The task panel shows the result.';
/** Most names of VMs without a backup that are shown. */
const NAMES_MAX = 3;
/** Age at which the results of schedules are fetched again. The monitors have them, so that costs little. */
const RESULTS_MS = 5000;
/** The newest runs of the schedules, and when this page has learnt of them. */
let runs = { times: '', noticed: -Infinity };

/**
 * The age from which a list of backups is old. It reads the targets, so it is fetched only rarely and after a run.
 * @param {Schedule[]} [all]
 */
function listAge(all = []) {
  const times = all.flatMap(({ backup, newest_ms }) => (backup && newest_ms) || []).join();
  if (times !== runs.times) runs = { times, noticed: performance.now() };
  return Math.min(RARE_MS, performance.now() - runs.noticed);
}

/**
 * Names the targets whose backups are missing from a list. Empty if there is none.
 * @param {Target[]} targets
 */
function unreadable(targets) {
  const names = targets.filter(({ problem }) => problem).map(({ name }) => name);
  return names.length ? `The backups in ${names.join(', ')} cannot be read.` : '';
}

/**
 * The screen. It also has the backups of VMs that no longer exist.
 * @param {Cluster} cluster
 */
export function backups(cluster) {
  const isAdmin = may(cluster.me, '/settings');
  return [h('h1', null, 'Backups'), watched('backups', listAge(watch('vm-schedules', RESULTS_MS)), (/** @type {Backups} */ { targets, backups: all }) => {
    const saved = new Set(all.filter(({ problem }) => !problem).map(({ vm_now }) => vm_now));
    const lacking = cluster.vms.filter(({ name }) => !saved.has(name));
    const gap = unreadable(targets);
    return [
      h('div', { class: 'tiles' }, gap ? [
        tile('Stored', all.length ? `${count(all.length, 'backup')} or more` : 'Unknown', gap),
        tile('Without a backup', lacking.length ? 'Unknown' : count(0, 'VM'), gap),
      ] : [
        tile('Stored', count(all.length, 'backup'), `of ${count(new Set(all.map(({ uuid }) => uuid)).size, 'VM')}`),
        tile('Without a backup', count(lacking.length, 'VM'),
          [lacking.slice(0, NAMES_MAX).map(({ name }, index) => [index > 0 && ', ', name]), lacking.length > NAMES_MAX && ', …']),
      ]),
      table('Targets', ['Name', 'Directory', '>Free', 'State', ''], targets.map(({ name, path, nfs, free, problem }) => [
        name, remark(nfs ?? path), bytes(free), problem ? h('span', { class: 'remark' }, state(problem, false)) : badge(['available', 'good']),
        isAdmin && button('Remove', () => confirm({
          title: `Remove target ${name}`, verb: 'Remove', isDangerous: true, note: 'The backups stay in its directory.',
          override: { name: 'force', label: 'I have its key' },
          call: ({ force }) => ['backup target rm', { name }, { force }], done: 'The target is removed',
        }), `target ${name}`),
      ]), 'There is no target. A target is an NFS export, or a directory that every machine has.', isAdmin && button('Add a target', addTarget)),
      targets.length > 0 && jobs(targets, cluster),
      ownSchedules(),
      list('All backups', all, gap, cluster),
    ];
  })];
}

/**
 * The jobs that back up many VMs.
 * @param {Backups['targets']} targets
 * @param {Cluster} cluster
 */
function jobs(targets, { me, vms }) {
  /** @type {BackupJob[]} */
  const all = watch('backup-jobs', RESULTS_MS) ?? [];
  const rows = all.map((job) => {
    const { id, target, tag, every_ms, at: time, keep } = job;
    const which = job.images ?? (tag ? `VMs with tag ${tag}` : 'all VMs');
    const what = id ? `job ${id}` : `the job for ${which} in ${target}`;
    /** @type {(command: string, options?: Values) => import('../action.js').Call} */
    const call = (command, options) => (id ? [command, { job: id }, options] : [command, {}, { tag, target, ...options }]);
    /** @type {Field[]} */
    const fields = [
      { name: 'every', label: 'Every', optional: true, placeholder: `as now: ${duration(every_ms)}` },
      { name: 'at', label: 'From (UTC)', type: 'time', value: time },
      { name: 'keep', label: 'Retention', value: keep },
    ];
    return [id, which, target, duration(every_ms), time, keep, lastRun(job), may(me, '/vms') && [
      button('Edit', () => confirm({
        title: `Edit ${what}`, verb: 'Save', note: 'With a shorter retention, its next runs remove its older backups.', fields,
        call: (values) => call('backup job set', edited(fields, values)), done: 'Saved',
      }), what),
      button('Remove', () => confirm({
        title: `Remove ${what}`, verb: 'Remove', isDangerous: true, note: `It backs up ${which}. Its backups stay until you remove them.`,
        call: () => call('backup job rm'), done: 'The job is removed',
      }), what),
    ]];
  });
  return table('Jobs', ['Job', 'For', 'Target', 'Every', 'From (UTC)', 'Retention', 'Last run', ''], rows,
    'There is no job. A job also backs up VMs that are created later.',
    may(me, '/vms') && button('Add a job', () => confirm({
      title: 'Add a backup job',
      verb: 'Add',
      note: 'It runs beside other jobs, and prunes only its own backups.',
      fields: [
        { name: 'tag', label: 'VMs with tag', options: [['', 'All VMs'], ...plainOptions([...new Set(vms.flatMap(({ tags }) => tags))].sort())] },
        { name: 'target', label: 'Target', options: plainOptions(targets.map(({ name }) => name)) },
        { name: 'every', label: 'Every', value: '1d' },
        { name: 'at', label: 'From (UTC)', type: 'time', value: '02:00' },
        { name: 'keep', label: 'Retention', value: '24h,7d,4w,6mo' },
      ],
      call: (options) => ['backup job add', {}, options],
      done: 'The job is added',
    })));
}

/**
 * When a job has last made a backup, or what fails.
 * @param {BackupJob} job
 */
function lastRun({ vms, newest_ms, failures }) {
  const failed = Object.entries(failures);
  if (!failed.length) return newest_ms && moment(newest_ms);
  return [
    badge([`failed for ${failed.length} of ${count(vms, 'VM')}`, 'bad']),
    failed.slice(0, NAMES_MAX).map(([vm, why]) => h('div', null, remark(`${vm}: ${why}`))),
  ];
}

/** The backup schedules that single VMs have. */
function ownSchedules() {
  /** @type {Schedule[]} */
  const all = watch('vm-schedules', RESULTS_MS) ?? [];
  const rows = all.filter(({ backup, job }) => backup && !job).map(({ vm, backup, every_ms, keep, newest_ms, failure }) => [
    linkTo('vm', vm), backup, duration(every_ms), keep, failure ? h('span', { class: 'remark bad' }, failure) : newest_ms && moment(newest_ms),
  ]);
  return rows.length > 0 && table('Schedules of single VMs', ['VM', 'Target', 'Every', 'Retention', 'Last run'], rows, '');
}

/**
 * The tab of a VM.
 * @param {Vm} vm
 * @param {Cluster} cluster
 */
export function vmBackups({ name }, cluster) {
  return watched(at`vms/${name}/backups`, listAge(watch(at`vms/${name}/schedules`, RESULTS_MS)), (/** @type {Backups} */ { targets, backups: all }) => [
    !targets.length && h('p', { class: 'notice' }, 'There is no place for backups yet: ', h('a', { href: '/backups' }, 'add a target'), '.'),
    targets.map((target) => target.problem && h('p', { class: 'notice' }, words(`${target.name}: ${target.problem}`))),
    list('Backups', all, unreadable(targets), cluster, targets.length > 0 && may(cluster.me, `/vms/${name}`) && button('Back up now', () => confirm({
      title: `Back up ${name}`,
      verb: 'Back up',
      note: `Only changes since the last backup are read. ${GOES_ON}`,
      fields: [{ name: 'target', label: 'Target', options: plainOptions(targets.map((target) => target.name)) }, { name: 'note', label: 'Note', optional: true }],
      call: (options) => ['backup create', { name }, options],
      done: `${name} is backed up`,
    }))),
    schedules(name, cluster.me, targets),
  ]);
}

/**
 * A table of backups, the newest first.
 * @param {string} title
 * @param {Backup[]} all
 * @param {string} gap why some may be missing
 * @param {Cluster} cluster
 * @param {Content} [tools]
 */
function list(title, all, gap, { me, vms }, tools) {
  const existing = new Set(vms.map(({ name }) => name));
  const rows = all.toSorted((a, b) => b.created_ms - a.created_ms).map((it) => {
    const { id: backup, target } = it;
    const name = it.vm_now ?? it.vm;
    const what = `backup ${backup} of ${name}`;
    const isOfImages = name.includes('/');
    const restoreImages = () => confirm({
      title: `Restore ${what}`, verb: 'Restore', note: `It makes new images. A name that is taken gets a number. ${GOES_ON}`,
      call: () => ['backup restore', { name }, { backup, target }], done: 'The images are restored',
    });
    return [
      moment(it.created_ms), it.vm_now ? linkTo('vm', name) : name + (isOfImages ? '' : ` (${it.uuid.slice(0, 8)}, gone)`),
      target, bytes(it.size), bytes(it.stored),
      it.problem ? badge(['damaged', 'bad']) : badge(it.verified_ms ? ['verified', 'good'] : ['not verified', 'off']),
      remark(it.problem ?? it.note) ?? (it.job_id ? `job ${it.job_id}` : (it.scheduled && 'scheduled') || null),
      may(me, `/vms/${name}`) && [
        may(me, '/vms') && button('Restore', isOfImages ? restoreImages : () => restore(it, existing, me), what),
        button('Verify', () => confirm({
          title: `Verify ${what}`, verb: 'Verify', note: `All of its data is read and compared with its checksums. ${GOES_ON}`,
          call: () => ['backup verify', { name }, { backup, target }], done: 'The backup is intact',
        }), what),
        button('Remove', () => confirm({
          title: `Remove ${what}`, verb: 'Remove', isDangerous: true, note: 'It cannot be restored afterwards. Other backups stay whole.',
          call: () => ['backup rm', { name, backup }, { target }], done: 'The backup is removed',
        }), what),
      ],
    ];
  });
  return table(title, ['Taken', 'VM', 'Target', '>Size', '>Stored', 'State', 'Note', ''], rows, gap || 'There is no backup.', tools);
}

/**
 * Restores a backup. Replacing a VM takes its name twice.
 * @param {Backup} backup
 * @param {Set<string>} existing names of VMs
 * @param {Me} me
 */
function restore({ vm, vm_now, id: backup, target }, existing, me) {
  const name = vm_now ?? vm;
  const hint = (/** @type {string} */ as) => {
    if (as === vm_now) return undefined;
    if (existing.has(as)) return 'Another VM has this name.';
    return vm_now ? `Beside ${vm_now}, it gets a new UUID and new MAC addresses, and no static addresses, port forwards or schedules.` : undefined;
  };
  confirm({
    title: `Restore backup ${backup} of ${name}`,
    verb: 'Restore',
    note: GOES_ON,
    fields: ({ as }) => [
      { name: 'as', label: 'Name', value: existing.has(name) ? `${name}-restored` : name, hint: hint(as) },
      as === vm_now && { ...retype(as), hint: `This replaces ${as}, which must be stopped. Its present disks are detached and kept.` },
      { name: 'pool', label: 'Pool', optional: true, options: [['', 'As in the backup'], ...plainOptions(ownPools(me))] },
      !vm_now && { name: 'unique', label: 'New UUID and addresses, as for a test', type: 'checkbox', value: false },
      { name: 'start', label: 'Start it afterwards', type: 'checkbox', value: false },
    ],
    override: SAME_ADDRESS,
    call: ({ as, pool, unique, start, force }) => ['backup restore', { name }, {
      backup, target, as: as !== vm_now && (as !== name || existing.has(name)) && as, replace: as === vm_now, pool, unique, start, force,
    }],
    done: 'The VM is restored',
  });
}

/** Adds a directory for backups. */
function addTarget() {
  confirm({
    title: 'Add a backup target',
    verb: 'Add',
    note: 'Each machine mounts an NFS export when it needs it. Mount any other storage at `/mnt/cairn/NAME` on every machine first. For another directory, use the command with `--path`. With key protection, a new directory is encrypted, and a new cluster needs the recovery key to restore from it.',
    fields: [{ name: 'name', label: 'Name' }, { name: 'nfs', label: 'NFS export', optional: true, placeholder: 'nas:/volume1/backups' },
      { name: 'plain', label: 'Do not encrypt the backups', type: 'checkbox' }],
    call: ({ name, nfs, plain }) => ['backup target add', { name }, { nfs, no_encryption: plain }],
    done: 'The target is added',
  });
}
