// @ts-check
/** One image and its snapshots. */
import { confirm } from '../action.js';
import { at, change } from '../api.js';
import { metrics } from '../chart.js';
import { open, quote } from '../dialog.js';
import { h } from '../draw.js';
import { facts } from '../layout.js';
import { editLimits, limitsInWords, limitsPath } from '../load.js';
import { age, bytes, button, download, exactSize, may, table } from '../parts.js';
import { create as createVm } from '../vm/create.js';
import { SLOW_MS, watch, watched } from '../watch.js';

/** The path of the images of one pool. @param {string} pool */
export const imagesOf = (pool) => at`images?pool=${pool}`;

/** The field for the size of an image. @param {string | number} value */
export const sizeField = (value) => ({ name: 'size', label: 'Size in GiB', value, hint: 'or with another unit, such as 512MiB' });

/** What was typed into that field, with its unit. @param {string | number} typed */
export const sizeOf = (typed) => `${typed}`.trim().replace(/\d$/, '$&GiB');

/** @param {any} data @param {URLSearchParams} query */
export function image({ me, status }, query) {
  const full = query.get('name') ?? '';
  const [pool, name = ''] = full.split('/');
  const path = at`images/${pool}/${name}/snapshots`;
  const isMine = may(me, `/pools/${pool}`) && watch(path, SLOW_MS) !== undefined;
  /** @type {StoredImage | undefined} */
  const stored = watch(imagesOf(pool), SLOW_MS)?.find((/** @type {StoredImage} */ it) => it.pool === pool && it.name === name && it.used_by);
  // The disks of a VM are changed on its page.
  const isResizable = stored && !stored.used_by.some((user) => user.startsWith('VM '));
  const limits = stored && watch(limitsPath(pool, name), SLOW_MS);
  return [
    h('div', { class: 'heading' }, h('h1', null, full), isMine && [button('Create a snapshot', () => create(pool, name, status.time)),
      isResizable && button('Resize', () => resize(stored)), button('Rename', () => rename(pool, full)), button('Limits', () => editLimits(pool, name)),
      stored?.parent && button('Flatten', () => flatten(full)), download(at`images/${pool}/${name}`)]),
    stored && h('section', { key: 'facts', class: 'card' },
      facts({ Size: bytes(stored.size), 'Used by': stored.used_by.join(', ') || 'nothing', Limits: limits && limitsInWords(limits) })),
    watched(path, SLOW_MS, (snapshots) => table('Snapshots', ['Name', '>Age', '>Size', '>Clones', ''],
      snapshots.map((/** @type {any} */ snapshot) => [snapshot.snapshot, age(snapshot.created_ms, status.time), bytes(snapshot.size), snapshot.clones,
        isMine ? [may(me, '/vms') && button('Create a VM', () => createVm(me, `${full}@${snapshot.snapshot}`), `from ${snapshot.snapshot}`),
          button('Roll back', () => rollBack(pool, name, snapshot, status.time, stored?.size), `to ${snapshot.snapshot}`),
          button('Remove', () => remove(pool, name, snapshot.snapshot), snapshot.snapshot),
          download(at`images/${pool}/${name}/snapshots/${snapshot.snapshot}`, snapshot.snapshot)] : '']),
      'There are none.')),
    stored && metrics(`image ${full}`),
  ];
}

/** The cluster says whether a size is smaller, since the one here may be old. @param {StoredImage} image */
export function resize({ pool, name, size }) {
  confirm({
    title: `Resize ${pool}/${name}`,
    verb: 'Resize',
    note: `It has ${bytes(size)} now. Enlarge the file system in it afterwards, or shrink that first.`,
    fields: [sizeField(exactSize(size).replace('GiB', ''))],
    override: { name: 'allow_shrink', label: 'Lose what is behind the new end', typed: name },
    call: (values) => ['image resize', { name: `${pool}/${name}` }, { size: sizeOf(values.size), allow_shrink: values.allow_shrink }],
    done: `Image ${pool}/${name} is resized`,
  });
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

/** @param {string} pool @param {string} name @param {any} snapshot @param {number} now_ms @param {number} [size_now] */
function rollBack(pool, name, { snapshot, created_ms, size }, now_ms, size_now) {
  open({
    title: `Roll ${pool}/${name} back to ${snapshot}`,
    verb: 'Roll back',
    isDangerous: true,
    text: () => h('p', null, `All that was written in the last ${age(created_ms, now_ms)} is lost. `,
      size !== size_now && `The image gets the size that it had then, ${bytes(size)}. `, 'It must not be in use: shut its VM down first.'),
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
