// @ts-check
/** Who may use the page and the API: users, groups and tokens. */
import { commandLine, plainOptions, send } from '../action.js';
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
/** Most roles or groups of a user. */
const ROWS_MAX = 8;

/** @typedef {{ path: string, role: string }} Role */

/** A role as the commands read it. @param {Role} role */
const word = ({ path, role }) => (path === '/' ? role : `${role}@${path}`);
/** @param {Role[]} roles */
const words = (roles) => roles.map(word).join(', ') || '–';

/** The numbers of the rows of a list in a dialog: those that it had or that are filled, and an empty one.
 * @param {string} kind the name of its fields @param {number} had @param {Values} values */
function rows(kind, had, values) {
  const all = Array.from({ length: ROWS_MAX }, (_, row) => row);
  return all.slice(0, Math.max(had, all.findLastIndex((row) => values[`${kind}${row}`]) + 1) + 1);
}

/** Fields for roles. `none` is the choice for no role at all, if that is allowed. @param {Role[]} roles @param {Values} values @param {string} [none] @returns {Field[]} */
const roleFields = (roles, values, none) => rows('role', roles.length, values).flatMap((row) => {
  const { role = '', path = '/' } = roles[row] ?? {};
  /** @type {[string, string][]} */
  const options = row || none ? [['', row ? 'none' : none ?? ''], ...ROLES] : ROLES;
  const place = { name: `path${row}`, label: row ? `Role ${row + 1} only for` : 'Only for', value: path === '/' ? '' : path, optional: true,
    hint: 'such as /pools/vms or /vms/web-1; otherwise for everything' };
  return [{ name: `role${row}`, label: row ? `Role ${row + 1}` : 'Role', value: role, options }, ...(values[`role${row}`] ?? role ? [place] : [])];
});

/** The roles that were entered, as the commands read them. @param {Values} values */
const entered = (values) => rows('role', 0, values).filter((row) => values[`role${row}`])
  .map((row) => word({ role: values[`role${row}`], path: values[`path${row}`]?.trim() || '/' }));

/** The groups that were chosen. @param {Values} values @returns {string[]} */
const chosenGroups = (values) => [...new Set(rows('group', 0, values).flatMap((row) => values[`group${row}`] || []))];

/** The role with which a dialog begins. */
const FIRST = [{ role: 'viewer', path: '/' }];

/** The command of a dialog, and its request. @param {(values: Values) => import('../action.js').Call} call */
const does = (call) => ({ command: (/** @type {Values} */ values) => commandLine(call(values)), act: (/** @type {Values} */ values) => send(call(values)) });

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

/** The fields of a user. A new member of a group has no role of their own at first.
 * @param {{ name: string }[]} groups @param {{ roles: Role[], groups: string[] }} [user] */
const userFields = (groups, user) => (/** @type {Values} */ values) => {
  /** @type {[string, string][]} */
  const options = [['', 'none'], ...plainOptions(groups.map(({ name }) => name))];
  const memberships = rows('group', user?.groups.length ?? 0, values).filter((row) => row < groups.length)
    .map((row) => ({ name: `group${row}`, label: row ? `Group ${row + 1}` : 'Group', value: user?.groups[row] ?? '', options }));
  const roles = user?.roles ?? (chosenGroups(values).length ? [] : FIRST);
  return [!user && { name: 'name', label: 'Name' }, ...memberships, ...roleFields(roles, values, 'none: only the roles of the group')];
};

/** @param {any[]} groups */
function createUser(groups) {
  open({
    title: 'Create a user',
    verb: 'Create',
    fields: userFields(groups),
    text: () => h('p', null, 'They get a random password, which you see next.'),
    ...does((values) => ['user create', { name: values.name }, { role: entered(values), group: chosenGroups(values) }]),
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
    text: () => h('p', null, 'It counts within two seconds, also for who has signed in.'),
    ...does((values) => {
      const [role, group] = [entered(values), chosenGroups(values)];
      return ['user set', { name }, { role, no_roles: !role.length, group, no_groups: !group.length }];
    }),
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
    fields: (values) => [!group && { name: 'name', label: 'Name' }, ...roleFields(group?.roles ?? FIRST, values, group && 'none')],
    text: () => h('p', null, 'All users of the group have its roles.'),
    ...does((values) => [group ? 'group set' : 'group create', { name: named(values) }, { role: entered(values), no_roles: Boolean(group) && !entered(values).length }]),
    done: (values) => `Group ${named(values)} is ${group ? 'changed' : 'created'}`,
  });
}

function createToken() {
  open({
    title: 'Create a token',
    verb: 'Create',
    fields: (values) => [{ name: 'name', label: 'Name' }, ...roleFields(FIRST, values),
      { name: 'days', label: 'Days until it expires', type: 'number', min: 1, value: 90, optional: true, hint: 'it never does if you give none' }],
    text: () => h('p', null, 'A program sends it instead of a password. You see it next.'),
    ...does((values) => ['token create', { name: values.name }, { role: entered(values), expires: values.days && `${values.days}d` }]),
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
