// @ts-check
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { loaded } from './inspect.mjs';
import { browser, link, origin, visit } from './kit.mjs';

const FIRST_LOAD_BYTES_MAX = 100_000;

test('the first load is small', (t) => visit('/', async (page) => {
  await page.goto(`${origin}/`);
  await loaded(page);
  const { ms, bytes } = await page.evaluate(() => {
    const files = [...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')];
    const bytes = files.reduce((sum, file) => sum + /** @type {PerformanceResourceTiming} */ (file).transferSize, 0);
    return { ms: performance.now(), bytes };
  });
  t.diagnostic(`time: until the web UI shows data (${bytes} bytes): ${Math.round(ms)} ms`);
  assert.ok(bytes <= FIRST_LOAD_BYTES_MAX, `${bytes} bytes`);
}));

test('ten tabs at once all show data', async () => {
  const context = await browser.newContext();
  await (await context.newPage()).goto(link);
  const tabs = await Promise.all(Array.from({ length: 10 }, () => context.newPage()));
  await Promise.all(tabs.map(async (tab) => {
    await tab.goto(`${origin}/machines`);
    await tab.getByRole('cell', { name: 'osd.0', exact: true }).waitFor();
  }));
  await context.close();
});
