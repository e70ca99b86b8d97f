/** @file One action for many VMs. */
import { confirm, plainOptions } from '../action.js';
import { count } from '../layout.js';
import { RARE_MS, watch } from '../watch.js';

/** @type {[string, string][]} */
const OPERATIONS = [['start', 'Start'], ['shutdown', 'Shut down'], ['migrate', 'Migrate'], ['backup', 'Back up']];

/**
 * Asks what to do, and with which of these VMs.
 * @param {Vm[]} vms
 * @param {Cluster} cluster
 */
export function bulk(vms, { nodes }) {
  const targets = () => /** @type {Backups | undefined} */ (watch('backups', RARE_MS))?.targets ?? [];
  confirm({
    title: `Bulk action for ${count(vms.length, 'VM')}`,
    verb: 'Run',
    note: 'VMs start in their start order, and shut down in the reverse. It continues if you close this dialog.',
    fields: ({ operation, all }) => [
      { name: 'operation', label: 'Action', options: OPERATIONS },
      operation === 'migrate' && { name: 'to', label: 'To', options: [['', 'The best machine'], ...plainOptions(nodes.map(({ name }) => name))] },
      operation === 'backup' && { name: 'target', label: 'Target', options: plainOptions(targets().map(({ name }) => name)) },
      { name: 'all', label: 'Select all', type: 'checkbox', value: false, group: 'VMs' },
      ...vms.map(({ name }) => ({ name: `vm-${name}`, label: name, type: 'checkbox', value: Boolean(all) })),
    ],
    call: ({ operation, to, target, ...ticks }) => [
      'vm bulk', { operation, names: vms.map(({ name }) => name).filter((name) => ticks[`vm-${name}`]) }, { to, target },
    ],
    done: 'The bulk action is done',
  });
}
