/** @file One action for many VMs. */
import { commandLine, plainOptions, send } from '../action.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { count } from '../layout.js';
import { RARE_MS, watch } from '../watch.js';
import { SHUTDOWN_FIELDS } from './power.js';

/** @type {[string, string][]} */
const OPERATIONS = [['start', 'Start'], ['shutdown', 'Shut down'], ['migrate', 'Migrate'], ['backup', 'Back up']];

/**
 * Asks what to do, and with which of these VMs.
 * @param {Vm[]} vms
 * @param {Cluster} cluster
 */
export function bulk(vms, { nodes }) {
  const targets = () => /** @type {Backups | undefined} */ (watch('backups', RARE_MS))?.targets ?? [];
  const machines = nodes.filter(({ state }) => state === 'up').map(({ name }) => name);
  // A dialog keeps what was entered into a field. So each click on "Select all" makes new boxes.
  let [round, isAll] = [0, false];
  const box = (/** @type {string} */ name) => `vm-${round}-${name}`;
  const ticked = (/** @type {Values} */ values) => vms.map(({ name }) => name).filter((name) => values[box(name)]);
  /** @type {(values: Values) => import('../action.js').Call} */
  const call = (values) => {
    const { operation, to, target, timeout, force } = values;
    return ['vm bulk', { operation, names: ticked(values) }, { to, target, timeout, force }];
  };
  open({
    title: `Bulk action for ${count(vms.length, 'VM')}`,
    verb: 'Run',
    text: () => h('p', null, 'VMs start in their start order, and shut down in the reverse. It continues if you close this dialog.'),
    fields: ({ operation, all = false }) => {
      if (all !== isAll) [round, isAll] = [round + 1, all];
      return [
        { name: 'operation', label: 'Action', options: OPERATIONS },
        operation === 'migrate' && { name: 'to', label: 'To', options: [['', 'The best machine'], ...plainOptions(machines)] },
        operation === 'backup' && { name: 'target', label: 'Target', options: plainOptions(targets().map(({ name }) => name)) },
        ...(operation === 'shutdown' ? SHUTDOWN_FIELDS : []),
        { name: 'all', label: 'Select all', type: 'checkbox', value: false, group: 'VMs' },
        ...vms.map(({ name }) => ({ name: box(name), label: name, type: 'checkbox', value: isAll })),
      ];
    },
    command: (values) => commandLine(call(values)),
    act: async (values) => {
      if (!ticked(values).length) throw new Error('Select at least one VM');
      const { summary, skipped, warnings = [] } = await send(call(values));
      // As a warning, it stays until it is dismissed.
      return skipped.length ? { warnings: [summary, ...warnings] } : { summary, warnings };
    },
    done: (_, { summary = '' }) => summary,
  });
}
