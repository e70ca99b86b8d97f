/** @file The snapshots of a whole VM. */
import { confirm, retype } from '../action.js';
import { at } from '../api.js';
import { moment, remark } from '../layout.js';
import { age, button, may, state, table } from '../parts.js';
import { RARE_MS, watched } from '../watch.js';
import { clone } from './create.js';
import { isOff } from './power.js';
import { schedules } from './schedules.js';

/**
 * The tab.
 * @param {Vm} vm
 * @param {Cluster} cluster
 */
export function snapshots(vm, { me, status }) {
  const { name } = vm;
  const isMine = may(me, `/vms/${name}`);
  const row = (/** @type {Snapshot} */ { name: snapshot, created_ms, kind, frozen, complete, note, lost, detached }) => [
    snapshot, moment(created_ms), kind, complete ? ['not frozen', 'frozen'][Number(frozen)] : state('incomplete', false),
    lost.length ? state(`unusable: its part of ${lost[0]} is gone`, false) : remark(note),
    isMine && [
      complete && !lost.length && button('Roll back', () => confirm({
        title: `Roll ${name} back to ${snapshot}`,
        verb: 'Roll back',
        isDangerous: true,
        note: `All changes of its disks and hardware in the last ${age(created_ms, status.time)} are lost.${isOff(vm) ? '' : ' Shut the VM down first.'}`,
        fields: [
          retype(name),
          ...detached.length ? [{ name: 'force', label: `Also overwrite what it no longer has: ${detached.join(', ')}`, type: 'checkbox', value: false }] : [],
          { name: 'start', label: 'Start it afterwards', type: 'checkbox', value: false },
        ],
        call: ({ start, force }) => ['vm snap rollback', { name, snapshot }, { start, force }],
        done: `${name} is rolled back`,
      }), `to ${snapshot}`),
      complete && !lost.length && may(me, '/vms') && button('Clone', () => clone(vm, snapshot), `from ${snapshot}`),
      button('Remove', () => confirm({
        title: `Remove snapshot ${snapshot} of ${name}`, verb: 'Remove', isDangerous: true, note: 'The VM can no longer be rolled back to it.',
        call: () => ['vm snap rm', { name, snapshot }], done: 'The snapshot is removed',
      }), `snapshot ${snapshot}`),
    ],
  ];
  return [
    watched(at`vms/${name}/snapshots`, RARE_MS, (/** @type {Snapshot[]} */ all) => table('Snapshots', ['Name', 'Taken', 'Kind', 'File systems', 'Note', ''],
      all.toSorted((a, b) => b.created_ms - a.created_ms).map(row), 'It has no snapshot.', isMine && button('Take a snapshot', () => take(name, all)))),
    schedules(name, me),
  ];
}

/**
 * Takes one.
 * @param {string} name
 * @param {Snapshot[]} all those that it has
 */
function take(name, all) {
  const time = new Date().toISOString().slice(0, 19).replaceAll(':', '');
  const namesakes = all.filter((it) => it.name.startsWith(time)).length;
  confirm({
    title: `Take a snapshot of ${name}`,
    verb: 'Take',
    note: 'It has all disks at one moment, the firmware state and the hardware, but not the memory.',
    fields: [
      { name: 'snapshot', label: 'Name', value: namesakes ? `${time}-${namesakes + 1}` : time },
      { name: 'note', label: 'Note', optional: true },
    ],
    call: ({ snapshot, note }) => ['vm snap create', { name, snapshot }, { note }],
    done: 'The snapshot is taken',
  });
}
