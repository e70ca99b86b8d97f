/** @file The dialogs that create a VM. */
import { confirm } from '../action.js';
import { h } from '../draw.js';
import { may } from '../parts.js';
import { SAME_ADDRESS, SYSTEMS, freeImages, initFields, initOptions, isIso, linkFields, loginFields, netOption, poolField, size, sizeField } from './fields.js';
import { tellFailure } from './outcome.js';

/**
 * How an image is used, by the option that says so.
 * @type {[string, string][]}
 */
const USES = [['iso', 'Installer CD'], ['from', 'Cloud image or disk'], ['template', 'Container template']];
/**
 * Only a template or a snapshot can have the first.
 * @type {[string, string][]}
 */
const MODES = [['', 'Linked clone'], ['full', 'Full clone']];

/**
 * The button, for those who may use it.
 * @param {Cluster & { pools: { name: string }[] }} cluster
 */
export function createButton({ me, nodes, pools }) {
  if (!may(me, '/vms') || nodes.every(({ state }) => state === null) || !pools.some(({ name }) => may(me, `/pools/${name}`))) return null;
  return h('button', { type: 'button', class: 'main', onclick: () => create(me) }, 'Create a VM');
}

/**
 * The likely use of an image.
 * @param {string} name
 */
function guessUse(name) {
  if (isIso(name)) return 'iso';
  return /\.(tar(\.\w+)?|tgz)$/i.test(name) ? 'template' : 'from';
}

/**
 * Creates a VM.
 * @param {Me} me
 * @param {string} [snapshot] of an image, from which its disk is cloned
 */
export function create(me, snapshot) {
  confirm({
    title: snapshot ? `Create a VM from ${snapshot}` : 'Create a VM',
    verb: 'Create',
    isWide: true,
    fields: (values) => {
      const { source, use = snapshot && 'from', os } = values;
      const [link, detail] = linkFields(me, values);
      const [key, ...addresses] = initFields();
      const diskGib = os === 'windows' ? 64 : 20;
      const images = snapshot ? [] : freeImages(me);
      return [
        { name: 'name', label: 'Name' },
        { ...sizeField('disk', 'Disk', snapshot ? undefined : diskGib), optional: use === 'from', placeholder: 'as the image' },
        !snapshot && { name: 'source', label: 'ISO or image', optional: true, options: [['', 'None: an empty disk'], ...images],
          hint: source ? undefined : 'Upload one under Pools and images.' },
        source && { name: 'use', label: 'Use as', options: USES, value: guessUse(source),
          hint: use === 'template' ? 'It runs as a light VM with its own kernel.' : undefined },
        { ...sizeField('memory', 'Memory', os === 'windows' ? 4 : 2), group: 'System' },
        { name: 'cpus', label: 'CPUs', type: 'number', min: 1, value: 2 },
        poolField(me),
        use !== 'template' && { name: 'os', label: 'Guest OS', options: SYSTEMS },
        os === 'windows'
          ? { name: 'drivers', label: 'Driver CD', optional: true, options: [['', 'None: use SATA'], ...images] }
          : use !== 'template' && { name: 'uefi', label: 'Firmware', optional: true, options: [['', 'BIOS'], ['uefi', 'UEFI']] },
        { ...link, group: 'Connection' },
        detail,
        ...(use && use !== 'iso' ? [{ ...key, group: use === 'from' ? 'Cloud-init' : 'Access' }, ...addresses] : []),
        ...(use === 'from' ? loginFields() : []),
        { name: 'start', label: 'Start it now', type: 'checkbox', value: true },
      ];
    },
    call: (values) => {
      const { name, source = snapshot, use = 'from', disk, memory, cpus, pool, os, drivers, uefi, start, force } = values;
      return ['vm create', { name }, {
        [use]: source, disk: size(disk), memory: size(memory), cpus, pool: pool !== 'vms' && pool, os: os !== 'linux' && os, drivers,
        uefi: Boolean(uefi), net: netOption(values), ...initOptions(values), no_start: !start, force,
      }];
    },
    waits: false,
    override: SAME_ADDRESS,
    done: 'The VM is created',
    follow: ({ name, start }) => start && tellFailure('vm create', name, 'is created, but has not started'),
  });
}

/**
 * Creates a VM from another one.
 * @param {Vm} vm
 * @param {string} [snapshot]
 */
export function clone({ name, template, container }, snapshot) {
  const [key, ...addresses] = initFields();
  confirm({
    title: `Clone ${name}${snapshot ? ` at ${snapshot}` : ''}`,
    verb: 'Clone',
    isWide: true,
    note: 'The clone gets MAC addresses and an identity of its own.',
    fields: [
      { name: 'clone', label: 'Name' },
      { name: 'full', label: 'Mode', optional: true, options: MODES.slice(template || snapshot ? 0 : 1) },
      { ...key, group: 'Cloud-init', placeholder: 'as the original' },
      ...addresses,
      ...(container ? [] : loginFields()),
      { name: 'start', label: 'Start it now', type: 'checkbox', value: false },
    ],
    call: (values) => ['vm clone', { name, new: values.clone }, {
      snapshot, full: Boolean(values.full), ...initOptions(values), start: values.start, force: values.force,
    }],
    waits: false,
    override: SAME_ADDRESS,
    done: 'The clone is created',
    follow: (values) => values.start && tellFailure('vm clone', values.clone, 'is created, but has not started'),
  });
}
