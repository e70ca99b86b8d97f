// @ts-check
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { change, json, row, SOON_MS, visit } from './kit.mjs';

test('a VM is created without a mouse, moves, stops and goes', () => visit('/vms', async (page) => {
  const { keyboard } = page;
  while ((await page.evaluate(() => document.activeElement?.textContent)) !== 'Create a VM') await keyboard.press('Tab');
  await keyboard.press('Enter');
  await keyboard.type('web');
  await keyboard.press('Tab');
  await keyboard.type('1');
  // Past the CD to the memory and the processors, so that there is little to move.
  await keyboard.press('Tab');
  for (const label of ['Memory in GiB', 'CPUs']) {
    await keyboard.press('Tab');
    await keyboard.type('1');
    assert.equal(await page.getByLabel(label).inputValue(), '1');
  }
  await keyboard.press('Enter');
  const web = row(page, 'web');
  await web.getByRole('cell', { name: 'started', exact: true }).waitFor();
  json('vm', 'pause', 'web');
  await web.getByRole('cell', { name: 'paused', exact: true }).waitFor();
  json('vm', 'resume', 'web');
  await web.getByRole('cell', { name: 'running', exact: true }).waitFor();

  const { node } = json('vm', 'show', 'web');
  const other = ['n1', 'n2', 'n3'].find((name) => name !== node) ?? '';
  // On a machine that is too busy, a guest goes on where it was.
  for (let tries = 1; json('vm', 'show', 'web').node === node; tries += 1) {
    assert.ok(tries <= 4, 'it does not move');
    await change(page, 'Migrate web', { To: other });
    for (const end = Date.now() + SOON_MS; json('vm', 'show', 'web').state !== 'started'; await page.waitForTimeout(300)) assert.ok(Date.now() < end);
  }
  await web.getByRole('cell', { name: other, exact: true }).waitFor();
  await web.getByRole('cell', { name: 'started', exact: true }).waitFor();
  await change(page, 'HA settings web', { 'If it fails': 'never' });
  assert.equal(json('vm', 'show', 'web').restart, 'never');
  await change(page, 'Stop web');
  await web.getByRole('cell', { name: 'stopped', exact: true }).waitFor();
  await change(page, 'Remove web', { 'Type web': 'web' });
  await web.waitFor({ state: 'detached' });
}));

test('the VMs with a tag are started together', () => visit('/vms', async (page) => {
  const tags = { a: 'prod', b: 'prod', c: 'test' };
  for (const [name, tag] of Object.entries(tags)) json('vm', 'create', name, '--disk', '1MiB', '--memory', '64MiB', '--tag', tag, '--no-start');
  await page.getByLabel(/^Tag/).selectOption('test');
  await page.getByLabel(/^Tag/).selectOption('prod');
  await page.getByRole('button', { name: 'Bulk action' }).click();
  await page.getByLabel('Select all').check();
  await page.getByRole('button', { name: 'Run', exact: true }).click();
  await page.getByText('2 of 2 VMs done').waitFor();
  assert.deepEqual(Object.keys(tags).map((name) => json('vm', 'show', name).state), ['started', 'started', 'stopped']);
  for (const name of Object.keys(tags)) {
    json('vm', 'stop', name);
    json('vm', 'rm', name, '--disks');
  }
}));

test('a thousand VMs take little of the processor', (t) => visit('/vms', async (page) => {
  const now = Date.now();
  let answers = 0;
  await page.route('**/api/v1/vms', (route) => {
    // Each answer changes every row.
    const since_ms = now - 60_000 * (answers += 1);
    return route.fulfill({ json: Array.from({ length: 1000 }, (_, at) => ({ name: `vm-${at}`, state: 'started', node: 'n1', since_ms: since_ms - 1000 * at, reason: 'it runs', tags: [] })) });
  });
  // A search by role computes the accessible name of each cell, on the thread that is to draw them.
  await page.waitForFunction(() => document.querySelector('main table')?.textContent?.includes('vm-999'), null, { polling: 250 });
  const devtools = await page.context().newCDPSession(page);
  // Time of the processor: others may use it as well.
  await devtools.send('Performance.enable', { timeDomain: 'threadTicks' });
  const busy = async () => (await devtools.send('Performance.getMetrics')).metrics.find(({ name }) => name === 'TaskDuration')?.value ?? 0;
  const refreshes = async (/** @type {number} */ count) => {
    for (const last = answers + count, end = Date.now() + SOON_MS; answers < last; await page.waitForTimeout(50)) assert.ok(Date.now() < end, 'it asks no more');
  };
  // Past the first layout.
  await refreshes(2);
  const [before, answered] = [await busy(), answers];
  await refreshes(4);
  // The page asks less often than each second. This is its share if it did.
  const share = (await busy() - before) / (answers - answered);
  t.diagnostic(`${Math.round(share * 100)} % of a processor`);
  assert.ok(share <= 0.15, `${share}`);
}));
