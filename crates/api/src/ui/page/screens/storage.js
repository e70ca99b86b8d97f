// @ts-check
/** Pools and the images in them. */
import { at, change, upload } from '../api.js';
import { open, quote } from '../dialog.js';
import { h } from '../draw.js';
import { linkTo } from '../layout.js';
import { bytes, button, may, state, table } from '../parts.js';
import { imageKind } from '../vm/fields.js';
import { downloadImage, editPool } from './pool.js';

const GIB = 2 ** 30;
/** Copies of a new pool, if there are OSDs for them. */
const COPIES = 3;

/** @param {any} data */
export function storage({ me, status, pools, images, df }) {
  const writable = new Map(df.pools.map((/** @type {any} */ pool) => [pool.name, pool.writable_bytes]));
  const changes = (/** @type {string} */ pool) => may(me, `/pools/${pool}`);
  const own = pools.filter((/** @type {any} */ { name }) => changes(name));
  return [
    h('div', { class: 'heading' }, h('h1', null, 'Pools and images'), h('span', { class: 'tools' },
      may(me, '/pools') && button('Create a pool', () => createPool(status)),
      own.length > 0 && button('Create an image', () => createImage(own, status)),
      own.length > 0 && button('Upload a file', () => uploadFile(own)),
      own.length > 0 && may(me, '/settings') && button('Download from a URL', () => downloadImage(own)))),
    table('Pools', ['Name', '>Replicas', '>Min. replicas', '>PGs', '>Objects', '>Stored', '>Raw used', '>Available', 'Application', ''],
      pools.map((/** @type {any} */ { name, size, min_size, pg_num, stats, application }, /** @type {number} */ index) => [name, size, min_size, pg_num, stats?.objects,
        bytes(stats?.stored_bytes), bytes(stats?.used_bytes), bytes(writable.get(name)), application,
        changes(name) ? [may(me, '/pools') && button('Edit', () => editPool(pools[index]), name), button('Remove', () => removePool(name, images), name)] : '']),
      'There are none.'),
    table('Images', ['Name', 'Type', '>Size', '>Snapshots', 'Parent', 'Used by', ''],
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
      'There are none.'),
  ];
}

/** @param {any} status */
function createPool({ usage, osd }) {
  const size = Math.max(1, Math.min(COPIES, osd.up));
  open({
    title: 'Create a pool',
    verb: 'Create',
    fields: [{ name: 'name', label: 'Name' }],
    text: () => [
      h('p', null, `It keeps ${size} ${size === 1 ? 'copy' : 'copies'} of everything, each on another machine. There is room for about ${bytes(usage.avail_bytes / size)}.`),
      size < COPIES && h('p', { class: 'warning' }, `Fewer than ${COPIES} OSDs are up.`),
    ],
    command: ({ name }) => `cairn pool create ${quote(name || 'NAME')}${size < COPIES ? ` --size ${size}` : ''}`,
    act: ({ name }) => change('POST', 'pools', size < COPIES ? { name, size } : { name }),
    done: ({ name }) => `Pool ${name} is created`,
  });
}

/** @param {string} name @param {any[]} images */
function removePool(name, images) {
  const inside = images.filter(({ pool, failure }) => pool === name && !failure).length;
  open({
    title: `Remove pool ${name}`,
    verb: 'Remove',
    isDangerous: true,
    text: () => h('p', null, `All its data is lost${inside ? `, with ${inside} ${inside === 1 ? 'image' : 'images'}` : ''}. Nothing brings it back.`),
    fields: [{ name: 'confirm', label: `Type ${name}`, only: name }],
    command: ({ confirm }) => `cairn pool rm ${quote(name)} --confirm ${quote(confirm || 'NAME')}`,
    act: ({ confirm }) => change('DELETE', `${at`pools/${name}`}?${new URLSearchParams({ confirm })}`),
    done: () => `Pool ${name} is removed`,
  });
}

/** @param {any[]} pools @param {any} status */
function createImage(pools, { usage }) {
  const copies = (/** @type {string} */ name) => pools.find((pool) => pool.name === name)?.size ?? 1;
  open({
    title: 'Create an image',
    verb: 'Create',
    fields: [
      { name: 'name', label: 'Name' },
      { name: 'size', label: 'Size in GiB', type: 'number', min: 1, value: 20 },
      { name: 'pool', label: 'Pool', value: pools[0].name, options: pools.map(({ name }) => [name, name]) },
    ],
    text: ({ pool }) => h('p', null, `An empty disk. It takes space as it is written to; ${pool} has room for about ${bytes(usage.avail_bytes / copies(pool))}.`),
    command: ({ pool, name, size }) => `cairn image create ${quote(`${pool}/${name || 'NAME'}`)} --size ${size}GiB`,
    act: ({ pool, name, size }) => change('POST', at`pools/${pool}/images`, { name, size: size * GIB }),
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
function resize({ pool, name, size }) {
  const isLess = (/** @type {any} */ values) => values.size * GIB < size;
  open({
    title: `Resize ${pool}/${name}`,
    verb: 'Resize',
    fields: [{ name: 'size', label: 'Size in GiB', type: 'number', min: 1, value: Math.ceil(size / GIB) }],
    text: (values) => h('p', { class: isLess(values) ? 'bad' : null }, isLess(values)
      ? 'What is behind the new end is lost. Shrink the file system in it first.'
      : `It has ${bytes(size)} now. The file system in it has to be enlarged afterwards.`),
    command: (values) => `cairn image resize ${quote(`${pool}/${name}`)} --size ${values.size}GiB${isLess(values) ? ' --allow-shrink' : ''}`,
    act: (values) => change('PATCH', at`images/${pool}/${name}`, { size: values.size * GIB, allow_shrink: isLess(values) }),
    done: (values) => `Image ${pool}/${name} has ${values.size} GiB`,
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
