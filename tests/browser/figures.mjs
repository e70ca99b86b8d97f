// @ts-check
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { visit } from './kit.mjs';

test('figures are recorded and drawn', () => visit('/figures', async (page) => {
  const space = page.getByRole('img', { name: /^Space in use: now .*, at most .*/ });
  await space.waitFor();
  const line = await space.locator('.mean').getAttribute('d');
  assert.match(line ?? '', /^M[\d.]+ [\d.]+/);
  await page.getByRole('link', { name: 'osd.0' }).click();
  await page.getByRole('heading', { name: 'Metrics of osd.0' }).waitFor();
  await page.getByRole('link', { name: 'Year' }).click();
  await page.getByRole('img', { name: /^Commit latency: now .* ms/ }).waitFor();
}));
