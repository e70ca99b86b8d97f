// @ts-check
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { CAIRN, answer, cairn, change, json, row, visit } from './kit.mjs';

test('a pool needs only a name, and is removed only after it was typed', () => visit('/storage', async (page) => {
  const dialog = page.getByRole('dialog');
  await page.getByRole('button', { name: 'Create a pool' }).click();
  await dialog.getByText(/^It keeps 3 copies of everything.* There is room for up to .*iB\.$/).waitFor();
  await answer(page, { Name: 'vms' });
  await dialog.getByRole('alert').filter({ hasText: "'vms'" }).waitFor();
  await dialog.getByLabel('Name').fill('fast');
  await dialog.getByText('cairn pool create fast', { exact: true }).waitFor();
  await page.keyboard.press('Enter');
  await row(page, 'fast').getByRole('cell', { name: '3', exact: true }).waitFor();
  assert.equal(json('pool', 'show', 'fast').size, 3);
  // The focus is back where it was.
  assert.equal(await page.evaluate(() => document.activeElement?.textContent), 'Create a pool');

  cairn('image', 'create', 'fast/disk', '--size', '1MiB');
  const user = spawn(CAIRN, ['nbd', 'serve', 'fast/disk', '--socket', 'fast.sock', '--format', 'json'], { stdio: ['ignore', 'pipe', 'ignore'] });
  // It prints its address when it has opened the image.
  await once(user.stdout, 'data');
  await page.getByRole('button', { name: 'Remove fast' }).click();
  await answer(page, { 'Type fast': 'fas' });
  assert.ok(await dialog.isVisible());
  await answer(page, { 'Type fast': 'fast' });
  await dialog.getByRole('alert').filter({ hasText: "image 'disk' is in use" }).waitFor();
  user.kill();
  await once(user, 'exit');
  await answer(page, {});
  await row(page, 'fast').waitFor({ state: 'detached' });

  // Also what has failed is recorded.
  await page.getByRole('link', { name: 'Activity' }).click();
  await page.getByRole('row', { name: /done cairn pool rm fast --confirm fast$/ }).waitFor();
  await page.getByRole('row', { name: /failed: .* cairn pool create vms$/ }).waitFor();
}, { expected: /409/ }));

test('images are created, resized and removed, with their snapshots', () => visit('/storage', async (page) => {
  await change(page, 'Create an image', { Name: 'disk', 'Size in GiB': '1' });
  await row(page, 'vms/disk').getByRole('cell', { name: '1 GiB' }).waitFor();
  await change(page, 'Resize vms/disk', { 'Size in GiB': '2' });
  await row(page, 'vms/disk').getByRole('cell', { name: '2 GiB' }).waitFor();

  await page.getByRole('table', { name: 'Images', exact: true }).getByRole('link', { name: 'vms/disk' }).click();
  await change(page, 'Create a snapshot', { Name: 'monday' });
  await row(page, 'monday').waitFor();
  const saved = page.waitForEvent('download');
  await page.getByRole('link', { name: 'Download monday' }).click();
  assert.equal((await saved).suggestedFilename(), 'disk@monday.raw');
  await (await saved).cancel();
  await change(page, 'Roll back to monday', { 'Type disk': 'disk' });
  await change(page, 'Remove monday');
  await row(page, 'monday').waitFor({ state: 'detached' });
  await page.goBack();
  await change(page, 'Remove vms/disk', { 'Type disk': 'disk' });
  await row(page, 'vms/disk').waitFor({ state: 'detached' });
  assert.deepEqual(json('image', 'ls', 'vms'), []);
}));

test('a file becomes an image with the same bytes', () => visit('/storage', async (page) => {
  const buffer = Buffer.alloc(9 << 20);
  buffer.write('begin');
  buffer.write('end', buffer.length - 3);
  /** Whether the browser asks before the page is closed, for each piece. @type {boolean[]} */
  const asks = [];
  await page.route('**/data?*', async (route) => {
    asks.push(await page.evaluate(() => !dispatchEvent(new Event('beforeunload', { cancelable: true }))));
    await route.continue();
  });
  await page.getByRole('button', { name: 'Upload a file' }).click();
  await page.getByLabel('File', { exact: true }).setInputFiles({ name: "Al's (1).iso", mimeType: '', buffer: Buffer.alloc(1) });
  await page.getByText(String.raw`cairn image import 'Al'\''s (1).iso' 'vms/Al'\''s (1).iso'`).waitFor();
  await page.getByLabel('File', { exact: true }).setInputFiles({ name: 'debian.iso', mimeType: '', buffer });
  await answer(page, {});
  await row(page, 'vms/debian.iso').getByRole('cell', { name: '9 MiB' }).waitFor();
  assert.deepEqual(asks, [true, true]);
  await page.getByRole('table', { name: 'Images', exact: true }).getByRole('link', { name: 'vms/debian.iso' }).click();
  const link = page.getByRole('link', { name: 'Download', exact: true });
  const { headers } = await page.evaluate(async (url) => {
    const answer = await fetch(url, { method: 'HEAD' });
    return { headers: Object.fromEntries(answer.headers) };
  }, await link.getAttribute('href') ?? '');
  assert.equal(Number(headers['content-length']), buffer.length, 'the browser can tell how far it is');
  const saved = page.waitForEvent('download');
  await link.click();
  assert.ok(readFileSync(await (await saved).path()).equals(buffer));
  cairn('image', 'rm', 'vms/debian.iso');
}));

test('an upload whose browser dies leaves no image, and the next one replaces its rest', async () => {
  const buffer = Buffer.alloc(9 << 20, 'cairn');
  const upload = async (/** @type {import('playwright-core').Page} */ page) => {
    await page.getByRole('button', { name: 'Upload a file' }).click();
    await page.getByLabel('File', { exact: true }).setInputFiles({ name: 'debian.iso', mimeType: '', buffer });
    await answer(page, {});
  };
  await visit('/storage', async (page) => {
    /** @type {Promise<void>} */
    const second = new Promise((seen) => page.route('**/data?*offset=4194304', () => seen()));
    await upload(page);
    await second;
  });
  assert.deepEqual(json('image', 'ls', 'vms'), [{ pool: 'vms', name: 'debian.iso', unfinished: true }]);
  await visit('/storage', async (page) => {
    await row(page, 'vms/debian.iso').getByRole('cell', { name: 'unfinished' }).waitFor();
    // The server does not answer once: the piece is sent again.
    await page.route('**/data?*offset=4194304', (route) => route.abort(), { times: 1 });
    await upload(page);
    await row(page, 'vms/debian.iso').getByRole('cell', { name: '9 MiB' }).waitFor();
    cairn('image', 'export', 'vms/debian.iso', 'again');
    assert.ok(readFileSync('again').equals(buffer));
    await change(page, 'Remove vms/debian.iso', { 'Type debian.iso': 'debian.iso' });

    // One that is cancelled leaves nothing.
    await page.route('**/data?*offset=4194304', async (route) => {
      await page.getByRole('button', { name: 'Cancel' }).click();
      await route.continue();
    });
    await upload(page);
    await page.getByRole('status').filter({ hasText: 'cancelled' }).waitFor();
    assert.deepEqual(json('image', 'ls', 'vms'), []);
  }, { expected: /ERR_FAILED/ });
});

test('what somebody does is left alone while figures change', async () => {
  const names = Array.from({ length: 12 }, (_, at) => `vms/disk-${at}`);
  for (const name of names) cairn('image', 'create', name, '--size', '1MiB');
  await visit('/storage', async (page) => {
    const filter = page.getByLabel('Filter');
    await filter.fill('disk-1');
    await row(page, 'vms/disk-2').waitFor({ state: 'detached' });
    const state = () => page.evaluate(() => ({
      rows: document.querySelectorAll('[aria-label="Images"] tr').length,
      scrolled: scrollY,
      text: /** @type {HTMLInputElement} */ (document.activeElement).value,
      selected: /** @type {HTMLInputElement} */ (document.activeElement).selectionStart,
    }));
    await page.evaluate(() => scrollTo(0, 100));
    await filter.press('Home');
    const before = await state();
    assert.ok(before.scrolled > 0 && before.text === 'disk-1' && before.selected === 0, JSON.stringify(before));
    for (let update = 0; update < 10; update += 1) {
      // The page also asks when it becomes visible: no need to wait for its next time.
      const answered = page.waitForResponse(/api\/v1\/pools/);
      await page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
      await answered;
    }
    assert.deepEqual(await state(), before);
  }, { viewport: { width: 1200, height: 300 } });
  for (const name of names) cairn('image', 'rm', name);
});

test('the busiest image is named, and gets a limit', async () => {
  cairn('image', 'create', 'vms/busy', '--size', '8MiB');
  const load = spawn(CAIRN, ['bench', 'image', 'vms/busy', '--workload', 'randwrite', '--depth', '1', '--duration', '10min'], { stdio: 'ignore' });
  try {
    await visit('/storage', async (page) => {
      await change(page, 'Limits vms', { 'Bytes per second': '500MiB' });
      await page.getByRole('table', { name: 'Busiest images' }).getByRole('link', { name: 'vms/busy' }).click();
      await change(page, 'Limits', { 'Write IOPS': '50' });
      await page.getByText('Write IOPS: 50, Bytes per second: 500 MiB (from its pool)').waitFor();
      await page.getByRole('heading', { name: 'Latency, p99' }).waitFor();
      await page.goto('/activity?tab=log');
      await page.getByRole('table', { name: 'Cluster log' }).getByRole('cell', { name: /^osd\.0 / }).first().waitFor();
    });
  } finally {
    load.kill();
    await once(load, 'exit');
  }
  cairn('pool', 'limit', 'vms', '--clear');
  cairn('image', 'rm', 'vms/busy');
});
