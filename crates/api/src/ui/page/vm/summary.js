/** @file The first tab of a VM. */
import { confirm, listOf } from '../action.js';
import { at } from '../api.js';
import { metrics } from '../chart.js';
import { h } from '../draw.js';
import { duration } from '../history.js';
import { card, count, facts, gauge, linkTo, moment } from '../layout.js';
import { age, bytes, button, may, words } from '../parts.js';
import { watch } from '../watch.js';

/**
 * Its state, its guest, its hardware in short, and its charts.
 * @param {VmDetail} vm
 * @param {Cluster} cluster
 */
export function summary(vm, { status, nodes, me, vms }) {
  const upSince = vms.find(({ name }) => name === vm.name)?.up_since_ms;
  const { cpus, memory, disks, nets, firmware, tpm, secure_boot } = vm.current;
  const guest = /** @type {Guest[] | undefined} */ (watch('guests'))?.find(({ name }) => vm.condition === 'running' && name === vm.name);
  /** @type {Availability | undefined} */
  const history = watch(at`vms/${vm.name}/history`);
  const outage = history?.events.find(({ state }) => state === 'down');
  const lines = (/** @type {string[]} */ texts) => (texts.length ? texts.map((text) => h('div', null, text)) : null);
  return [
    h('div', { class: 'cards' },
      card('Status', facts({
        'HA state': `${vm.state} for ${age(vm.since_ms, status.time)}`,
        Uptime: upSince ? age(upSince, status.time) : false,
        Reason: words(vm.reason),
        Machine: nodes.some(({ name }) => name === vm.node) ? linkTo('machine', vm.node) : vm.node,
        Migration: vm.migration ? gauge('Migration', vm.migration.percent / 100, `to ${vm.migration.to}`) : false,
        'Last outage': outage ? [moment(outage.time_ms), outage.duration_ms !== null && ` for ${duration(outage.duration_ms)}`] : history && 'none',
      })),
      card('Guest', facts({
        CPU: guest && gauge('CPU usage', guest.cpu_percent / 100),
        Memory: guest && gauge('Memory usage', guest.memory_used_bytes / memory, bytes(guest.memory_used_bytes)),
        'IP addresses': lines(guest?.addresses ?? []),
        System: guest?.os,
        'Guest agent': guest && (guest.agent ? 'running' : 'not running'),
      })),
      card('Configuration', facts({
        Size: `${count(cpus, 'CPU')}, ${bytes(memory)}`,
        Boot: vm.container ? 'container in a light VM' : [firmware.toUpperCase(), secure_boot && ', Secure Boot', tpm && ', TPM'],
        Disks: lines(disks.filter(({ kind }) => kind === 'disk').map(({ image, size }) => `${image}, ${bytes(size)}`)),
        Network: lines(nets.map(({ bridge, vlan }) => `${bridge ?? 'NAT'}${vlan ? `, VLAN ${vlan}` : ''}`)),
        Tags: vm.tags.join(', '),
        Notes: vm.notes.trim() !== '' && lines(vm.notes.split('\n')),
      }), may(me, `/vms/${vm.name}`) && button('Tags and notes', () => editLabels(vm)))),
    !vm.template && metrics(`vm ${vm.name}`),
  ];
}

/**
 * Changes the tags and the notes.
 * @param {VmDetail} vm
 */
function editLabels({ name, tags, notes }) {
  confirm({
    title: `Tags and notes of ${name}`,
    verb: 'Save',
    fields: [
      { name: 'tag', label: 'Tags', optional: true, value: tags.join(' '), placeholder: 'prod web' },
      { name: 'notes', label: 'Notes', type: 'textarea', optional: true, value: notes },
    ],
    call: (values) => ['vm set', { name }, {
      tag: listOf(values.tag).filter((tag) => !tags.includes(tag)),
      untag: tags.filter((tag) => !listOf(values.tag).includes(tag)),
      // An empty text would be left out.
      notes: values.notes !== notes && (values.notes || ' '),
    }],
    done: 'Saved',
  });
}
