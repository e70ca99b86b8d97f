/** @file Dialogs that change a pool, and fill it from a URL. */
import { commandLine, confirm, edited, plainOptions, send } from '../action.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { exactSize, words } from '../parts.js';

/**
 * Changes the settings of a pool, all by one request.
 * @param {{ name: string, size: number, min_size: number, pg_num: number, quota_bytes: number, autoscale: boolean, application: string }} pool
 */
export function editPool({ name, size, min_size, pg_num, quota_bytes, autoscale, application }) {
  /** @type {(values: Values) => Field[]} */
  const fields = (values) => [
    { name: 'size', label: 'Replicas', type: 'number', min: 1, value: size },
    { name: 'min_size', label: 'Minimum replicas for I/O', type: 'number', min: 1,
      ...(Number(values.size ?? size) === size ? { value: min_size } : { optional: true, placeholder: 'follows the replicas' }) },
    { name: 'autoscale', label: 'Add placement groups automatically', type: 'checkbox', value: autoscale },
    { name: 'pg_num', label: 'Placement groups', type: 'number', min: pg_num, value: pg_num, hint: 'Their number can only rise.' },
    { name: 'quota_bytes', label: 'Quota', value: exactSize(quota_bytes), hint: 'Such as 500GiB, or 0 for none.' },
    { name: 'application', label: 'Application', optional: !application, value: application },
    { name: 'name', label: 'Name', value: name },
  ];
  /** @type {(values: Values) => import('../action.js').Call | undefined} */
  const call = (values) => {
    const [key, value, ...more] = Object.entries(edited(fields(values), values)).flat();
    return key && ['pool set', { name, key, value, more }, { yes: values.yes }];
  };
  open({
    title: `Edit pool ${name}`,
    verb: 'Save',
    fields,
    override: { name: 'yes', label: 'Accept the risk', typed: name },
    text: (values) => Math.min(values.size || size, values.min_size || 2) < 2 && h('p', { class: 'bad' }, 'With one replica, the failure of one disk loses data.'),
    command: (values) => commandLine(call(values) ?? ['pool show', { name }]),
    act: async (values) => {
      const changes = call(values);
      return changes && send(changes);
    },
    done: (_, answer) => (answer ? 'Saved' : 'Nothing was changed'),
  });
}

/** Codes to choose from, besides `auto` and the one that a pool has. */
const CODES = ['2+1', '2+2', '3+2', '3+3', '4+2', '6+3', '8+3'];

/**
 * Turns erasure coding and compression on or off. The forecast comes first.
 * @param {{ name: string, coding: string | null, coding_eager: boolean, compress_after_s: number | null }} pool
 */
export function editCoding({ name, coding, coding_eager, compress_after_s }) {
  const code = coding ?? 'off';
  /** @type {Field[]} */
  const switches = [
    { name: 'coding_eager', label: 'Code the data at once', type: 'checkbox', value: coding_eager, hint: 'Otherwise that begins when a disk is 60 % full.' },
    { name: 'compression', label: 'Compress', type: 'checkbox', value: compress_after_s !== null, hint: 'Coded data that was not written for three days.' },
  ];
  /** @type {(values: Values, dry_run?: boolean) => import('../action.js').Call} */
  const setCode = (values, dry_run) => ['pool set', { name, key: 'coding', value: values.coding }, { dry_run }];
  /** @type {(values: Values) => import('../action.js').Call[]} */
  const calls = (values) => {
    const [key, value, ...more] = Object.entries(edited(switches, values)).flat();
    /** @type {import('../action.js').Call[]} */
    const others = key ? [['pool set', { name, key, value, more }]] : [];
    return values.coding === code ? others : [setCode(values), ...others];
  };
  open({
    title: `Erasure coding of pool ${name}`,
    verb: 'Show the forecast',
    fields: [{ name: 'coding', label: 'Code', value: code, options: plainOptions([...new Set(['off', 'auto', ...CODES, code])]), hint: 'Data shards + parity shards.' }, ...switches],
    command: (values) => commandLine(setCode(values, true)),
    act: async (values) => ({ values, forecast: (await send(setCode(values, true))).forecast }),
    shows: ({ values, forecast }) => ({
      title: `Forecast for pool ${name}`,
      verb: 'Apply',
      text: () => [
        forecast.notes.map((/** @type {string} */ note) => h('p', null, words(note))),
        forecast.warnings.map((/** @type {string} */ warning) => h('p', { class: 'warning' }, `Warning: ${warning}.`)),
      ],
      command: () => calls(values).map(commandLine).join(' && ') || commandLine(['pool show', { name }]),
      act: async () => {
        for (const call of calls(values)) await send(call);
      },
      done: () => (calls(values).length ? 'Saved. The table shows the progress' : 'Nothing was changed'),
    }),
  });
}

/**
 * Has the cluster download an image.
 * @param {{ name: string }[]} pools
 */
export const downloadImage = (pools) => confirm({
  title: 'Download from a URL',
  verb: 'Download',
  note: 'The cluster fetches an ISO file or a disk. It continues if you close this dialog, and the task panel shows its progress.',
  fields: ({ url = '' }) => {
    const file = url.split(/[?#]/)[0].split('/').at(-1);
    return [
      { name: 'url', label: 'URL', type: 'url' },
      { name: 'name', label: 'Name', value: file },
      { name: 'pool', label: 'Pool', options: plainOptions(pools.map(({ name }) => name)) },
      { name: 'raw', label: 'Keep the bytes as they are', type: 'checkbox', value: /\.(tar(\.\w+)?|tgz)$/i.test(file), hint: 'A container template needs this.' },
    ];
  },
  call: ({ url, pool, name, raw }) => ['image download', { url, name: `${pool}/${name}` }, { raw }],
  done: 'The image is complete',
});
