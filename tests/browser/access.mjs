// @ts-check
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { loaded } from './inspect.mjs';
import { require, screens, visit } from './kit.mjs';

const axe = readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');

for (const colorScheme of /** @type {const} */ (['light', 'dark'])) {
  test(`every screen can be used by everybody, ${colorScheme} and on a phone`, () => visit('/', async (page) => {
    for (const path of await screens(page)) {
      await page.goto(path);
      await loaded(page);
      await page.evaluate(axe);
      const found = await page.evaluate(() => /** @type {any} */ (window).axe.run({ resultTypes: ['violations'] }));
      const serious = found.violations.filter((/** @type {any} */ rule) => ['serious', 'critical'].includes(rule.impact));
      assert.deepEqual(serious.map((/** @type {any} */ rule) => `${path}: ${rule.help}: ${rule.nodes[0].html}`), []);
      const width = await page.evaluate(() => document.documentElement.scrollWidth);
      assert.ok(width <= 360, `${path} is ${width} px wide`);
    }
  }, { colorScheme, bypassCSP: true, viewport: { width: 360, height: 740 } }));
}

test('all screens are reached by keyboard, and the focus is visible', () => visit('/', async (page) => {
  const paths = await screens(page);
  await page.keyboard.press('Tab');
  await page.getByRole('link', { name: 'Skip to content' }).waitFor();
  for (const path of paths) {
    await page.keyboard.press('Tab');
    const focused = await page.evaluate(() => ({
      path: document.activeElement?.getAttribute('href'),
      outline: getComputedStyle(/** @type {Element} */ (document.activeElement)).outlineStyle,
    }));
    assert.deepEqual(focused, { path, outline: 'solid' });
  }
  await page.keyboard.press('Enter');
  await page.waitForURL(`**${paths.at(-1)}`);
}));
