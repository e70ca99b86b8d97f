/** @file The disks and CDs of a VM. */
import { confirm, edited, plainOptions } from '../action.js';
import { h } from '../draw.js';
import { bytes, button, may, table } from '../parts.js';
import { GIB, MIB, freeImages, isIso, ownPools, poolField, size, sizeField } from './fields.js';
import { tellFailure } from './outcome.js';

/** @type {Record<string, string>} */
const BUSES = { virtio: 'VirtIO', sata: 'SATA', scsi: 'VirtIO SCSI' };
/** @type {Record<string, string>} */
const KINDS = { disk: 'Hard disk', cdrom: 'CD', 'read-only': 'Read-only disk' };

/**
 * The table, in boot order.
 * @param {string} name of the VM
 * @param {Hardware} hardware
 * @param {Me} me
 */
export function disks(name, { disks: all }, me) {
  const isMine = may(me, `/vms/${name}`);
  const hasPools = me.changes.some((path) => path.startsWith('/pools'));
  return table('Disks and CDs', ['Device', 'Type', 'Image', '>Size', 'Bus', 'Limits', ''], all.map((disk) => [
    disk.id, KINDS[disk.kind], [disk.image, disk.moves_to && h('div', { class: 'busy' }, `moving to ${disk.moves_to}`)], bytes(disk.size), BUSES[disk.bus] ?? disk.bus,
    [disk.iops && `${disk.iops} IOPS`, disk.bandwidth && `${bytes(disk.bandwidth)}/s`].filter(Boolean).join(', ') || null,
    isMine && buttons(name, disk, me),
  ]), 'It has no disk.', isMine && [
    hasPools && button('Add a disk', () => add(name, all, me)),
    hasPools && button('Insert a CD', () => insert(name, all, me)),
    all.length > 1 && button('Boot order', () => bootOrder(name, all)),
    hasPools && button('Move to a pool', () => moveAll(name, all, me)),
  ]);
}

/**
 * What can be done with one device.
 * @param {string} name
 * @param {Disk} disk
 * @param {Me} me
 */
function buttons(name, disk, me) {
  const { id, image, kind } = disk;
  const hasPool = may(me, `/pools/${image.split('/')[0]}`);
  const which = { name, disk: id };
  /** @type {(verb: string, action: Omit<Parameters<typeof confirm>[0], 'title' | 'verb'> & { verb?: string }) => View} */
  const offer = (verb, action) => button(verb, () => confirm({ title: `${verb} ${image}`, verb, ...action }), image);
  if (kind === 'cdrom') return offer('Eject', { note: 'The image stays in its pool.', call: () => ['vm cd eject', which], done: 'The CD is ejected' });
  if (disk.moves_to) return offer('Stop moving', { call: () => ['vm disk move', which, { cancel: true }], done: 'The disk stays in its pool' });
  /** @type {Field[]} */
  const settings = [
    { name: 'iops', label: 'IOPS limit', type: 'number', min: 0, value: disk.iops ?? 0 },
    { name: 'bandwidth', label: 'Bandwidth limit in MiB/s', type: 'number', min: 0, step: 'any', value: (disk.bandwidth ?? 0) / MIB },
    { name: 'bus', label: 'Bus', options: Object.entries(BUSES), value: disk.bus },
  ];
  return [
    kind === 'disk' && [
      hasPool && offer('Resize', {
        note: `It has ${bytes(disk.size)}, and can only grow. Enlarge the file system in the guest afterwards.`,
        fields: [sizeField('size', 'New size', Math.ceil(Number(disk.size) / GIB))],
        call: (values) => ['vm disk resize', which, { size: size(values.size) }],
        done: 'The disk is resized',
      }),
      offer('Edit', {
        verb: 'Save',
        note: '0 means no limit.',
        fields: settings,
        call: (values) => {
          const { bandwidth, ...others } = edited(settings, values);
          return ['vm disk set', which, { ...others, bandwidth: bandwidth && `${Math.round(bandwidth * 1024)}KiB` }];
        },
        done: 'Saved',
      }),
      hasPool && offer('Move', {
        note: 'Its data is copied to another pool. The VM may keep running. The old image stays, with its snapshots.',
        fields: () => [{ name: 'pool', label: 'Pool', options: plainOptions(ownPools(me).filter((pool) => !image.startsWith(`${pool}/`))) }],
        call: (options) => ['vm disk move', which, options],
        waits: false,
        done: 'The disk is being moved',
        follow: () => tellFailure('vm disk move', name, `has not moved ${id}`),
      }),
    ],
    offer('Detach', {
      isDangerous: true, note: 'Unmount it in the guest first. The image stays in its pool.', call: () => ['vm disk detach', which], done: 'The disk is detached',
    }),
  ];
}

/**
 * Adds an empty disk or an image.
 * @param {string} name
 * @param {Disk[]} all
 * @param {Me} me
 */
function add(name, all, me) {
  const first = all.find(({ kind }) => kind === 'disk');
  confirm({
    title: `Add a disk to ${name}`,
    verb: 'Add',
    fields: ({ image }) => [
      { name: 'image', label: 'Image', optional: true, options: [['', 'A new, empty one'], ...freeImages(me).filter(([it]) => !isIso(it))] },
      !image && sizeField('size', 'Size', 20),
      !image && poolField(me, first?.image.split('/')[0]),
      { name: 'bus', label: 'Bus', options: Object.entries(BUSES), value: first?.bus },
    ],
    call: (values) => ['vm disk add', { name }, { ...values, size: size(values.size) }],
    done: 'The disk is added',
  });
}

/**
 * Moves all images of a VM.
 * @param {string} name
 * @param {Disk[]} all
 * @param {Me} me
 */
function moveAll(name, all, me) {
  confirm({
    title: `Move all images of ${name}`,
    verb: 'Move',
    note: 'Disks move while the VM runs. For UEFI variables, the TPM, CDs and kernels, shut it down first. The old images stay, with their snapshots.',
    fields: () => [poolField(me, ownPools(me).find((pool) => !all.some(({ image }) => image.startsWith(`${pool}/`))))],
    call: ({ pool }) => ['vm disk move', { name }, { all: true, pool }],
    done: 'The images are in that pool',
  });
}

/**
 * Inserts a CD.
 * @param {string} name
 * @param {Disk[]} all
 * @param {Me} me
 */
function insert(name, all, me) {
  confirm({
    title: `Insert a CD into ${name}`,
    verb: 'Insert',
    fields: () => [
      { name: 'image', label: 'Image', hint: 'Upload an ISO file under Pools and images.',
        options: freeImages(me).sort(([a], [b]) => Number(isIso(b)) - Number(isIso(a))) },
      all.some(({ kind }) => kind === 'cdrom') && { name: 'add', label: 'Keep the present CD, and use another drive', type: 'checkbox', value: false },
    ],
    call: ({ image, ...options }) => ['vm cd insert', { name, image }, options],
    done: 'The CD is inserted',
  });
}

/**
 * Chooses the devices that the firmware tries first.
 * @param {string} name
 * @param {Disk[]} all
 */
function bootOrder(name, all) {
  const options = Object.entries(Object.fromEntries(all.map(({ id, image }) => [id, `${id}: ${image}`])));
  confirm({
    title: `Boot order of ${name}`,
    verb: 'Save',
    fields: ({ first }) => [{ name: 'first', label: 'First', options }, { name: 'second', label: 'Second', options: options.filter(([id]) => id !== first) }],
    call: ({ first, second }) => ['vm set', { name }, { boot: `${first},${second}` }],
    done: 'Saved',
  });
}
