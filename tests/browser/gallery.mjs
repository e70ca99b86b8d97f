/** @file Every screen with the made-up clusters of `sample.mjs`. It takes the page from this checkout, and needs no build. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { createRequire } from 'node:module';
import { after, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { inspect } from './inspect.mjs';
import { sample } from './sample.mjs';

/** @type {typeof import('playwright-core')} */
const { chromium } = createRequire(`${process.env.CAIRN_BROWSER_TOOLS}/package.json`)('playwright-core');
const browser = await chromium.launch({ executablePath: execFileSync('which', ['chromium'], { encoding: 'utf8' }).trim() });
after(() => browser.close());

const FILES = fileURLToPath(new URL('../../crates/api/src/ui', import.meta.url));
/** Names and addresses, and the button that opens a dialog. The console needs a guest: `tour.mjs` has it. */
const SCREENS = [
  ['overview', '/'],
  ...['vms', 'machines', 'storage', 'iscsi', 'backups', 'rules', 'figures', 'activity', 'users'].map((name) => [name, `/${name}`]),
  ['image', '/image?name=vms/web-1'],
  ...['summary', 'hardware', 'snapshots', 'backups', 'ha', 'timeline'].map((tab) => [`vm-${tab}`, `/vm?name=web-1&tab=${tab}`]),
  ...['summary', 'vms', 'network', 'disks', 'timeline', 'logs', 'shell'].map((tab) => [`machine-${tab}`, `/machine?name=n1&tab=${tab}`]),
  ['create', '/vms', 'Create a VM'],
  ['bulk', '/vms', 'Bulk action'],
  ['bridge', '/machine?name=n1&tab=network', 'Create a bridge'],
  ['bond', '/machine?name=n1&tab=network', 'Create a bond'],
  ['pool', '/storage', 'Edit'],
  ['tasks', '/vms', 'Tasks: 1 running'],
  ['rule', '/rules', 'Add a rule'],
];

/**
 * Passes a page to `check`, and fails if it has had an error. No request leaves the browser.
 * @param {ReturnType<typeof sample>} answer
 * @param {import('playwright-core').BrowserContextOptions} options
 * @param {(page: import('playwright-core').Page) => Promise<void>} check
 */
async function show(answer, options, check) {
  const context = await browser.newContext({ baseURL: 'http://localhost', viewport: { width: 1440, height: 900 }, ...options });
  /** @type {string[]} */
  const errors = [];
  context.on('weberror', (error) => errors.push(String(error.error().stack)));
  await context.route('**', (route) => {
    const url = new URL(route.request().url());
    if (!url.pathname.startsWith('/api/')) return route.fulfill({ path: FILES + (url.pathname.startsWith('/page/') ? url.pathname : '/page/index.html') });
    const json = answer(url);
    return route.fulfill(json ? { json } : { status: 503, json: { detail: 'no mgr is active' } });
  });
  try {
    await check(await context.newPage());
  } finally {
    await context.close();
    assert.deepEqual(errors, []);
  }
}

/**
 * Opens and inspects each screen.
 * @param {import('playwright-core').Page} page
 * @param {string} variant
 * @param {(name: string) => Promise<void>} [check]
 */
async function browse(page, variant, check) {
  for (const [name, path, button] of SCREENS) {
    await page.goto(path);
    if (button) await page.getByText(button, { exact: true }).click();
    if (name === 'create') await page.getByRole('dialog').getByLabel('ISO or image').selectOption('vms/debian-13.qcow2');
    if (name === 'tasks') await page.getByRole('table', { name: 'Recent tasks' }).waitFor();
    await inspect(page, `${name}-${variant}`);
    await check?.(name);
  }
}

for (const size of [3, 300]) {
  for (const colorScheme of /** @type {const} */ (['light', 'dark'])) {
    test(`every screen with ${size} VMs, ${colorScheme}`, () => show(sample(size), { colorScheme }, (page) => browse(page, `${size}-${colorScheme}`)));
  }
}

test('text of users and guests stays text, and every screen fits a phone', async () => {
  const text = '<u>R&amp;D</u>';
  /** @type {string[]} */
  const showing = [];
  await show(sample(3, text), { viewport: { width: 360, height: 740 } }, (page) => browse(page, 'phone', async (name) => {
    assert.equal(await page.locator('u').count(), 0, name);
    if (await page.getByText(text).count()) showing.push(name);
  }));
  assert.deepEqual(showing, ['overview', 'storage', 'backups', 'activity', 'image', 'vm-summary', 'vm-snapshots', 'vm-backups', 'machine-logs', 'create', 'pool', 'tasks']);
});

test('a problem leads to its machine, and a damaged backup hides no button', () => show(sample(300), {}, async (page) => {
  await page.goto('/backups');
  const box = await page.getByRole('button', { name: /^Restore/ }).first().boundingBox();
  assert.ok(box && box.x + box.width <= 1440);
  await page.getByRole('banner').getByRole('link', { name: '3 things need attention' }).click();
  assert.equal(await page.getByText('cairn node rm n8').innerText(), 'cairn node rm n8', 'advice is given once');
  await page.getByRole('link', { name: 'Open n8' }).click();
  await page.getByRole('heading', { name: 'n8' }).waitFor();
}));

test('the tree finds one VM of 300, whose page works without metrics', () => {
  const answer = sample(300);
  return show((url) => !url.pathname.endsWith('/figures') && answer(url), {}, async (page) => {
    await page.goto('/');
    const tree = page.getByRole('complementary');
    await tree.getByRole('link', { name: 'n8 down' }).waitFor();
    assert.equal(await tree.getByRole('link').count(), 8, 'only the machines');
    await tree.getByRole('searchbox').fill('WEB-1');
    await tree.getByRole('link', { name: 'web-1', exact: true }).click();
    await page.getByText('Not available: no mgr is active').waitFor();
    await page.getByText('br0, VLAN 20').waitFor();
  });
});

test('a chart has round marks, and a gap where nothing is known', () => {
  const answer = sample(3);
  const mean = [0, 3 * 2 ** 30, null, 2 ** 30, 2 ** 30];
  const metrics = { parts: [], step_s: 900, end_ms: Date.UTC(2025, 0, 1, 12, 5), series: { used_bytes: { mean, max: mean } } };
  return show((url) => (url.pathname.endsWith('/figures') ? metrics : answer(url)), { timezoneId: 'Asia/Kolkata' }, async (page) => {
    await page.goto('/figures');
    const chart = page.getByRole('img', { name: 'Space in use: now 1 GiB, at most 3 GiB' });
    assert.equal(await chart.locator('.mean').getAttribute('d'), 'M0 100.0L0 100.0L1 0.0M3 66.7L3 66.7L4 66.7');
    assert.deepEqual(await chart.locator('text').allTextContents(), ['0 B', '1 GiB', '2 GiB', '3 GiB', '17:30', '17:15', '17:00', '16:45']);
  });
});
