// @ts-check
/** Pools and the images in them. */
import { commandLine, retype, send } from '../action.js';
import { at, change, upload } from '../api.js';
import { open, quote } from '../dialog.js';
import { h } from '../draw.js';
import { count, gauge, linkTo } from '../layout.js';
import { busiestImages, editLimits } from '../load.js';
import { bytes, button, may, state, table } from '../parts.js';
import { imageKind } from '../vm/fields.js';
import { CALM_MS, LIVE_MS, SLOW_MS, forget, watch, watched } from '../watch.js';
import { imagesOf, resize, sizeField, sizeOf } from './image.js';
import { downloadImage, editCoding, editPool } from './pool.js';

/** Copies of a new pool, if there are OSDs for them. */
const COPIES = 3;
const BUSIEST_MAX = 9;

/** A pool's code, with the progress of a change. @param {string | null} code @param {any} coding */
const codeOf = (code, coding) => h('span', { title: coding?.summary }, code ?? 'off',
  typeof coding?.progress === 'number' && [' ', gauge('Converted', coding.progress)]);

/** @param {any} data */
export function storage({ me, status, pools, df: slow }) {
  // A conversion is followed more closely.
  const df = (pools.some((/** @type {any} */ pool) => pool.coding || pool.stats?.space?.shard_bytes) && watch('df', CALM_MS / 2)) || slow;
  /** @type {Map<string, any>} */
  const space = new Map(df.pools.map((/** @type {any} */ pool) => [pool.name, pool]));
  const changes = (/** @type {string} */ pool) => may(me, `/pools/${pool}`);
  const own = pools.filter((/** @type {any} */ { name }) => changes(name));
  return [
    h('div', { class: 'heading' }, h('h1', null, 'Pools and images'), h('span', { class: 'tools' },
      may(me, '/pools') && button('Create a pool', () => createPool(status, df)),
      own.length > 0 && button('Create an image', () => createImage(own, space)),
      own.length > 0 && button('Upload a file', () => uploadFile(own)),
      own.length > 0 && may(me, '/settings') && button('Download from a URL', () => downloadImage(own)))),
    table('Pools', ['Name', '>Replicas', '>Min. replicas', 'Code', '>PGs', '>Objects', '>Provisioned', '>Stored', '>Raw used', '>Saved', '>Available', 'Application', ''],
      pools.map((/** @type {any} */ { name, size, min_size, coding, pg_num, stats, application }, /** @type {number} */ index) => [name, size, min_size,
        codeOf(coding, space.get(name)?.coding), pg_num, stats?.objects, bytes(stats?.space?.provisioned_bytes), bytes(stats?.stored_bytes),
        bytes(stats?.used_bytes), bytes(space.get(name)?.saved_bytes), bytes(space.get(name)?.writable_bytes), application,
        changes(name) ? [may(me, '/pools') && [button('Edit', () => editPool(pools[index]), name), button('Coding', () => editCoding(pools[index]), name)],
          button('Limits', () => editLimits(name), name), button('Remove', () => removePool(name), name)] : '']),
      'There are none.'),
    watched('images', SLOW_MS, (images) => table('Images', ['Name', 'Type', '>Size', '>Snapshots', 'Parent', 'Used by', ''],
      images.map((/** @type {any} */ image) => {
        if (image.failure) return [`${image.pool}/*`, null, null, null, state(image.failure, false), null, ''];
        const name = `${image.pool}/${image.name}`;
        if (image.unfinished) return [name, null, null, null, 'unfinished', null, changes(image.pool) ? button('Remove', () => removeImage(image), name) : ''];
        const vms = image.used_by.flatMap((/** @type {string} */ user) => user.match(/^VM (\S+)$/)?.[1] ?? []);
        return [h('a', { href: `/image?name=${encodeURIComponent(name)}` }, name), imageKind(image.name), bytes(image.size), image.snapshots,
          image.parent && `${image.parent.pool}/${image.parent.name}@${image.parent.snapshot}`,
          vms.length ? h('span', { class: 'names' }, vms.map((/** @type {string} */ vm) => linkTo('vm', vm))) : image.used_by.join(', ') || null,
          // The disks of a VM are changed on its page.
          changes(image.pool) && !vms.length ? [button('Resize', () => resize(image), name), button('Remove', () => removeImage(image), name)] : ''];
      }),
      'There are none.')),
    // Its rows come and go, which would move anything below it.
    busiestImages(BUSIEST_MAX),
  ];
}

/** @param {any} status @param {any} df */
function createPool({ osd }, { available_bytes }) {
  /** @type {(values: Values) => import('../action.js').Call} */
  const call = ({ name, size }) => ['pool create', { name }, { size: Number(size) !== COPIES && size }];
  open({
    title: 'Create a pool',
    verb: 'Create',
    fields: ({ name, size }) => [
      { name: 'name', label: 'Name' },
      // OSDs that are down return, and the pool would keep too few copies for good.
      { name: 'size', label: 'Replicas', type: 'number', min: 1, value: Math.max(1, Math.min(COPIES, osd.total ?? COPIES)) },
      Number(size) === 1 && osd.total > 1 && retype(name || 'NAME'),
    ],
    text: ({ size }) => size > 0 && [
      h('p', null, `It keeps ${size} ${Number(size) === 1 ? 'copy' : 'copies'} of everything, each on another machine. There is room for up to ${bytes(available_bytes / size)}.`),
      size < COPIES && h('p', { class: 'warning' }, size < 2 ? 'The failure of one disk loses data.' : 'Its I/O waits while one of the two is down.'),
    ],
    command: (values) => commandLine(call(values)),
    act: (values) => send(call(values)),
    done: ({ name }) => `Pool ${name} is created`,
  });
}

/** What is lost with a pool, and who uses it. @param {StoredImage[]} images */
function contents(images) {
  const failure = images.find((image) => image.failure)?.failure;
  if (failure) return h('p', { class: 'bad' }, `Its images cannot be listed: ${failure}`);
  const users = [...new Set(images.flatMap((image) => image.used_by ?? []))];
  return h('p', null, `It has ${count(images.length, 'image')}`, users.length > 0 && `, used by ${users.join(', ')}`, '.');
}

/** @param {string} name */
function removePool(name) {
  /** @type {(values: Values) => import('../action.js').Call} */
  const call = ({ confirm, force }) => ['pool rm', { name }, { confirm: confirm || 'NAME', force }];
  forget(imagesOf(name));
  open({
    title: `Remove pool ${name}`,
    verb: 'Remove',
    isDangerous: true,
    text: () => [h('p', null, 'All its data is lost. Nothing brings it back.'), watched(imagesOf(name), LIVE_MS, contents)],
    fields: [retype(name)],
    override: { name: 'force', label: 'Remove it all the same' },
    command: (values) => commandLine(call(values)),
    act: (values) => send(call(values)),
    done: () => `Pool ${name} is removed`,
  });
}

/** @param {any[]} pools @param {Map<string, any>} space */
function createImage(pools, space) {
  /** @type {(values: Values) => import('../action.js').Call} */
  const call = ({ pool, name, size }) => ['image create', { name: `${pool}/${name || 'NAME'}` }, { size: sizeOf(size) }];
  open({
    title: 'Create an image',
    verb: 'Create',
    fields: [
      { name: 'name', label: 'Name' },
      sizeField(20),
      { name: 'pool', label: 'Pool', value: pools[0].name, options: pools.map(({ name }) => [name, name]) },
    ],
    text: ({ pool }) => h('p', null, `An empty disk. It takes space as it is written to; ${pool} has room for about ${bytes(space.get(pool)?.writable_bytes)}.`),
    command: (values) => commandLine(call(values)),
    act: (values) => send(call(values)),
    done: ({ pool, name }) => `Image ${pool}/${name} is created`,
  });
}

/** @param {any[]} pools */
function uploadFile(pools) {
  const named = (/** @type {any} */ { name, file }) => name || file.name || 'NAME';
  open({
    title: 'Upload a file',
    verb: 'Upload',
    fields: ({ file }) => [
      { name: 'file', label: 'File', type: 'file' },
      { name: 'name', label: 'Name', optional: true, hint: 'that of the file, if you give none' },
      { name: 'pool', label: 'Pool', value: pools[0].name, options: pools.map(({ name }) => [name, name]) },
      { name: 'raw', label: 'Keep the bytes as they are', type: 'checkbox', value: /\.(tar(\.\w+)?|tgz)$/i.test(file?.name), hint: 'A container template needs this.' },
    ],
    text: () => h('p', null, 'An ISO file or a disk (raw, qcow2, VMDK, OVA and others, also compressed) becomes an image. Keep this page open meanwhile.'),
    command: ({ file, pool, ...values }) => `cairn image import ${quote(file.name ?? 'FILE')} ${quote(`${pool}/${named({ file, ...values })}`)}${values.raw ? ' --raw' : ''}`,
    act: ({ file, pool, ...values }, progress) => upload(pool, named({ file, ...values }), file, values.raw, progress),
    done: ({ pool, ...values }) => `Image ${pool}/${named(values)} is complete`,
  });
}

/** @param {any} image */
function removeImage({ pool, name }) {
  open({
    title: `Remove ${pool}/${name}`,
    verb: 'Remove',
    isDangerous: true,
    text: () => h('p', null, 'Its data is lost, unless its pool keeps removed images in the trash for a while.'),
    fields: [{ name: 'confirm', label: `Type ${name}`, only: name }],
    command: () => `cairn image rm ${quote(`${pool}/${name}`)}`,
    act: () => change('DELETE', at`images/${pool}/${name}`),
    done: () => `Image ${pool}/${name} is removed`,
  });
}
