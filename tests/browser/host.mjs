/** @file The shell, the logs and the network of a machine, and the task panel. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { appendFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from './inspect.mjs';
import { answer, browser, cairn, change, json, row, SOON_MS, visit } from './kit.mjs';

const MARKUP = '<u>R&amp;D</u>';

test('only an admin gets a shell, only where it is on, and the audit log has it', async () => {
  const baseURL = `https://${json('node', 'show', 'n1').address}:7180`;
  const { password } = json('user', 'create', 'root', '--role', 'admin');
  const headers = { Authorization: `Bearer ${json('token', 'create', 'robot', '--role', 'admin').token}` };
  const { request } = await browser.newContext({ baseURL, ignoreHTTPSErrors: true });
  for (const until = Date.now() + SOON_MS; !(await request.get('/api/v1/me', { headers }).catch(() => null))?.ok(); await sleep(200)) assert.ok(Date.now() < until);
  assert.equal((await request.get('/api/v1/nodes/n2/shell', { headers })).status(), 403);
  const allow = (/** @type {string} */ state) => cairn('node', 'shell', state, '--dir', '../n2/cluster');
  await visit('/machine?name=n2&tab=shell', async (page) => {
    await page.getByLabel('Name').fill('root');
    await page.getByLabel('Password').fill(password);
    await page.getByRole('button', { name: 'Sign in' }).click();
    await change(page, 'Open a shell');
    await page.getByText('the shell is off').waitFor();
    const connect = async () => {
      allow('on');
      await page.getByLabel('Terminal input').press('Enter');
      await page.getByText('Connected. ').waitFor();
    };
    await connect();
    await page.keyboard.type('echo wait$((6 * 7)); sleep 600\n');
    await page.getByText('wait42').waitFor();
    await page.keyboard.press('Control+c');
    await page.getByText('^C').waitFor();
    await page.keyboard.type(`ls --color /; echo "${MARKUP} ä $(hostname)"\n`);
    await page.getByText(`${MARKUP} ä n2`).waitFor();
    assert.equal(await page.locator('u').count(), 0);
    await inspect(page, 'shell');
    allow('off');
    await page.getByText('the session has ended').waitFor();

    await connect();
    cairn('user', 'set', 'root', '--role', 'operator');
    await page.locator('main').filter({ hasText: /you may not use it any more|Usage/ }).waitFor();
    assert.equal(await page.evaluate(async () => (await fetch('/api/v1/nodes/n2/shell')).status), 403);
    const said = await (await request.get('/api/v1/operations', { headers })).text();
    assert.ok(said.includes('cairn user create root') && !said.includes(password) && !said.includes(headers.Authorization.slice(-16)));
  }, { baseURL, expected: /403/ });
  allow('off');
  const own = /** @type {AuditEntry[]} */ (json('user', 'log')).filter(({ who }) => who === 'root');
  assert.deepEqual(own.slice(0, 2).map(({ command }) => command), ['open', 'close'].map((event) => `${event} shell on n2, through client.n1`));
  cairn('user', 'rm', 'root');
  cairn('token', 'rm', 'robot');
});

test('a log of another machine stays text', () => visit('/machines', async (page) => {
  appendFileSync('../n3/cluster/log/mgr.n3.log', `\x1b[2J${MARKUP}\n`);
  await page.goto('/machine?name=n3&tab=logs');
  await page.getByRole('combobox', { name: 'Source' }).selectOption('mgr.n3');
  await page.getByText(`\\u{1b}[2J${MARKUP}`).waitFor();
  assert.equal(await page.locator('u').count(), 0);
}));

test('a change of the network is shown before it is made', () => visit('/machines', async (page) => {
  await page.goto('/machine?name=n3&tab=network');
  for (const [button, shown, exists] of /** @type {const} */ ([['Create a bridge', 'eth0 master br0', false], ['Remove br0', 'link del dev br0', true]])) {
    await page.getByRole('button', { name: button }).click();
    await answer(page, {});
    await page.getByText(shown).waitFor();
    await inspect(page, 'network-preview');
    assert.equal(cairn('node', 'interfaces', 'n3').includes('br0'), exists);
    await answer(page, {});
    await page.getByRole('dialog').waitFor({ state: 'hidden' });
    assert.equal(cairn('node', 'interfaces', 'n3').includes('br0'), !exists);
  }
}));

test('the panel follows a download, and a pool can be edited', (t) => visit('/storage', async (page) => {
  const server = createServer().listen(0, '127.0.0.1');
  t.after(() => server.close().closeAllConnections());
  await once(server, 'listening');
  const [{ port }, asked] = [/** @type {import('node:net').AddressInfo} */ (server.address()), once(server, 'request')];
  await page.getByRole('button', { name: 'Download from a URL' }).click();
  await answer(page, { URL: `http://127.0.0.1:${port}/disk.img?key=hunter2` });
  const [[, response], half] = [await asked, Buffer.alloc(8 << 20, 7)];
  response.writeHead(200, { 'Content-Length': 2 * half.length }).write(half);
  await page.keyboard.press('Escape');
  const panel = page.getByRole('contentinfo');
  await panel.getByText('Tasks: 1 running').click();
  await panel.getByRole('button', { name: /^Details of image download/ }).click();
  await inspect(page, 'task');
  response.end(half);
  await page.getByRole('dialog').getByText('as image vms/disk.img').waitFor();
  await page.keyboard.press('Escape');
  assert.doesNotMatch(await panel.innerText(), /hunter2/);
  await row(page, 'vms/disk.img').waitFor();
  cairn('image', 'rm', 'vms/disk.img');

  await change(page, 'Edit vms', { Quota: '5GiB' });
  assert.equal(json('pool', 'show', 'vms').quota_bytes, 5 * 2 ** 30);
  cairn('pool', 'set', 'vms', 'quota_bytes', '0');
}));

test('a member of a group gets no role of their own', () => visit('/users', async (page) => {
  cairn('group', 'set', 'web', '--role', 'viewer@/pools/vms');
  await row(page, 'web').waitFor();
  await page.getByRole('button', { name: 'Create a user' }).click();
  await answer(page, { Name: 'member', Group: 'web' });
  await page.getByText('Password of member').waitFor();
  assert.deepEqual(json('user', 'ls').map((/** @type {{ roles: object[] }} */ user) => user.roles), [[]]);
  cairn('user', 'rm', 'member');
  cairn('group', 'rm', 'web');
}));
