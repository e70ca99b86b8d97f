// @ts-check
import assert from 'node:assert/strict';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { answer, browser, cairn, change, json, row, SOON_MS, visit } from './kit.mjs';

/** The secret that the open dialog shows. @param {import('playwright-core').Page} page */
async function shown(page) {
  const dialog = page.getByRole('dialog', { name: /^(Password of|Token) / });
  const secret = await dialog.locator('code').innerText();
  await dialog.getByRole('button', { name: 'Close' }).click();
  await dialog.waitFor({ state: 'hidden' });
  return secret;
}

/** Presses a button, answers its question, and returns the secret that is shown then.
 * @param {import('playwright-core').Page} page @param {string} button @param {Record<string, string>} [values] */
async function secret(page, button, values) {
  await page.getByRole('button', { name: button, exact: true }).click();
  await answer(page, values ?? {});
  return shown(page);
}

test('an admin lets somebody in, who sees only what their role says', async () => {
  cairn('pool', 'create', 'open', '--size', '1');
  cairn('pool', 'create', 'closed', '--size', '1');
  let password = '';
  await visit('/users', async (page) => {
    await secret(page, 'Create a user', { Name: 'ben', Role: 'operator' });
    assert.deepEqual(json('user', 'ls')[0].roles, [{ path: '/', role: 'operator' }]);
    await change(page, 'Change role ben', { Role: 'viewer', 'Only for': '/pools/open' });
    await row(page, 'ben').getByRole('cell', { name: 'viewer@/pools/open' }).waitFor();
    password = await secret(page, 'New password ben');

    const token = await secret(page, 'Create a token', { Name: 'backup', 'Days until it expires': '30' });
    assert.match(token, /^cairn_backup_[0-9a-f]{64}$/);
    await row(page, 'backup').getByRole('cell', { name: /^in (30|29) d$/ }).waitFor();
    await change(page, 'Remove backup');
    await row(page, 'backup').waitFor({ state: 'detached' });
  });

  const { address } = json('node', 'ls').find((/** @type {any} */ { mgr }) => mgr === 'active');
  const context = await browser.newContext({ baseURL: `https://${address}:7180`, ignoreHTTPSErrors: true });
  try {
    const page = await context.newPage();
    page.setDefaultTimeout(SOON_MS);
    // The port opens with the first user.
    for (const end = Date.now() + SOON_MS; Date.now() < end; await page.waitForTimeout(200)) {
      if (await page.goto('/').catch(() => null)) break;
    }
    const signIn = async (/** @type {string} */ text) => {
      await page.getByLabel('Name').fill('ben');
      await page.getByLabel('Password').fill(text);
      await page.getByRole('button', { name: 'Sign in' }).click();
    };
    // Machines learn of a new password within two seconds.
    for (let attempt = 1; ; attempt += 1) {
      const answered = page.waitForResponse((answer) => answer.request().method() === 'POST');
      await signIn(password);
      if ((await answered).status() !== 401) break;
      assert.ok(attempt < 4, 'the new password stays wrong');
      await page.waitForTimeout(2000);
    }
    await page.getByRole('cell', { name: 'open', exact: true }).waitFor();
    assert.deepEqual(await page.getByRole('navigation').getByRole('link').allInnerTexts(), ['Pools and images']);
    assert.equal(await page.getByRole('cell', { name: 'closed', exact: true }).count(), 0);

    await change(page, 'Change password', { 'Password now': password, 'New password': 'correct horse', 'The new one again': 'correct horse' });
    await page.reload();
    await page.getByRole('cell', { name: 'open', exact: true }).waitFor();
    await page.getByRole('button', { name: 'Sign out' }).click();
    await page.waitForURL('**/login');
    await signIn('correct horse');
    await page.getByRole('cell', { name: 'open', exact: true }).waitFor();
  } finally {
    await context.close();
    cairn('user', 'rm', 'ben');
    for (const pool of ['open', 'closed']) cairn('pool', 'rm', pool, '--confirm', pool);
  }
});

test('a hypervisor gets a key and another pool, and loses them', async () => {
  for (const pool of ['open', 'closed']) cairn('pool', 'create', pool, '--size', '1');
  const dir = join(dirname(process.env.CAIRN_CONF ?? ''), '../hv');
  await visit('/users', async (page) => {
    await page.getByRole('button', { name: 'Create a key' }).click();
    await answer(page, { Name: 'hv', 'Read and write': 'open' });
    const dialog = page.getByRole('dialog', { name: 'Files of client.hv' });
    await dialog.waitFor();
    for (const link of await dialog.getByRole('link').all()) {
      const [file] = await Promise.all([page.waitForEvent('download'), link.click()]);
      await file.saveAs(join(dir, file.suggestedFilename()));
    }
    await dialog.getByRole('button', { name: 'Close' }).click();
    const list = (/** @type {string} */ pool) => cairn('--conf', join(dir, 'cairn.toml'), 'image', 'ls', pool);
    list('open');
    assert.throws(() => list('closed'));

    await change(page, 'Change pools client.hv', { 'Only read': 'closed/a' });
    await row(page, 'client.hv').getByRole('cell', { name: 'closed/a' }).waitFor();
    assert.deepEqual(json('auth', 'ls').find((/** @type {any} */ { name }) => name === 'client.hv').pools, { open: 'write', 'closed/a': 'read' });
    await change(page, 'Revoke client.hv', { 'Type client.hv': 'client.hv' });
    await row(page, 'client.hv').waitFor({ state: 'detached' });
    assert.throws(() => list('open'));
  });
  for (const pool of ['open', 'closed']) cairn('pool', 'rm', pool, '--confirm', pool);
});
