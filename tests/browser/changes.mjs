/** @file Changes of pools, images and users do what their dialogs show. The cluster is one of `cairn up --nodes`. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { after, test } from 'node:test';
import { SOON_MS, answer, cairn, change, close, json, row, visit } from './kit.mjs';

/** @typedef {import('playwright-core').Page} Page */

after(close);

/**
 * Presses a button.
 * @param {Page} page
 * @param {string} name
 */
const press = (page, name) => page.getByRole('button', { name, exact: true }).click();

/**
 * Answers the open dialog, and waits for its refusal.
 * @param {Page} page
 * @param {Record<string, string | boolean>} values
 * @param {string} why
 */
async function refused(page, values, why) {
  await answer(page, values);
  await page.getByRole('dialog').getByRole('alert').filter({ hasText: why }).waitFor();
}

/**
 * Answers the open dialog, and waits until it has closed.
 * @param {Page} page
 * @param {Record<string, string | boolean>} values
 */
async function accepted(page, values) {
  await answer(page, values);
  await page.getByRole('dialog').waitFor({ state: 'hidden' });
}

test('an edit of a pool applies wholly or not at all, and risks need a yes', () => visit('/storage', async (page) => {
  cairn('pool', 'create', 'data', '--pg-num', '1');
  const settings = () => ['size', 'min_size', 'quota_bytes'].map((key) => json('pool', 'show', 'data')[key]);
  await press(page, 'Edit data');
  await refused(page, { Replicas: '2', Quota: '50' }, 'invalid quota_bytes');
  assert.deepEqual(settings(), [3, 2, 0]);
  await refused(page, { Replicas: '9', Quota: '20MiB' }, 'only 3 of its 9 replicas');
  await accepted(page, { Replicas: '3' });
  assert.deepEqual(settings(), [3, 2, 20 << 20]);

  await page.reload();
  await press(page, 'Edit data');
  assert.equal(await page.getByLabel('Quota').inputValue(), '20MiB');
  await refused(page, { Replicas: '1', 'Minimum replicas for I/O': '1' }, 'accept that with “Accept the risk”');
  await accepted(page, { 'Accept the risk': true, 'Type data': 'data' });
  assert.deepEqual(settings(), [1, 1, 20 << 20]);

  // The list on the screen does not have it yet.
  cairn('image', 'create', 'data/late', '--size', '1MiB');
  cairn('schedule', 'add', 'data/late', '--every', '1d');
  await press(page, 'Remove data');
  await page.getByText(/^It has 1 image, used by .*schedule/).waitFor();
  await page.keyboard.press('Escape');
  cairn('pool', 'rm', 'data', '--confirm', 'data', '--force');
  let parts = [];
  // A new cluster has no sample of its pools yet.
  for (const until = Date.now() + SOON_MS; !parts.includes('pool vms') && Date.now() < until; await page.waitForTimeout(200)) {
    ({ parts } = await (await page.request.get('/api/v1/figures?of=cluster&last=hour')).json());
  }
  assert.ok(parts.includes('pool vms') && !parts.includes('pool data'), parts.join());
}, { expected: /422/ }));

test('a new group replaces none, and a user keeps several roles', () => visit('/users', async (page) => {
  cairn('group', 'set', 'ops', '--role', 'viewer@/pools/vms');
  await press(page, 'Create a group');
  await refused(page, { Name: 'ops', Role: 'admin' }, "there is a group 'ops' already");
  assert.deepEqual(json('group', 'ls')[0].roles, [{ path: '/pools/vms', role: 'viewer' }]);
  await refused(page, { Name: 'two', 'Only for': 'data' }, 'must be such as /, /pools/vms');
  await refused(page, { 'Only for': '/pools/nope' }, "there is no pool 'nope'");
  await accepted(page, { 'Only for': '/pools/vms', 'Role 2': 'viewer', 'Role 2 only for': '/nodes' });
  const roles = [{ path: '/pools/vms', role: 'admin' }, { path: '/nodes', role: 'viewer' }];
  assert.deepEqual(json('group', 'ls')[1].roles, roles);

  cairn('user', 'create', 'gus', '--role', 'viewer@/pools/vms', '--role', 'viewer@/nodes', '--group', 'ops', '--group', 'two');
  await change(page, 'Change role gus', { Role: 'admin' });
  assert.deepEqual(json('user', 'ls').map((/** @type {any} */ user) => [user.roles, user.groups]), [[roles, ['ops', 'two']]]);
  cairn('user', 'rm', 'gus');
}, { expected: /404|409|422/ }));

test('an image has a page whatever its name, and shrinks only after its name was typed', () => visit('/storage', async (page) => {
  const name = 'a#b?c';
  const size = () => json('image', 'info', `vms/${name}`).size;
  await change(page, 'Create an image', { Name: name, 'Size in GiB': '99MiB' });
  await page.getByRole('table', { name: 'Images', exact: true }).getByRole('link', { name: `vms/${name}` }).click();
  await page.getByText('99 MiB').waitFor();
  await change(page, 'Create a snapshot', { Name: 'large' });
  await press(page, 'Resize');
  await refused(page, { 'Size in GiB': '10MiB' }, 'a smaller size destroys data');
  await answer(page, { 'Lose what is behind the new end': true });
  assert.equal(size(), 99 << 20);
  await accepted(page, { [`Type ${name}`]: name });
  assert.equal(size(), 10 << 20);
  await press(page, 'Roll back to large');
  await page.getByText('The image gets the size that it had then, 99 MiB.').waitFor();

  await page.goto('/image?name=vms%2Fmissing');
  await page.getByText(/^Not available: there is no image/).waitFor();
  await page.getByRole('banner').getByRole('link', { name: /All is well|attention/ }).waitFor();
  assert.equal(await page.getByText('No news for').count(), 0);

  // The pools do not wait for their images.
  await page.route('**/api/v1/images', () => {});
  await page.goto('/storage');
  await row(page, 'vms').waitFor();
}, { expected: /404|422/ }));

test('uploads and downloads show how far they are and how they end, and can be stopped', () => visit('/storage', async (page) => {
  const panel = page.getByRole('table', { name: 'Recent tasks' });
  const entry = (/** @type {string} */ text) => panel.getByRole('row').filter({ hasText: text });
  const exists = (/** @type {string} */ name) => json('image', 'ls').some((/** @type {any} */ image) => image.name === name);
  const upload = async (/** @type {string} */ name) => {
    await press(page, 'Upload a file');
    await page.getByLabel('File', { exact: true }).setInputFiles({ name, mimeType: '', buffer: Buffer.alloc(5 << 20, 'cairn') });
    await answer(page, {});
  };
  await page.getByRole('contentinfo').locator('summary').click();
  await upload('whole.iso');
  await entry('image import whole.iso vms/whole.iso').filter({ hasText: /done.*Uploaded 5 MiB/ }).waitFor();

  await page.route('**/data?*offset=4194304', (route) => route.continue({ url: route.request().url().replace('offset=4', 'offset=94') }), { times: 1 });
  await upload('broken.iso');
  await page.getByRole('dialog').getByRole('alert').filter({ hasText: /./ }).waitFor();
  await page.keyboard.press('Escape');
  await entry('image import broken.iso').filter({ hasText: 'failed' }).waitFor();

  /** @type {Promise<import('playwright-core').Route>} */
  const held = new Promise((seen) => { page.route('**/data?*offset=4194304', seen, { times: 1 }); });
  await upload('half.iso');
  const piece = await held;
  await page.keyboard.press('Escape');
  await page.getByRole('dialog').getByText('Stop it?').waitFor();
  await visit('/activity', async (other) => {
    await other.getByRole('row', { name: /half\.iso .* running 80 %: uploading/ }).getByRole('button', { name: /^Stop/ }).click();
    await answer(other, {});
    await other.getByRole('row', { name: /stopped cairn image import half\.iso/ }).waitFor();
  });
  await piece.continue();
  await page.getByRole('dialog').getByText('no longer the one that was begun').waitFor();
  await page.keyboard.press('Escape');
  assert.deepEqual(['whole.iso', 'broken.iso', 'half.iso'].map(exists), [true, false, false]);

  // It sends a part, and then nothing.
  const mirror = createServer((_, response) => response.writeHead(200, { 'Content-Length': 64 << 20 }).write(Buffer.alloc(8 << 20, 'cairn'))).listen(0, '127.0.0.1');
  try {
    await once(mirror, 'listening');
    await press(page, 'Download from a URL');
    await answer(page, { URL: `http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (mirror.address()).port}/slow.img` });
    await page.keyboard.press('Escape');
    await entry('image download').getByRole('button', { name: /^Stop/ }).click();
    await answer(page, {});
    await entry('image download').filter({ hasText: 'stopped on request' }).waitFor();
    assert.ok(!exists('slow.img'));
  } finally {
    mirror.close().closeAllConnections();
  }
}, { expected: /status of (4|502)/ }));

test('OSDs are added and replaced, though they are files', () => visit('/', async (page) => {
  await page.goto('/machine?name=n3&tab=disks');
  const store = () => json('osd', 'ls').osds[2].uuid;
  const before = store();
  await press(page, 'Replace the disk of osd.2');
  await refused(page, {}, 'osd.2 still works, and its data has no other place');
  await page.keyboard.press('Escape');
  await change(page, 'Create an OSD', { Size: '1GiB' });
  await row(page, 'osd.3').waitFor();
  assert.equal(store(), before);

  await change(page, 'Replace the disk of osd.2');
  await page.getByRole('contentinfo').locator('summary').click();
  await page.getByRole('row', { name: /osd replace 2 .* done/ }).waitFor({ timeout: 3 * SOON_MS });
  assert.notEqual(store(), before);
  assert.deepEqual(json('node', 'show', 'n3').osds, [2, 3]);
}, { expected: /409/ }));

test('the machines of one computer count once, and the header of a laptop has one row', () => visit('/', async (page) => {
  await page.route('**/api/v1/me', async (route) => route.fulfill({ json: { ...await (await route.fetch()).json(), name: 'olga', has_password: true } }));
  await page.route('**/api/v1/status', async (route) => {
    const check = { severity: 'HEALTH_WARN', summary: 'something', detail: [], next_step: 'wait' };
    await route.fulfill({ json: { ...await (await route.fetch()).json(), health: { status: 'HEALTH_WARN', checks: { A: check, B: check, C: check, D: check } } } });
  });
  await page.route('**/api/v1/nodes', async (route) => {
    const nodes = await (await route.fetch()).json();
    await route.fulfill({ json: nodes.map((/** @type {object} */ node) => ({ ...node, memory_bytes: 8 * 2 ** 30, memory_available_bytes: 6 * 2 ** 30 })) });
  });
  await page.goto('/');
  await page.getByText('2 GiB of 8 GiB').waitFor();
  const top = async (/** @type {string} */ text) => (await page.getByRole('banner').getByText(text).boundingBox())?.y ?? NaN;
  assert.ok(Math.abs(await top('Sign out') - await top('Overview')) < 10, 'the header has one row');
  await page.unrouteAll({ behavior: 'ignoreErrors' });
}, { viewport: { width: 1280, height: 800 } }));

test('coding shows its forecast first, and its progress and savings afterwards', () => visit('/storage', async (page) => {
  const dialog = page.getByRole('dialog');
  cairn('pool', 'create', 'coded', '--pg-num', '4');
  cairn('image', 'create', 'coded/disk', '--size', '8MiB');
  cairn('bench', 'image', 'coded/disk', '--workload', 'write', '--block-size', '1MiB', '--ops', '8', '--force');
  await page.reload();
  await press(page, 'Coding coded');
  await refused(page, { Code: '4+2' }, 'cannot place code 4+2');
  await answer(page, { Code: '2+1', 'Code the data at once': true, Compress: true });
  await dialog.getByText('Data survives the loss of 1 host.').waitFor();
  await dialog.getByText(/the fullest OSD is then/).waitFor();
  assert.equal(json('pool', 'show', 'coded').coding, null);
  await press(page, 'Apply');
  await row(page, 'coded').getByRole('cell', { name: '2+1' }).waitFor();
  await row(page, 'coded').getByRole('cell', { name: '12 MiB', exact: true }).nth(1).waitFor();
  assert.ok(json('pool', 'show', 'coded').compress_after_s > 0);

  await press(page, 'Coding coded');
  await answer(page, { Code: 'off', Compress: false });
  await press(page, 'Apply');
  await row(page, 'coded').getByRole('cell', { name: '24 MiB', exact: true }).waitFor();
  assert.equal(json('pool', 'show', 'coded').compress_after_s, null);
}, { expected: /4\d\d/ }));

test('a new image is told the room of its own pool', () => visit('/storage', async (page) => {
  cairn('pool', 'create', 'limited', '--pg-num', '4');
  cairn('pool', 'set', 'limited', 'quota_bytes', '20MiB');
  await page.reload();
  await press(page, 'Create an image');
  await page.getByRole('dialog').getByLabel('Pool').selectOption('limited');
  await page.getByRole('dialog').getByText('limited has room for about 20 MiB').waitFor();
}));
