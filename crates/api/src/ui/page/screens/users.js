// @ts-check
/** Who may use the page and the API: users, groups and tokens. */
import { at, change } from '../api.js';
import { open, quote } from '../dialog.js';
import { h } from '../draw.js';
import { age, button, table } from '../parts.js';
import { hypervisors } from './clients.js';

/** @type {[string, string][]} */
const ROLES = [
  ['viewer', 'viewer: sees everything except users'],
  ['vm-operator', 'vm-operator: also starts, stops and changes VMs'],
  ['operator', 'operator: also changes everything except users'],
  ['admin', 'admin: may do everything'],
];
const DAY_S = 86_400;

/** @typedef {{ path: string, role: string }} Role */

/** A role as the commands read it. @param {Role} role */
const word = ({ path, role }) => (path === '/' ? role : `${role}@${path}`);
/** @param {Role[]} roles */
const words = (roles) => roles.map(word).join(', ') || '–';

/** Fields for one role. @param {Role} [role] @returns {import('../dialog.js').Field[]} */
const roleFields = ({ role, path } = { role: 'viewer', path: '/' }) => [
  { name: 'role', label: 'Role', value: role, options: ROLES },
  { name: 'path', label: 'Only for', value: path === '/' ? '' : path, optional: true, hint: 'such as /pools/vms or /vms/web-1; otherwise for everything' },
];
/** @param {import('../dialog.js').Values} values @returns {Role} */
const entered = ({ role, path }) => ({ role, path: path || '/' });

/** Shows a secret until somebody closes the dialog. @param {string} title @param {string} secret @param {string} text */
const show = (title, secret, text) => ({ title, verb: 'Close', text: () => [h('p', null, h('code', null, secret)), h('p', null, text, ' It is not shown again.')] });
const showPassword = (/** @type {any} */ { name, password }) => show(`Password of ${name}`, password, `${name} signs in with it, and can change it then.`);

/** @param {any} data */
export function users({ users: all, groups, tokens, clients }) {
  const now_ms = Date.now();
  return [
    h('div', { class: 'heading' }, h('h1', null, 'Users'),
      button('Create a user', () => createUser(groups)), button('Create a group', () => setGroup()), button('Create a token', createToken)),
    table('Users', ['Name', 'Roles', 'Groups', '>Age', ''],
      all.map((/** @type {any} */ user) => [user.name, words(user.roles), user.groups.join(', '), age(user.created_ms, now_ms), [
        button('Change role', () => setUser(user, groups), user.name),
        button('New password', () => newPassword(user), user.name),
        button('Remove', () => remove('user', 'They are signed out everywhere.', user), user.name),
      ]]),
      'There are none, so nobody can sign in from other computers.'),
    table('Groups', ['Name', 'Roles', 'Users', ''],
      groups.map((/** @type {any} */ group) => [group.name, words(group.roles), group.users.join(', '), [
        button('Change role', () => setGroup(group), group.name),
        group.users.length === 0 && button('Remove', () => remove('group', 'Nobody is in it.', group), group.name),
      ]]),
      'There are none. A group gives its roles to several users.'),
    table('Tokens for programs', ['Name', 'Roles', 'Expires', '>Age', ''],
      tokens.map((/** @type {any} */ token) => [token.name, words(token.roles), expiry(token.expires_ms, now_ms), age(token.created_ms, now_ms),
        button('Remove', () => remove('token', 'Programs that send it are refused.', token), token.name)]),
      'There are none.'),
    hypervisors(clients),
  ];
}

/** @param {number | null} expires_ms @param {number} now_ms */
function expiry(expires_ms, now_ms) {
  if (expires_ms === null) return 'never';
  return expires_ms <= now_ms ? 'expired' : `in ${age(now_ms, expires_ms)}`;
}

/** A choice of one group, if there are some. @param {any[]} groups @param {string} [value] @returns {import('../dialog.js').Field[]} */
const groupField = (groups, value = '') => (groups.length === 0 ? [] : [
  { name: 'group', label: 'Group', value, optional: true, options: [['', 'none'], ...groups.map(({ name }) => /** @type {[string, string]} */ ([name, name]))] },
]);

/** The fields of a user. A new member of a group has no role of their own at first.
 * @param {any[]} groups @param {{ roles: Role[], groups: string[] }} [user] */
const userFields = (groups, user) => (/** @type {Values} */ values) => {
  const [role, path] = roleFields(user?.roles[0]);
  const hasNone = user ? !user.roles.length : Boolean(values.group);
  /** @type {[string, string][]} */
  const options = [['', 'none: only the roles of the group'], ...ROLES];
  return [!user && { name: 'name', label: 'Name' }, ...groupField(groups, user?.groups[0]), { ...role, options, value: hasNone ? '' : role.value }, values.role !== '' && path];
};

/** @param {any[]} groups */
function createUser(groups) {
  open({
    title: 'Create a user',
    verb: 'Create',
    fields: userFields(groups),
    text: () => h('p', null, 'They get a random password, which you see next.'),
    command: ({ name, group, ...values }) => `cairn user create ${quote(name || 'NAME')}${values.role && ` --role ${quote(word(entered(values)))}`}${group ? ` --group ${quote(group)}` : ''}`,
    act: ({ name, group, ...values }) => change('POST', 'users', { name, roles: values.role ? [entered(values)] : [], groups: group ? [group] : [] }),
    shows: showPassword,
    done: ({ name }) => `${name} can sign in`,
  });
}

/** @param {any} user @param {any[]} all */
function setUser({ name, roles, groups }, all) {
  open({
    title: `Change the role of ${name}`,
    verb: 'Change',
    fields: userFields(all, { roles, groups }),
    text: () => h('p', null, roles.length + groups.length > 1 ? `It replaces ${[words(roles), ...groups].join(', ')}. ` : '', 'It counts within two seconds, also for who has signed in.'),
    command: ({ group, ...values }) => `cairn user set ${quote(name)} ${values.role ? `--role ${quote(word(entered(values)))}` : '--no-roles'}${group ? ` --group ${quote(group)}` : ' --no-groups'}`,
    act: ({ group, ...values }) => change('PATCH', at`users/${name}`, { roles: values.role ? [entered(values)] : [], groups: group ? [group] : [] }),
    done: () => `${name} has another role`,
  });
}

/** @param {any} user */
function newPassword({ name }) {
  open({
    title: `New password for ${name}`,
    verb: 'Make one',
    text: () => h('p', null, `${name} has to sign in again, everywhere. You see the password next.`),
    command: () => `cairn user passwd ${quote(name)}`,
    act: () => change('POST', at`users/${name}/password`),
    shows: showPassword,
    done: () => `${name} has another password`,
  });
}

/** Adds a group, or changes one. @param {any} [group] */
function setGroup(group) {
  const named = (/** @type {any} */ { name }) => group?.name ?? name;
  open({
    title: group ? `Change the role of ${group.name}` : 'Create a group',
    verb: group ? 'Change' : 'Create',
    fields: [...(group ? [] : [{ name: 'name', label: 'Name' }]), ...roleFields(group?.roles[0])],
    text: () => h('p', null, group?.roles.length > 1 ? `It replaces ${words(group.roles)}. ` : '', 'All users of the group have the role.'),
    command: (values) => `cairn group set ${quote(named(values) || 'NAME')} --role ${quote(word(entered(values)))}`,
    act: (values) => change('PUT', at`groups/${named(values)}`, { roles: [entered(values)] }),
    done: (values) => `Group ${named(values)} is set`,
  });
}

function createToken() {
  open({
    title: 'Create a token',
    verb: 'Create',
    fields: [{ name: 'name', label: 'Name' }, ...roleFields(),
      { name: 'days', label: 'Days until it expires', type: 'number', min: 1, value: 90, optional: true, hint: 'it never does if you give none' }],
    text: () => h('p', null, 'A program sends it instead of a password. You see it next.'),
    command: ({ name, days, ...values }) => `cairn token create ${quote(name || 'NAME')} --role ${quote(word(entered(values)))}${days ? ` --expires ${days}d` : ''}`,
    act: ({ name, days, ...values }) => change('POST', 'tokens', { name, roles: [entered(values)], ...(days && { expires_s: days * DAY_S }) }),
    shows: ({ name, token }) => show(`Token ${name}`, token, 'A program sends it as “Authorization: Bearer TOKEN”.'),
    done: ({ name }) => `Token ${name} is created`,
  });
}

/** @param {'user' | 'group' | 'token'} kind @param {string} text @param {any} item */
function remove(kind, text, { name }) {
  open({
    title: `Remove ${kind} ${name}`,
    verb: 'Remove',
    isDangerous: true,
    text: () => h('p', null, text),
    command: () => `cairn ${kind} rm ${quote(name)}`,
    act: () => change('DELETE', `${kind}s/${encodeURIComponent(name)}`),
    done: () => `${name} is removed`,
  });
}
