/** @file Fields that several dialogs of VMs have. */
import { listOf, plainOptions } from '../action.js';
import { bytes, may } from '../parts.js';
import { CALM_MS, RARE_MS, watch } from '../watch.js';

export const [MIB, GIB] = [2 ** 20, 2 ** 30];
/** @type {[string, string][]} */
export const SYSTEMS = [['linux', 'Linux'], ['windows', 'Windows'], ['other', 'Other']];

/**
 * A size for a command.
 * @param {string | number} [gib]
 */
export const size = (gib) => gib && (Number.isInteger(Number(gib)) ? `${Number(gib)}GiB` : `${Math.round(Number(gib) * 1024)}MiB`);

/**
 * A size, which may have a fraction.
 * @param {string} name
 * @param {string} label
 * @param {number} [value]
 * @returns {Field}
 */
export const sizeField = (name, label, value) => ({ name, label: `${label} in GiB`, type: 'number', min: 0, step: 'any', value });

/**
 * The pools in which somebody may create images.
 * @param {Me} me
 */
export function ownPools(me) {
  /** @type {{ name: string }[]} */
  const pools = (me.sees.includes('/pools') && watch('pools')) || [];
  return pools.map(({ name }) => name).filter((name) => may(me, `/pools/${name}`));
}

/**
 * A choice of those pools.
 * @param {Me} me
 * @param {string} [preferred]
 * @returns {Field}
 */
export function poolField(me, preferred = 'vms') {
  const pools = ownPools(me);
  return { name: 'pool', label: 'Pool', options: plainOptions(pools), value: pools.find((name) => name === preferred) };
}

/**
 * The images that no VM has, and ISO files, which several may share.
 * @param {Me} me
 * @returns {[string, string][]}
 */
export function freeImages(me) {
  /** @type {StoredImage[]} */
  const images = (me.sees.includes('/pools') && watch('images', RARE_MS)) || [];
  return images
    .filter(({ id, pool, name, used_by }) => id && imageKind(name) !== 'Boot file' && may(me, `/pools/${pool}`) && (isIso(name) || !used_by.some((user) => user.startsWith('VM '))))
    .map((image) => [`${image.pool}/${image.name}`, `${image.pool}/${image.name} (${bytes(image.size)})`]);
}

/**
 * Whether an image is a CD, judged by its name.
 * @param {string} name
 */
export const isIso = (name) => /\.iso$/i.test(name);

/**
 * The bridges of all machines. First come those that lead to a network and that most machines have.
 * @param {Me} me
 */
function bridges(me) {
  /** @type {Interface[]} */
  const all = (me.sees.includes('/nodes') && watch('interfaces', CALM_MS)) || [];
  const found = all.filter(({ kind }) => kind === 'bridge');
  const machines = new Set(all.map(({ node }) => node)).size;
  // Such as docker0, whose ports lead to containers.
  const leadsOut = (/** @type {Interface} */ bridge) => bridge.ports.length > 0
    && (bridge.managed || all.some(({ node, master, kind }) => node === bridge.node && master === bridge.name && ['card', 'bond', 'vlan'].includes(kind)));
  return [...new Set(found.map(({ name }) => name))].map((name) => {
    const own = found.filter((it) => it.name === name);
    return { name, uplinks: own.filter(leadsOut).length, only: own.length < machines ? own.map(({ node }) => node).join(', ') : '' };
  }).sort((a, b) => b.uplinks - a.uplinks);
}

/**
 * What a network card is connected to.
 * @param {Me} me
 * @param {Values} values
 * @param {Card} [card] the one that is edited
 * @returns {Field[]}
 */
export function linkFields(me, { link = '' }, card) {
  const all = bridges(me);
  const options = new Map(all.map(({ name, only }) => [`bridge=${name}`, `Bridge ${name}${only && ` (only on ${only})`}`]));
  const bridge = card ? card.bridge : all.find(({ uplinks }) => uplinks)?.name;
  const value = bridge ? `bridge=${bridge}` : 'user';
  options.set('user', 'NAT');
  if (!options.has(value)) options.set(value, `Bridge ${bridge}`);
  const isNat = link === 'user';
  const forwards = card?.spec.match(/(?<=forward=)[^,]+/g)?.join(' ');
  return [
    { name: 'link', label: 'Network', value, options: [...options], hint: isNat ? 'Only forwarded ports can be reached. A server needs a bridge.' : undefined },
    ...isNat
      ? [
        { name: 'forwards', label: 'Port forwards', optional: true, placeholder: 'such as tcp:2222:22', value: forwards },
        { name: 'allowed', label: 'Allowed host ports', optional: true, placeholder: 'such as tcp:3142', value: card?.allowed_ports.join(' '), hint: 'The guest reaches no other port of the cluster\'s machines.' },
      ]
      : [{ name: 'vlan', label: 'VLAN tag', type: 'number', min: 1, max: 4094, optional: true, placeholder: 'none', value: card?.vlan }],
  ];
}

/** Offered when another VM has an address. */
export const SAME_ADDRESS = { name: 'force', label: 'Accept an address that another VM has' };

/**
 * The value of `--net`.
 * @param {Values} values
 */
export const netOption = ({ link, forwards, allowed, vlan, mac, mtu, model }) => [
  link, ...listOf(forwards).map((forward) => `forward=${forward}`), ...listOf(allowed).map((port) => `allow=${port}`),
  ...Object.entries({ vlan, mac, mtu, model }).filter(([, value]) => value).map(([name, value]) => `${name}=${value}`),
].join(',');

/**
 * What cloud-init sets up.
 * @param {Hardware['guest']} [guest]
 * @returns {Field[]}
 */
export const initFields = (guest) => [
  { name: 'ssh_key', label: 'SSH public keys', type: 'textarea', optional: true, placeholder: 'ssh-ed25519 AAAA…', value: guest?.ssh_keys.join('\n') },
  { name: 'ip', label: 'IP address', optional: true, placeholder: 'DHCP, or such as 10.0.0.5/24', value: guest?.ip.join(' ') },
  { name: 'gateway', label: 'Gateway', optional: true, value: guest?.gateway.join(' ') },
  { name: 'dns', label: 'DNS servers', optional: true, value: guest?.dns.join(' ') },
];

/**
 * The login and the user data. A container has neither.
 * @param {Hardware['guest']} [guest]
 * @returns {Field[]}
 */
export const loginFields = (guest) => [
  { name: 'user', label: 'Login user', optional: true, placeholder: 'The default of the image', value: guest?.user ?? '' },
  { name: 'password', label: 'Console password', type: 'password', optional: true, placeholder: guest?.has_password ? 'Unchanged' : undefined },
  { name: 'user_data', label: 'User data', type: 'textarea', optional: true, placeholder: guest?.has_user_data ? 'Unchanged' : '#cloud-config', hint: 'They run once, at the next start.' },
];

/**
 * The options for those fields.
 * @param {Values} values
 */
export const initOptions = ({ ssh_key, ip, gateway, dns, user, password, user_data }) => (
  { ssh_key, ip: listOf(ip), gateway: listOf(gateway), dns: listOf(dns), user, password, user_data });

/**
 * What an image is, judged by its name.
 * @param {string} name
 */
export function imageKind(name) {
  if (/^kernel-\d|\.(kernel|initrd|modules|seed|uefi|tpm)$/.test(name)) return 'Boot file';
  if (/\.(tar(\.\w+)?|tgz)$/i.test(name)) return 'Container template';
  return isIso(name) ? 'ISO' : 'Disk';
}
