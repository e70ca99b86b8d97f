/** @file What must hold for every screen. With `CAIRN_PICTURES`, each one is also saved to that folder. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';

const { CAIRN_BROWSER_TOOLS: tools, CAIRN_PICTURES: pictures } = process.env;
const axe = readFileSync(createRequire(`${tools}/package.json`).resolve('axe-core/axe.min.js'), 'utf8');

/**
 * Waits for all parts of a screen.
 * @param {import('playwright-core').Page} page
 */
export const loaded = (page) => page.locator('main:has(h1):not(:has(.loading))').waitFor();

/**
 * Waits until a screen has loaded. Fails if it shows a missing value, is too wide, or if axe finds something serious.
 * @param {import('playwright-core').Page} page
 * @param {string} name
 */
export async function inspect(page, name) {
  await loaded(page);
  if (pictures) await page.screenshot({ path: `${pictures}/${name}.png` });
  assert.doesNotMatch(await page.locator('body').innerText(), /undefined|NaN|\bnull\b|\[object|Not available/, name);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is too wide`);
  if (await page.evaluate(() => !('axe' in window))) await page.evaluate(axe);
  /** @type {{ impact: string, help: string, nodes: { html: string }[] }[]} */
  const violations = await page.evaluate(async () => (await /** @type {any} */ (window).axe.run({ resultTypes: ['violations'] })).violations);
  const serious = violations.filter(({ impact }) => ['serious', 'critical'].includes(impact));
  assert.deepEqual(serious.map(({ help, nodes }) => `${name}: ${help}: ${nodes[0].html}`), []);
}
