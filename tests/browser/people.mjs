// @ts-check
/** Those who sign in, at any machine of the cluster. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { loaded } from './inspect.mjs';
import { browser, cairn, json, screens, visit } from './kit.mjs';

/** Wrong passwords that cost no time. */
const FREE_ATTEMPTS = 5;
/** Time after which a page must say that it is old. */
const OLD_MS_MAX = 5000;

/** @param {import('playwright-core').Page} page @param {string} name @param {string} password */
async function signIn(page, name, password) {
  await page.getByLabel('Name').fill(name);
  await page.getByLabel('Password').fill(password);
  await page.getByRole('button', { name: 'Sign in' }).click();
}

describe('people who sign in', () => {
  /** @type {{ name: string, mgr: string, baseURL: string }[]} */
  const machines = json('node', 'ls').map((/** @type {any} */ { name, address, mgr }) => ({ name, mgr, baseURL: `https://${address}:7180` }));
  const [{ baseURL }] = machines;
  /** Their passwords. */
  let [anna, ben] = ['', ''];

  before(async () => {
    cairn('image', 'create', 'vms/seen', '--size', '1MiB');
    [anna, ben] = [['anna', 'operator'], ['ben', 'viewer']].map(([name, role]) => json('user', 'create', name, '--role', role).password);
    const context = await browser.newContext({ ignoreHTTPSErrors: true });
    for (const machine of machines) {
      // Mgrs listen as soon as they know of a user.
      while (!(await context.request.get(`${machine.baseURL}/login`).catch(() => null))) await sleep(200);
    }
    await context.close();
  });
  after(() => {
    ['anna', 'ben'].forEach((name) => cairn('user', 'rm', name));
    cairn('image', 'rm', 'vms/seen');
  });

  test('too many wrong passwords have to wait, and the right one leads to the screen that was asked for', () => visit('/image?name=vms%2Fseen', async (page) => {
    const alert = page.getByRole('alert');
    for (let attempt = 0; attempt < FREE_ATTEMPTS; attempt += 1) {
      const answered = page.waitForResponse('**/login');
      await signIn(page, 'anna', 'wrong');
      await answered;
      await alert.filter({ hasText: 'wrong name or password' }).waitFor();
    }
    await signIn(page, 'anna', anna);
    await alert.filter({ hasText: /^too many wrong passwords: try again in \d+ s$/ }).waitFor();
    const wait_s = Number((await alert.innerText()).match(/\d+/));
    await page.waitForTimeout(wait_s * 1000);
    await signIn(page, 'anna', anna);
    await page.waitForURL(`${baseURL}/image?name=vms%2Fseen`);

    // A link that leads elsewhere after signing in is ignored.
    await page.goto('/login?next=//127.0.0.1:1/');
    await signIn(page, 'anna', anna);
    await page.waitForURL(`${baseURL}/`);
  }, { baseURL, expected: /401|429/ }));

  test('every machine shows the same page, also those whose mgr is a standby', async () => {
    assert.deepEqual(machines.map(({ mgr }) => mgr).sort(), ['active', 'standby', 'standby']);
    await Promise.all(machines.map((machine) => visit('/', async (page) => {
      await signIn(page, 'anna', anna);
      await page.getByRole('heading', { name: 'All is well' }).waitFor();
      for (const { name } of machines) await page.getByText(`${name}: yes`).waitFor();
    }, { baseURL: machine.baseURL })));
  });

  test('a viewer is offered no change, and each one is refused', () => visit('/', async (page) => {
    await signIn(page, 'ben', ben);
    await page.getByRole('heading', { name: 'All is well' }).waitFor();
    for (const path of [...await screens(page), '/image?name=vms%2Fseen']) {
      await page.goto(path);
      await loaded(page);
      assert.deepEqual(await page.getByRole('main').getByRole('button').allInnerTexts(), [], path);
      assert.equal(await page.getByRole('link', { name: 'Download' }).count(), 0, path);
    }
    /** All changes that the API has. */
    const answers = await page.evaluate(async () => {
      const { paths } = await (await fetch('/api/openapi.json')).json();
      const all = Object.entries(paths).flatMap(([path, methods]) => Object.keys(methods).map((method) => ({ method: method.toUpperCase(), path: path.replaceAll(/\{\w+\}/g, 'x') })));
      const changes = all.filter(({ method, path }) => method !== 'GET' && !/\/(login|logout)$|\/me\b/.test(path));
      return Promise.all(changes.map(async ({ method, path }) => `${(await fetch(path, { method })).status} ${method} ${path}`));
    });
    assert.ok(answers.length > 20, answers.join('\n'));
    assert.deepEqual(answers.filter((answer) => !answer.startsWith('403')), []);

    // A session that has ended leads to the form, and then back.
    await page.goto('/machines');
    await page.getByRole('heading', { name: 'Machines and disks' }).waitFor();
    const { password } = json('user', 'passwd', 'ben');
    await page.getByRole('heading', { name: 'Sign in' }).waitFor();
    await signIn(page, 'ben', password);
    await page.getByRole('heading', { name: 'Machines and disks' }).waitFor();
  }, { baseURL, expected: /40[13]/ }));

  test('a page whose mgr dies says that it is old, and goes on by itself', () => visit('/', async (page) => {
    await signIn(page, 'anna', anna);
    await page.getByRole('heading', { name: 'All is well' }).waitFor();
    const alert = page.getByRole('alert');
    cairn('dev', 'kill', 'mgr.n1', '--dir', 'cluster');
    const killed = performance.now();
    await alert.filter({ hasText: 'what you see is old' }).waitFor();
    const after_ms = performance.now() - killed;
    assert.ok(after_ms <= OLD_MS_MAX, `${after_ms} ms`);
    cairn('dev', 'start', 'mgr.n1', '--dir', 'cluster');
    await alert.waitFor({ state: 'hidden' });
    await page.getByRole('heading', { name: 'All is well' }).waitFor();
  }, { baseURL, expected: /ERR_/ }));
});
