/** @file The page of a VM. What its dialogs do is read back by commands. The VM stays stopped, so this is quick. */
import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { resolve } from 'node:path';
import { test } from 'node:test';
import { inspect } from './inspect.mjs';
import { answer, cairn, change, json, row, visit } from './kit.mjs';

const KEY = 'ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f anna@laptop';
const NOTE = '<u>before</u> the `upgrade`';

test('a VM from a cloud image gets other hardware, a rule, a snapshot, a clone and a backup', () => visit('/vms', async (page) => {
  const main = page.getByRole('main');
  const tab = (/** @type {string} */ name) => main.getByRole('navigation').getByRole('link', { name }).click();
  const cell = (/** @type {string} */ first, /** @type {string} */ name) => row(page, first).getByRole('cell', { name, exact: true }).waitFor();
  const label = async (/** @type {RegExp} */ name) => await main.getByRole('button', { name }).getAttribute('aria-label') ?? '';
  /** @type {string[]} */
  const conflicts = [];
  page.on('response', (response) => response.status() === 409 && conflicts.push(new URL(response.url()).pathname));
  for (const image of ['vms/cloud', 'vms/rescue.iso']) cairn('image', 'create', image, '--size', '1MiB');
  mkdirSync('nas');
  cairn('backup', 'target', 'add', 'nas', '--path', resolve('nas'));

  await main.getByRole('button', { name: 'Create a VM' }).click();
  await answer(page, { Name: 'my vm', 'ISO or image': 'vms/cloud' });
  const failure = await page.getByRole('dialog').getByRole('alert').filter({ hasText: /./ }).boundingBox();
  const cancel = page.getByRole('button', { name: 'Cancel' });
  assert.ok(failure && failure.y + failure.height <= Number((await cancel.boundingBox())?.y), 'the failure is in sight');
  await cancel.click();
  await change(page, 'Create a VM', {
    Name: 'shop', 'ISO or image': 'vms/cloud', 'Disk in GiB': '', 'SSH public keys': KEY, 'IP address': '10.0.2.15/24', 'Port forwards': 'tcp:2222:22', 'Start it now': false,
  });
  await page.getByRole('complementary').getByRole('link', { name: 'shop' }).click();
  await tab('Hardware');
  await main.getByText('1 key').waitFor();
  await change(page, 'Edit keys and addresses', { Gateway: '10.0.2.2' });
  for (const address of ['10.0.2.2', '10.0.2.15/24']) await main.getByText(address).waitFor();
  await change(page, 'Edit the system', { 'Memory in GiB': '0.5' });
  await main.getByText('512 MiB').waitFor();
  await change(page, 'Edit the options', { Watchdog: false });
  await main.locator('dl', { hasText: 'Guest agentonWatchdogoff' }).waitFor();
  await change(page, 'Resize vms/shop', { 'New size in GiB': '0.125' });
  await change(page, 'Edit vms/shop', { 'IOPS limit': '500', 'Bandwidth limit in MiB/s': '10' });
  await cell('vms/shop', '128 MiB');
  await cell('vms/shop', '500 IOPS, 10 MiB/s');
  await change(page, 'Add a disk', { Image: 'vms/cloud' });
  await cell('vms/cloud', 'disk1');
  await change(page, 'Boot order', { First: 'disk1' });
  assert.equal(json('vm', 'show', 'shop').disks[0].image, 'vms/cloud');
  await change(page, 'Detach vms/cloud');
  await change(page, 'Move to a pool', { Pool: 'vms' });
  await change(page, 'Insert a CD', { Image: 'vms/rescue.iso' });
  await change(page, 'Eject vms/rescue.iso');
  await change(page, 'Edit net0', { Model: 'e1000' });
  await row(page, 'Intel E1000').getByText('2222').waitFor();
  await change(page, 'Add a network device', { 'MAC address': '02:00:00:00:00:07' });
  await cell('net1', '02:00:00:00:00:07');
  await inspect(page, 'hardware');
  await change(page, 'Remove net1');

  await tab('Firewall');
  await change(page, 'Add a rule', { Ports: '22, 8000-8099', Network: '192.0.2.0/24', Comment: NOTE });
  await cell('1 of this VM', NOTE);
  const [{ ports, network }] = json('firewall', 'ls', '--vm', 'shop');
  assert.deepEqual([ports, network], [['22', '8000-8099'], '192.0.2.0/24']);
  await inspect(page, 'firewall');
  await change(page, 'Remove rule 1 of this VM');
  await change(page, 'Edit source filter', { 'Further sources': '192.0.2.7' });
  assert.deepEqual(json('vm', 'show', 'shop').firewall, { source_filter: true, allowed_sources: ['192.0.2.7/32'], rules: [] });

  await tab('HA rules');
  await change(page, 'Add a rule', { n1: '5', n3: '15' });
  const [{ rule, nodes }] = json('rule', 'ls');
  assert.deepEqual(nodes, { n1: 5, n3: 15 });
  await change(page, `Remove rule ${rule}`);

  await tab('Snapshots');
  await change(page, 'Take a snapshot', { Name: 'monday', Note: NOTE });
  await cell('monday', NOTE);
  cairn('vm', 'set', 'shop', '--cpus', '3');
  cairn('vm', 'set', 'shop', '--attach', 'vms/cloud', '--detach', 'vms/shop');
  await page.reload();
  await page.getByRole('button', { name: 'Roll back to monday' }).click();
  await answer(page, { 'Type shop': 'shop' });
  await page.getByRole('dialog').getByRole('alert').filter({ hasText: 'or add “Also overwrite' }).waitFor();
  await cancel.click();
  cairn('vm', 'disk', 'add', 'shop', '--image', 'vms/shop');
  await change(page, 'Roll back to monday', { 'Type shop': 'shop' });
  assert.equal(json('vm', 'show', 'shop').cpus, 2);
  await change(page, 'Clone from monday', { Name: 'twin' });
  await page.goto('/image?name=vms/twin');
  await change(page, 'Flatten');
  await change(page, 'Rename', { 'New name': 'twin-system' });
  await main.getByRole('heading', { name: 'vms/twin-system' }).waitFor();
  await page.goto('/vm?name=shop&tab=snapshots');
  await change(page, 'Remove snapshot monday');

  await tab('Backups');
  await change(page, 'Back up now', { Note: NOTE });
  await change(page, await label(/^Verify/));
  await cell(NOTE, 'verified');
  await change(page, await label(/^Restore/));
  await inspect(page, 'backups');
  await change(page, await label(/^Remove backup/));
  await change(page, 'Add a schedule');
  await change(page, 'Edit the schedule for nas', { Retention: '7d,4w,6mo' });
  await cell('7d,4w,6mo', 'nas');
  await change(page, 'Edit the schedule for nas', { Interval: '1h' });
  const [{ every_ms, keep }] = json('vm', 'schedule', 'ls');
  assert.deepEqual([every_ms, keep], [3_600_000, '7d,4w,6mo']);
  assert.equal(await main.getByRole('button', { name: 'Add a schedule' }).count(), 0, 'it would replace this one');
  await change(page, 'Remove the schedule for nas');

  await page.getByRole('complementary').getByRole('link', { name: 'twin' }).click();
  await change(page, 'Rename twin', { 'New name': 'base' });
  await main.getByRole('heading', { name: 'base' }).waitFor();
  await change(page, 'Convert to template');
  await change(page, 'Convert to VM');
  for (const name of ['base', 'shop-restored', 'shop']) await change(page, `Remove ${name}`, { [`Type ${name}`]: name, 'Delete its disks and snapshots': true });
  assert.deepEqual(json('vm', 'ls'), []);
  for (const image of ['vms/cloud', 'vms/rescue.iso']) cairn('image', 'rm', image);
  await page.goto('/backups');
  await page.getByRole('button', { name: 'Remove target nas', exact: true }).click();
  await answer(page, {});
  // Its backups are encrypted, so the dialog asks once more.
  await answer(page, { 'I have its key': true });
  await page.getByRole('dialog').waitFor({ state: 'hidden' });
  assert.deepEqual(conflicts, ['/api/v1/actions/vm/snap/rollback', '/api/v1/actions/backup/target/rm']);
  // A request for a VM may be under way while it is renamed or removed.
}, { expected: /status of (404|409|422)/ }));
