/** @file A machine itself: its power, its logs and its shell. */
import { confirm } from '../action.js';
import { at } from '../api.js';
import { open } from '../dialog.js';
import { h } from '../draw.js';
import { card } from '../layout.js';
import { button, words } from '../parts.js';
import { terminal } from '../terminal.js';
import { repaint, watched } from '../watch.js';

const LOG_AGE_MS = 4000;
const FORCE = { name: 'force', label: 'Force: do not wait for VMs, and accept that I/O may stop', type: 'checkbox', value: false };
const BEGUN = { isDangerous: true, waits: false, done: 'It has begun: the task panel shows its progress' };
/** @type {Map<string, string>} */
const chosenLogs = new Map();

/**
 * The buttons that reboot a machine and power it off.
 * @param {Machine} machine
 */
export const power = ({ name: node }) => [
  button('Reboot', () => confirm({
    ...BEGUN, title: `Reboot ${node}`, verb: 'Reboot', fields: [FORCE], call: (options) => ['node reboot', { node }, options],
    note: 'It enters maintenance, and its VMs migrate to other machines. They return after the reboot.',
  }), node),
  button('Power off', () => confirm({
    ...BEGUN, title: `Power off ${node}`, verb: 'Power off', fields: [FORCE], call: (options) => ['node poweroff', { node }, options],
    note: 'It enters maintenance, and its VMs migrate to other machines. Somebody has to switch it on again, and end the maintenance.',
  }), node),
];

/** The button for a rolling reboot. */
export const rebootAll = () => button('Reboot all', () => confirm({
  ...BEGUN, title: 'Reboot all machines', verb: 'Reboot', call: () => ['node reboot', {}, { all: true }],
  note: 'One at a time, while its VMs run on the others. The machine that serves this page comes last.',
}));

/**
 * The tab with the logs.
 * @param {Machine} machine
 */
export function logs({ name }) {
  const choose = (/** @type {{ target: HTMLSelectElement }} */ { target }) => {
    chosenLogs.set(name, at`&source=${target.value}`);
    repaint();
  };
  return watched(`${at`nodes/${name}/log`}?lines=500${chosenLogs.get(name) ?? ''}`, LOG_AGE_MS,
    (/** @type {{ source: string, sources: string[], lines: string[] }} */ { source, sources, lines }) => card('Log',
      h('div', { class: 'log', tabindex: 0, role: 'region', 'aria-label': `Log of ${source}` }, h('pre', null, lines.join('\n') || 'It is empty.')),
      h('label', null, 'Source ', h('select', { onchange: choose }, sources.map((it) => h('option', { key: it, selected: it === source }, it))))));
}

/**
 * The tab with the shell. No link opens one: the user has to ask for it.
 * @param {Machine} machine
 */
export function shell({ name }) {
  if (history.state?.shell === name) return terminal(at`nodes/${name}/shell`, false);
  return card('Shell', h('p', null, words(`A root shell. It works after \`cairn node shell on\` was run on ${name}.`)), button('Open a shell', () => open({
    title: `Open a shell on ${name}`,
    verb: 'Open',
    text: () => h('p', null, 'The audit log records that you did. Leaving this tab ends the shell and its programs.'),
    act: async () => history.replaceState({ shell: name }, ''),
  })));
}
