/** @file The machines with their VMs, beside every screen. */
import { h } from './draw.js';
import { icon } from './layout.js';
import { byName, isMachine, machineStatus, vmStatus } from './status.js';
import { repaint } from './watch.js';

/** With more VMs, branches start closed, so that all machines are in sight. */
const OPEN_VMS_MAX = 30;
/** Longest name that fits beside a state. */
const SHORT_LEN_MAX = 12;
/**
 * Branches that were opened or closed by hand.
 * @type {Map<string, boolean>}
 */
const opened = new Map();
let wanted = '';
/** @type {Element | null} */
let revealed = null;

/**
 * Scrolls the drawn tree to the VM or machine that is shown, once.
 * @param {Element} root
 */
export function reveal(root) {
  const current = root.querySelector('[aria-current]');
  if (current !== revealed) current?.scrollIntoView({ block: 'nearest' });
  revealed = current;
}

/**
 * The search field and the branches.
 * @param {Machine[]} machines
 * @param {Vm[]} vms
 */
export function tree(machines, vms) {
  /** @type {Map<string, Vm[]>} */
  const branches = new Map(machines.filter(isMachine).sort(byName).map(({ name }) => [name, []]));
  // No machine has a blank in its name.
  branches.set('Not running', []).set('VM templates', []);
  for (const vm of vms) {
    const name = vm.node ?? (vm.template ? 'VM templates' : 'Not running');
    if (!branches.has(name)) branches.set(name, []);
    if (matches(vm.name) || (vm.node && matches(name))) branches.get(name)?.push(vm);
  }
  const shown = [...branches].flatMap(([name, own]) => {
    const machine = machines.find((it) => it.name === name);
    return own.length || (machine && matches(name)) ? branch(name, machine, own, vms.length <= OPEN_VMS_MAX) : [];
  });
  return [
    h('input', { type: 'search', 'aria-label': 'Search the tree', placeholder: 'Search', oninput: search }),
    shown.length ? h('ul', null, shown) : h('p', { class: 'dim' }, 'Nothing found.'),
  ];
}

/**
 * Whether a name has what is searched for.
 * @param {string} name
 */
const matches = (name) => name.toLowerCase().includes(wanted);

/**
 * Takes what was typed.
 * @param {{ target: HTMLInputElement }} event
 */
function search({ target }) {
  wanted = target.value.trim().toLowerCase();
  opened.clear();
  repaint();
}

/**
 * Whether the page of this VM or machine is shown.
 * @param {string} path
 * @param {string} name
 */
const isShown = (path, name) => location.pathname === path && new URLSearchParams(location.search).get('name') === name;

/**
 * A machine, or a group of VMs that have none.
 * @param {string} name
 * @param {Machine | undefined} machine
 * @param {Vm[]} vms
 * @param {boolean} startsOpen
 */
function branch(name, machine, vms, startsOpen) {
  const isOpen = opened.get(name) ?? (startsOpen || wanted !== '' || vms.some((vm) => isShown('/vm', vm.name)));
  const failed = vms.filter((vm) => vmStatus(vm)[1] === 'bad').length;
  const onclick = () => {
    opened.set(name, !isOpen);
    repaint();
  };
  return h('li', { key: name },
    h('div', { class: 'branch' },
      h('button', { type: 'button', 'aria-expanded': String(isOpen), 'aria-label': `Branch ${name}`, disabled: !vms.length, onclick }),
      machine ? leaf('/machine', name, machineStatus(machine)) : h('span', null, name),
      failed > 0 && h('small', { class: 'bad', title: 'VMs with a problem' }, `${failed} !`),
      h('small', { title: 'VMs' }, vms.length || '')),
    isOpen && vms.length > 0 && h('ul', null, vms.sort(byName).map((vm) => h('li', { key: vm.name }, leaf('/vm', vm.name, vmStatus(vm),
      (vm.template && 'copy') || (vm.container ? 'container' : 'console'))))));
}

/**
 * A link. Unusual states are also written out.
 * @param {string} path
 * @param {string} name
 * @param {[string, string]} status
 * @param {Parameters<typeof icon>[0]} [symbol]
 */
const leaf = (path, name, [word, colour], symbol = 'machine') => h('a', {
  href: `${path}?name=${encodeURIComponent(name)}`, title: `${name}: ${word}`, 'aria-current': isShown(path, name) && 'page',
}, h('i', { class: colour }, icon(symbol)),
// Long names are cut in the middle, since many differ only at the end.
name.length > SHORT_LEN_MAX ? h('span', { class: 'cut' }, h('span', null, name.slice(0, -4)), name.slice(-4)) : h('span', null, name),
!['good', 'off'].includes(colour) && h('small', { class: colour }, word));
