// @ts-check
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { loaded } from './inspect.mjs';
import { cairn, json, server, SOON_MS, visit } from './kit.mjs';

test('a lost OSD is named with the next step, and all is well when it is back', () => visit('/', async (page) => {
  const well = page.getByRole('heading', { name: 'All is well' });
  await well.waitFor();
  const { osds: [osd] } = json('node', 'ls').find((/** @type {any} */ node) => node.name === 'n1');
  cairn('dev', 'stop', `osd.${osd}`, '--dir', 'cluster');
  await page.getByRole('heading', { name: /attention/ }).waitFor();
  const problem = page.locator('section', { hasText: `osd.${osd}` });
  await problem.locator('code').first().waitFor();
  cairn('dev', 'start', `osd.${osd}`, '--dir', 'cluster');
  const until = performance.now() + SOON_MS;
  while (!(await well.isVisible())) {
    const text = await page.getByRole('main').innerText();
    for (const [, percent] of text.matchAll(/([\d.]+) %/g)) assert.ok(Number(percent) <= 100, text);
    assert.ok(performance.now() < until, text);
    await sleep(100);
  }
}));

test('a page whose server stands still says that it is old, and goes on by itself', () => visit('/', async (page) => {
  const alert = page.getByRole('alert');
  // A request that the server has begun would time out while it is stopped. So new ones are held, and the others end first.
  await loaded(page);
  const requests = await page.evaluateHandle(() => {
    const [send, state] = [fetch, { begun: 0, open: 0, gate: Promise.resolve(), release: () => {} }];
    window.fetch = async (...request) => {
      await state.gate;
      state.begun += 1;
      state.open += 1;
      return send(...request).finally(() => { state.open -= 1; });
    };
    return state;
  });
  await page.waitForFunction((state) => state.begun > 0, requests);
  await requests.evaluate((state) => { state.gate = new Promise((release) => { state.release = release; }); });
  await page.waitForFunction((state) => state.open === 0, requests);
  server.kill('SIGSTOP');
  try {
    await requests.evaluate((state) => state.release());
    await alert.filter({ hasText: 'what you see is old' }).waitFor();
  } finally {
    server.kill('SIGCONT');
  }
  await alert.waitFor({ state: 'hidden' });
}));
