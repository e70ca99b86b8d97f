// @ts-check
/** What the checks share: commands of the cluster, its page, and a browser that reports what goes wrong.
 *
 * They run on the machine n1 of a cluster, in its directory. `CAIRN` is the program, `CAIRN_BROWSER_TOOLS` the folder where `./test` installs
 * the packages of `package.json`. With `CAIRN_PAGE`, the page's files come from that folder instead of the program: so a change needs
 * no build. */
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';

export const { CAIRN = 'cairn' } = process.env;
const { CAIRN_BROWSER_TOOLS: tools, CAIRN_PAGE: files } = process.env;
export const require = createRequire(`${tools}/package.json`);
/** @type {typeof import('playwright-core')} */
const { chromium } = require('playwright-core');

/** Longest wait for something that happens soon, on a busy machine. */
export const SOON_MS = 60_000;

/** Runs a command that must succeed. @param {...string} words */
export const cairn = (...words) => execFileSync(CAIRN, words, { encoding: 'utf8' });

/** The answer of a command as an object. @param {...string} words */
export const json = (...words) => JSON.parse(cairn(...words, '--format', 'json'));

/** `cairn ui` and the link that it prints. */
async function serve() {
  const server = spawn(CAIRN, ['ui', '--port', '0', '--format', 'json'], { stdio: ['ignore', 'pipe', 'inherit'] });
  let printed = '';
  for await (const line of createInterface(server.stdout)) if ((printed += line).includes('}')) break;
  return { server, link: /** @type {string} */ (JSON.parse(printed).url) };
}

export const { server, link } = await serve();
export const { origin } = new URL(link);
export const browser = await chromium.launch({
  executablePath: execFileSync('which', ['chromium'], { encoding: 'utf8' }).trim(),
  // An emulated graphics card costs more than drawing without one.
  args: ['--disable-gpu', '--disable-software-rasterizer'],
});

/** Ends everything, so that this process ends as well. */
export async function close() {
  await browser.close();
  server.kill();
}

/** Opens a screen in a browser of its own, passes it to `check`, and fails if the page has reported an error or asked another origin.
 * @param {string} path @param {(page: import('playwright-core').Page) => Promise<void>} check
 * @param {import('playwright-core').BrowserContextOptions & { expected?: RegExp }} [options] `expected` is an error that belongs to the check.
 * `baseURL` is that of a machine where one has to sign in, instead of `cairn ui`. */
export async function visit(path, check, { expected, baseURL = origin, ...options } = {}) {
  const context = await browser.newContext({ baseURL, ignoreHTTPSErrors: true, viewport: { width: 1200, height: 800 }, ...options });
  /** @type {string[]} */
  const wrong = [];
  context.on('console', (message) => message.type() === 'error' && !expected?.test(message.text()) && wrong.push(message.text()));
  context.on('weberror', (error) => wrong.push(String(error.error())));
  context.on('request', (request) => new URL(request.url()).origin === baseURL || wrong.push(`asked ${request.url()}`));
  if (files) {
    await context.route('**/page/**', (route) => route.fulfill({ path: route.request().url().replace(`${baseURL}/page`, files) }));
    // Not the link itself, which leaves the cookie, and not where the server leads to who has to sign in.
    if (baseURL === origin) await context.route((url) => !url.search.includes('key=') && !/^\/(api|page)\//.test(url.pathname), (route) => route.fulfill({ path: `${files}/index.html` }));
  }
  const page = await context.newPage();
  page.setDefaultTimeout(SOON_MS);
  try {
    await page.goto(baseURL === origin ? `${path}${new URL(link).search}` : path);
    await page.getByRole('heading', { level: 1 }).waitFor();
    await check(page);
  } finally {
    await context.close();
  }
  assert.deepEqual(wrong, []);
}

/** Enters values into the open dialog, by their labels, and confirms them. The dialog closes if the change succeeds.
 * @param {import('playwright-core').Page} page @param {Record<string, string | boolean>} values */
export async function answer(page, values) {
  const dialog = page.getByRole('dialog');
  for (const [label, value] of Object.entries(values)) {
    const field = dialog.getByLabel(label, { exact: true });
    if (typeof value === 'boolean') await field.setChecked(value);
    else if (await field.evaluate((element) => element.localName === 'select')) await field.selectOption(value);
    else await field.fill(value);
  }
  await dialog.locator('button[type=submit]').click();
}

/** Presses a button, answers its question, and waits until the page says that it is done.
 * @param {import('playwright-core').Page} page @param {string} button @param {Record<string, string | boolean>} [values] */
export async function change(page, button, values = {}) {
  await page.getByRole('button', { name: button, exact: true }).click();
  await answer(page, values);
  const dialog = page.getByRole('dialog');
  // Either it closes, or it says what is wrong.
  await dialog.getByRole('alert').filter({ hasText: /./ }).or(page.locator('dialog:not([open])')).first().waitFor({ state: 'attached' });
  assert.equal(await dialog.isVisible() ? await dialog.getByRole('alert').innerText() : '', '', button);
}

/** The row of a table that begins with a text. A busy image is listed twice. @param {import('playwright-core').Page} page @param {string} name */
export const row = (page, name) => page.getByRole('table', { name: /^(?!Busiest images)/ }).getByRole('row').filter({ has: page.getByRole('cell', { name, exact: true }).first() });

/** All screens, as the menu names them. @param {import('playwright-core').Page} page */
export const screens = (page) => page.getByRole('navigation').getByRole('link').evaluateAll((links) => links.map((link) => link.getAttribute('href') ?? ''));
