/** @file What the page says of VMs and backups is what has happened. `tests/cluster/ui.rs` runs this in a cluster of `cairn up --nodes`. */
import assert from 'node:assert/strict';
import { mkdirSync, readdirSync, renameSync, rmSync } from 'node:fs';
import { resolve } from 'node:path';
import { after, test } from 'node:test';
import { answer, cairn, change, close, json, row, visit } from './kit.mjs';

/** @typedef {import('playwright-core').Page} Page */

const REFUSALS = { expected: /status of (404|409|422|5\d\d)/ };
const MAC = '02:00:00:00:00:07';

/** @type {(name: string, ...options: string[]) => string} */
const create = (name, ...options) => cairn('vm', 'create', name, '--disk', '1MiB', '--cpus', '1', '--no-start', ...options);
/** @type {(page: Page, text: string | RegExp) => Promise<void>} */
const says = (page, text) => page.locator('#news').filter({ hasText: text }).waitFor();
/** @type {(page: Page, text: string | RegExp) => Promise<void>} */
const refuses = (page, text) => page.getByRole('dialog').getByRole('alert').filter({ hasText: text }).waitFor();
/** @type {(page: Page, name: string | RegExp) => Promise<void>} */
const press = (page, name) => page.getByRole('button', { name, exact: true }).first().click();
/** @type {(command: string) => string | null} */
const failureInLog = (command) => json('user', 'log').findLast((/** @type {any} */ it) => it.command.startsWith(`cairn ${command}`)).failure;

after(close);
mkdirSync('nas');
cairn('backup', 'target', 'add', 'nas', '--path', resolve('nas'));
create('app-1', '--memory', '64MiB', '--net', 'none');
create('app-2', '--memory', '900GiB');
create('app-3');
cairn('vm', 'template', 'app-3');
create('db', '--tag', 'prod', '--net', `user,mac=${MAC},forward=tcp:2222:22`, '--start-order', '7', '--start-delay', '45');
for (const number of [1, 2, 3, 4, 5, 6]) create(`other-${number}`);

test('a bulk action takes the filtered VMs, and tells what it has skipped', () => visit('/vms', async (page) => {
  const dialog = page.getByRole('dialog');
  const ticks = () => dialog.getByRole('checkbox', { name: /^app-/ }).evaluateAll((boxes) => boxes.map((box) => /** @type {HTMLInputElement} */ (box).checked));
  await page.getByLabel('Filter Virtual machines').fill('app');
  await row(page, 'other-1').waitFor({ state: 'detached' });
  await press(page, 'Bulk action');
  assert.equal(await dialog.getByRole('heading', { level: 2 }).innerText(), 'Bulk action for 3 VMs');
  await answer(page, {});
  await refuses(page, /^Select at least one VM$/);
  for (const isAll of [true, false]) {
    await dialog.getByLabel('app-1', { exact: true }).click({ clickCount: 2 });
    await dialog.getByLabel('Select all').setChecked(isAll);
    assert.deepEqual(await ticks(), [isAll, isAll, isAll]);
  }
  await dialog.getByLabel('Action').selectOption('migrate');
  assert.deepEqual(await dialog.getByLabel('To', { exact: true }).locator('option').allInnerTexts(), ['The best machine', 'n1', 'n2', 'n3']);
  await answer(page, { 'Select all': true });
  await says(page, '0 of 3 VMs done, 3 skipped: app-1, app-2, app-3 (not running)');

  await press(page, 'Bulk action');
  await answer(page, { 'Select all': true });
  await refuses(page, /1 of 3 VMs failed, 1 done, 1 skipped: app-3 \(template\)\. app-2: .*Done: app-1/);
  cairn('vm', 'stop', 'app-2');
}, REFUSALS));

test('a start, a shutdown and a migration that fail are shown as failed', () => visit('/vms', async (page) => {
  /** @type {(command: string, message: RegExp) => Promise<void>} */
  const fails = async (command, message) => {
    await says(page, message);
    await page.locator('summary', { hasText: command }).getByText('failed', { exact: true }).waitFor();
    assert.notEqual(failureInLog(command), null);
  };
  await change(page, 'Start app-2');
  await fails('vm start app-2', /app-2 has not started.*memory/);
  await row(page, 'app-2').getByText('waiting to start').waitFor();

  // It has nothing to boot, so it ignores its power button.
  cairn('vm', 'start', 'app-1');
  await change(page, 'Shut down app-1', { 'Time to shut down': '1s' });
  await fails('vm shutdown app-1', /app-1 has not shut down.*keeps running/);

  const { node } = json('vm', 'show', 'app-1');
  const to = node === 'n3' ? 'n2' : 'n3';
  // The machine stands still, but its lease lasts until the migration has been accepted.
  cairn('ha', 'lease', '12s');
  await page.getByRole('button', { name: 'Migrate app-1' }).click();
  await page.waitForTimeout(2000);
  cairn('dev', 'pause', to);
  try {
    await answer(page, { To: to });
    await fails('vm migrate app-1', /app-1 has not migrated/);
  } finally {
    cairn('dev', 'resume', to);
  }
}, REFUSALS));

test('a change that applies at once is not called pending', () => visit('/vms', async (page) => {
  await page.goto('/vm?name=app-1&tab=hardware');
  await change(page, 'Edit the system', { 'Memory in GiB': '0.125' });
  await says(page, 'Saved. Pending until the next start: memory');
  await change(page, 'Resize vms/app-1', { 'New size in GiB': '0.125' });
  await says(page, 'The disk is resized. Still pending');
  await change(page, 'Shut down app-1', { 'Time to shut down': '1s', 'Cut the power after that time': true });
  await page.getByRole('button', { name: 'Start app-1' }).waitFor();

  await press(page, 'Add a network device');
  await answer(page, { 'MAC address': MAC });
  await refuses(page, 'or add “Accept an address that another VM has”');
}, REFUSALS));

test('the tabs of a VM show its start order, name their own fields, and take two snapshots in a row', () => visit('/vms', async (page) => {
  await page.goto('/vm?name=db&tab=ha');
  await page.locator('dl', { hasText: 'Start order7Start delay45 s' }).waitFor();
  await page.getByRole('link', { name: 'Summary' }).click();
  await press(page, 'Tags and notes');
  await answer(page, { Tags: 'Prod' });
  await refuses(page, "invalid value 'Prod' for “Tags”");

  await page.clock.install();
  await page.goto('/vm?name=db&tab=snapshots');
  await change(page, 'Take a snapshot');
  await page.getByRole('cell', { name: 'manual' }).waitFor();
  await page.clock.pauseAt(await page.evaluate(() => Date.now() + 5000));
  await change(page, 'Take a snapshot');
  await page.clock.runFor(9000);
  assert.equal(await page.locator('#news').textContent(), 'The snapshot is taken');
  await page.clock.runFor(2000);
  assert.equal(await page.locator('#news').textContent(), '');
}, REFUSALS));

test('a second job leaves the first alone, and a job that fails says so', () => visit('/backups', async (page) => {
  const jobs = () => json('backup', 'job', 'ls').map((/** @type {any} */ { id, keep }) => `${id}: ${keep}`);
  await change(page, 'Add a job', { 'VMs with tag': 'prod', Every: '7d', Retention: '4w,6mo' });
  await change(page, 'Add a job', { 'VMs with tag': 'prod', Every: '6d', Retention: '2w' });
  assert.deepEqual(jobs(), ['1: 4w,6mo', '2: 2w']);
  await page.getByRole('table', { name: 'All backups' }).getByRole('cell', { name: 'job 2', exact: true }).first().waitFor({ timeout: 45_000 });
  await change(page, 'Edit job 2', { Retention: '3w' });
  assert.deepEqual(jobs(), ['1: 4w,6mo', '2: 3w']);
  await change(page, 'Remove job 2');

  const lock = `nas/${readdirSync('nas').find((name) => name.startsWith('db-'))}/write.lock`;
  rmSync(lock);
  mkdirSync(lock);
  cairn('vm', 'schedule', 'run', 'db', '--backup', 'nas');
  await page.getByRole('table', { name: 'Jobs' }).getByText('failed for 1 of 1 VM').waitFor();
  rmSync(lock, { recursive: true });

  await page.goto('/vm?name=db&tab=backups');
  const schedules = page.getByRole('table', { name: 'Schedules' });
  await schedules.getByRole('link', { name: 'From job 1' }).waitFor();
  assert.equal(await schedules.getByRole('button').count(), 0);
  await change(page, 'Add a schedule');
  await schedules.getByRole('button', { name: 'Edit the schedule for nas' }).waitFor();
  assert.equal(await schedules.getByRole('link', { name: 'From job 1' }).count(), 1);

  renameSync('nas', 'unmounted');
  try {
    await page.goto('/backups');
    await page.getByText('The backups in nas cannot be read.').first().waitFor();
    assert.doesNotMatch(await page.getByRole('main').innerText(), /0 backups|There is no backup|10 VMs/);
  } finally {
    renameSync('unmounted', 'nas');
  }
}, REFUSALS));

test('a restore tells what it has left out, and does not offer to replace a namesake', () => visit('/backups', async (page) => {
  const restore = async () => {
    await page.reload();
    await press(page, /^Restore backup .* of other-1$/);
  };
  cairn('vm', 'net', 'set', 'other-1', 'net0', '--net', 'user,forward=tcp:2223:22');
  cairn('rule', 'add', 'apart', 'other-1', 'other-2');
  cairn('backup', 'create', 'other-1');
  await restore();
  await page.getByText('Beside other-1, it gets a new UUID').waitFor();
  await answer(page, {});
  await says(page, /has a new UUID and new MAC addresses.*restored without .*2223.*1 placement rule/);

  cairn('vm', 'rm', 'other-1', '--disks');
  create('other-1');
  await restore();
  await answer(page, { Name: 'other-1' });
  await refuses(page, 'VM other-1 exists: choose another name for “Name”');
  assert.doesNotMatch(await page.getByRole('dialog').innerText(), /This replaces/);
  await answer(page, { Name: 'former' });
  await says(page, 'VM former is restored without 1 placement rule');
}, REFUSALS));
