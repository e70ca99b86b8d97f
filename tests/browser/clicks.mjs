// @ts-check
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { loaded } from './inspect.mjs';
import { cairn, json, visit } from './kit.mjs';

test('every link leads somewhere, and every button asks before it changes anything', async (t) => {
  cairn('image', 'create', 'vms/clicked', '--size', '1MiB');
  cairn('image', 'snap', 'create', 'vms/clicked@now');
  const done = () => [json('user', 'log').length, json('task', 'ls').length];
  const before = done();
  let buttons = 0;
  await visit('/', async (page) => {
    const dialog = page.getByRole('dialog');
    const paths = new Set(['/']);
    // It grows meanwhile.
    for (const path of paths) {
      await page.goto(path);
      await loaded(page);
      // The busiest images of the last seconds include those that earlier tests have removed.
      const busiest = page.getByRole('table', { name: 'Busiest images' }).getByRole('link');
      const targets = (/** @type {Element[]} */ found) => found.map((link) => link.getAttribute('href') ?? '');
      const past = await busiest.evaluateAll(targets);
      const links = (await page.locator('a[href^="/"]:not([download])').evaluateAll(targets)).filter((link) => !past.includes(link));
      // Each chart leads to all others, with each period: those of the first one are enough. So are the tabs of one machine.
      if (!/^\/figures\?|^\/machine\?name=n[23]/.test(path)) links.forEach((link) => paths.add(link));
      const all = page.getByRole('main').getByRole('button');
      for (let at = 0; at < await all.count(); at += 1) {
        await all.nth(at).click();
        await dialog.getByRole('heading', { level: 2 }).waitFor();
        await page.keyboard.press('Escape');
        await dialog.waitFor({ state: 'hidden' });
        buttons += 1;
      }
    }
    t.diagnostic(`${paths.size} links, ${buttons} buttons`);
    assert.ok(paths.size > 15 && buttons > 20);
  });
  assert.deepEqual(done(), before);
  cairn('image', 'snap', 'rm', 'vms/clicked@now');
  cairn('image', 'rm', 'vms/clicked');
});
