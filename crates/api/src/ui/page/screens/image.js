// @ts-check
/** One image and its snapshots. */
import { confirm } from '../action.js';
import { at, change } from '../api.js';
import { open, quote } from '../dialog.js';
import { h } from '../draw.js';
import { age, bytes, button, download, may, table } from '../parts.js';
import { create as createVm } from '../vm/create.js';
import { RARE_MS, watch } from '../watch.js';

/** @param {any} data @param {URLSearchParams} query */
export function image(data, query) {
  const full = query.get('name') ?? '';
  const [pool, name] = full.split('/');
  const { me, status, [`images/${full}/snapshots`]: snapshots } = data;
  const isMine = may(me, `/pools/${pool}`);
  const isClone = watch('images', RARE_MS)?.some((/** @type {StoredImage} */ it) => it.pool === pool && it.name === name && it.parent);
  return [
    h('div', { class: 'heading' }, h('h1', null, full), isMine && button('Create a snapshot', () => create(pool, name, status.time)),
      isMine && [button('Rename', () => rename(pool, full)), isClone && button('Flatten', () => flatten(full))], isMine && download(at`images/${pool}/${name}`)),
    isMine && h('p', { class: 'dim' }, 'Download a snapshot while a VM uses the image: the file shows one moment then.'),
    table('Snapshots', ['Name', '>Age', '>Size', '>Clones', ''],
      snapshots.map((/** @type {any} */ snapshot) => [snapshot.snapshot, age(snapshot.created_ms, status.time), bytes(snapshot.size), snapshot.clones,
        isMine ? [may(me, '/vms') && button('Create a VM', () => createVm(me, `${full}@${snapshot.snapshot}`), `from ${snapshot.snapshot}`),
          button('Roll back', () => rollBack(pool, name, snapshot, status.time), `to ${snapshot.snapshot}`),
          button('Remove', () => remove(pool, name, snapshot.snapshot), snapshot.snapshot),
          download(at`images/${pool}/${name}/snapshots/${snapshot.snapshot}`, snapshot.snapshot)] : '']),
      'There are none.'),
  ];
}

/** @param {string} pool @param {string} name @param {number} time_ms */
function create(pool, name, time_ms) {
  open({
    title: `Create a snapshot of ${pool}/${name}`,
    verb: 'Create',
    fields: [{ name: 'snapshot', label: 'Name', value: new Date(time_ms).toISOString().slice(0, 16).replace(':', '') }],
    text: () => h('p', null, 'It keeps the content of this moment. It takes space for what is changed afterwards.'),
    command: ({ snapshot }) => `cairn image snap create ${quote(`${pool}/${name}@${snapshot || 'NAME'}`)}`,
    act: ({ snapshot }) => change('POST', at`images/${pool}/${name}/snapshots`, { name: snapshot }),
    done: ({ snapshot }) => `Snapshot ${snapshot} is created`,
  });
}

/** @param {string} pool @param {string} name @param {any} snapshot @param {number} now_ms */
function rollBack(pool, name, { snapshot, created_ms }, now_ms) {
  open({
    title: `Roll ${pool}/${name} back to ${snapshot}`,
    verb: 'Roll back',
    isDangerous: true,
    text: () => h('p', null, `All that was written in the last ${age(created_ms, now_ms)} is lost. The image must not be in use: shut its VM down first.`),
    fields: [{ name: 'confirm', label: `Type ${name}`, only: name }],
    command: () => `cairn image snap rollback ${quote(`${pool}/${name}@${snapshot}`)}`,
    act: () => change('POST', at`images/${pool}/${name}/snapshots/${snapshot}/rollback`),
    done: () => `${pool}/${name} is as it was at ${snapshot}`,
  });
}

/** @param {string} pool @param {string} name @param {string} snapshot */
function remove(pool, name, snapshot) {
  open({
    title: `Remove snapshot ${snapshot} of ${pool}/${name}`,
    verb: 'Remove',
    isDangerous: true,
    text: () => h('p', null, 'The image can no longer be rolled back to it.'),
    command: () => `cairn image snap rm ${quote(`${pool}/${name}@${snapshot}`)}`,
    act: () => change('DELETE', at`images/${pool}/${name}/snapshots/${snapshot}`),
    done: () => `Snapshot ${snapshot} is removed`,
  });
}

/** @param {string} pool @param {string} name with its pool */
function rename(pool, name) {
  confirm({
    title: `Rename ${name}`,
    verb: 'Rename',
    note: 'Its VMs, clones and schedule keep it. A VM that writes it must be stopped.',
    fields: [{ name: 'to', label: 'New name' }],
    call: ({ to }) => ['image rename', { name, to: `${pool}/${to}` }],
    leadsTo: ({ to }) => `/image?name=${encodeURIComponent(`${pool}/${to}`)}`,
    done: 'The image is renamed',
  });
}

/** @param {string} name with its pool */
function flatten(name) {
  confirm({
    title: `Flatten ${name}`,
    verb: 'Flatten',
    note: 'The data that it shares with its template or snapshot is copied. Its VM may keep running.',
    call: () => ['image flatten', { name }],
    done: 'The image is flattened',
  });
}
