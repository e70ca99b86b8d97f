/** @file The firewall of a VM: its source filter, its rules and those of its tags. */
import { confirm, edited, listOf } from '../action.js';
import { card, facts } from '../layout.js';
import { button, may, table } from '../parts.js';

/** @type {[string, string][]} */
const ACTIONS = [['allow', 'Allow'], ['drop', 'Drop']];
/** @type {[string, string][]} */
const DIRECTIONS = [['in', 'In: connections to the VM'], ['out', 'Out: connections from the VM']];
/** @type {[string, string][]} */
const PROTOCOLS = [['tcp', 'TCP'], ['udp', 'UDP'], ['icmp', 'ICMP'], ['any', 'Any'], ['number', 'Another one']];

/**
 * The tab.
 * @param {VmDetail} vm
 * @param {Cluster} cluster
 */
export function firewall(vm, { me }) {
  const { source_filter, allowed_sources, rules } = vm.firewall;
  const [isMine, mayTags] = [may(me, `/vms/${vm.name}`), may(me, '/vms')];
  const row = (/** @type {FirewallRule} */ rule) => {
    const place = `${rule.position} of ${rule.tag ? `tag ${rule.tag}` : 'this VM'}`;
    return [
      place, rule.action, rule.direction, rule.protocol ?? 'any', rule.ports.join(', ') || 'any', rule.network ?? 'any', rule.comment,
      (rule.tag ? mayTags : isMine) && button('Remove', () => remove(vm.name, rule, place), `rule ${place}`),
    ];
  };
  return [
    card('Source filter', facts({
      'Own addresses only': source_filter ? 'on' : 'off',
      'Static addresses': vm.current.guest.ip.join(', ') || 'none',
      'Further sources': allowed_sources.join(', ') || 'none',
      'Filtered cards': vm.current.nets.filter(({ bridge }) => bridge).map(({ id }) => id).join(', ') || 'none: the firewall needs a card on a bridge',
    }), isMine && button('Edit', () => editFilter(vm), 'source filter')),
    table('Firewall rules', ['Rule', 'Action', 'Direction', 'Protocol', 'Ports', 'Network', 'Comment', ''], rules.map(row),
      'There is no rule, so all connections are allowed.', isMine && button('Add a rule', () => add(vm.name, mayTags ? vm.tags : []))),
  ];
}

/**
 * Changes the source filter.
 * @param {VmDetail} vm
 */
function editFilter({ name, firewall: { source_filter, allowed_sources } }) {
  /** @type {Field[]} */
  const fields = [
    { name: 'source_filter', label: 'Send only from its own addresses', type: 'checkbox', value: source_filter },
    { name: 'allow_source', label: 'Further sources', value: allowed_sources.join(' '), optional: true, hint: 'Addresses or networks, separated by blanks.' },
  ];
  confirm({
    title: `Source filter of ${name}`,
    verb: 'Save',
    note: 'Turn it off for a router or a DHCP server.',
    fields,
    call: (values) => {
      const { allow_source, ...changed } = edited(fields, values);
      return ['vm set', { name }, { ...changed, allow_source: allow_source === undefined ? undefined : listOf(allow_source.trim() || 'none') }];
    },
    done: 'Saved',
  });
}

/**
 * Adds a rule.
 * @param {string} name of the VM
 * @param {string[]} tags those whose rules may be changed
 */
function add(name, tags) {
  /** @type {[string, string][]} */
  const owners = tags.map((tag) => [tag, `All VMs with the tag ${tag}`]);
  confirm({
    title: 'Add a firewall rule',
    verb: 'Add',
    note: 'The first rule that matches decides. One for any protocol and network counts last.',
    fields: ({ protocol = 'tcp' }) => [
      tags.length > 0 && { name: 'tag', label: 'Applies to', optional: true, options: [['', 'This VM'], ...owners] },
      { name: 'action', label: 'Action', options: ACTIONS },
      { name: 'direction', label: 'Direction', options: DIRECTIONS },
      { name: 'protocol', label: 'Protocol', options: PROTOCOLS },
      protocol === 'number' && { name: 'number', label: 'Protocol number', type: 'number', min: 1, max: 255 },
      ['tcp', 'udp'].includes(protocol) && { name: 'port', label: 'Ports', optional: true, placeholder: 'any', hint: 'Such as 22, 8000-8099.' },
      { name: 'network', label: 'Network', optional: true, placeholder: 'any', hint: 'The other end, such as 192.0.2.0/24 or 2001:db8::/32.' },
      { name: 'position', label: 'Position', type: 'number', min: 1, optional: true, placeholder: 'last' },
      { name: 'comment', label: 'Comment', optional: true },
    ],
    call: ({ tag, action, direction, protocol, number, port, ...rest }) => ['firewall add', { action, direction }, {
      vm: !tag && name, tag, protocol: protocol === 'number' ? number : protocol !== 'any' && protocol, port: listOf(port), ...rest,
    }],
    done: 'The rule is added',
  });
}

/**
 * Removes a rule.
 * @param {string} name of the VM
 * @param {FirewallRule} rule
 * @param {string} place
 */
function remove(name, { tag, action, direction, protocol, ports, network }, place) {
  confirm({
    title: `Remove rule ${place}`,
    verb: 'Remove',
    isDangerous: true,
    note: tag ? `It applies to all VMs with the tag ${tag}.` : undefined,
    call: () => ['firewall rm', { action, direction }, { vm: !tag && name, tag, protocol, port: ports, network }],
    done: 'The rule is removed',
  });
}
