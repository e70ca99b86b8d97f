// @ts-check
/** The screen of a VM. Its guest writes each key to the screen and to the serial line, and needs no system for that. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { createHash } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { connect } from 'node:net';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { browser, cairn, change, json, link, origin, require, SOON_MS, visit } from './kit.mjs';

/** Boot sector for a BIOS: text mode without a cursor, `type: `, and then each key by interrupt 0x10 and to port 0x3f8. */
const GUEST = '31c08ed8b80300cd10b401b90020cd10be327cac84c07405e80b00ebf630e4cd16e80200ebf7b40ebb0700cd10baf803eec3747970653a2000';
const DISK_LEN = 2 ** 20;
/** Attempts to move the VM. On a machine that is too busy, a guest goes on where it was. */
const TRIES = 4;

/** The serial line of the guest, wherever it runs. */
function serial() {
  const console = spawn(process.env.CAIRN ?? 'cairn', ['vm', 'console', 'echo'], { stdio: ['ignore', 'pipe', 'ignore'] });
  let said = '';
  console.stdout.on('data', (text) => { said += text; });
  return {
    /** Waits for a text after the last one. @param {string} text */
    async says(text) {
      for (const until = performance.now() + SOON_MS; !said.includes(text); await sleep(20)) assert.ok(performance.now() < until, `${text}: ${said}`);
      said = said.slice(said.indexOf(text) + text.length);
    },
    end: () => console.kill(),
  };
}

/** The hash of the guest's picture as QEMU has it: each pixel, from the socket on the VM's machine. */
async function drawn() {
  const { node, incarnation } = json('vm', 'show', 'echo');
  const socket = connect(`../${node}/cluster/run/vm/${incarnation}/vnc`);
  const chunks = socket[Symbol.asyncIterator]();
  let read = Buffer.alloc(0);
  const take = async (/** @type {number} */ length) => {
    while (read.length < length) read = Buffer.concat([read, (await chunks.next()).value]);
    const taken = read.subarray(0, length);
    read = read.subarray(length);
    return taken;
  };
  await take(12);
  socket.write('RFB 003.008\n');
  await take((await take(1))[0]);
  socket.write(Buffer.from([1]));
  await take(4);
  socket.write(Buffer.from([1]));
  const size = await take(24);
  await take(size.readUInt32BE(20));
  // Four bytes for each pixel, no other encoding, and then all of the picture.
  socket.write(Buffer.from([0, 0, 0, 0, 32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 0, 8, 16, 0, 0, 0, 2, 0, 0, 1, 0, 0, 0, 0]));
  socket.write(Buffer.concat([Buffer.from([3, 0, 0, 0, 0, 0]), size.subarray(0, 4)]));
  const [width, height] = [size.readUInt16BE(0), size.readUInt16BE(2)];
  const pixels = Buffer.alloc(width * height * 4);
  for (let left = (await take(4)).readUInt16BE(2); left; left -= 1) {
    const head = await take(12);
    const [x, y, columns, rows] = [0, 2, 4, 6].map((at) => head.readUInt16BE(at));
    for (let row = 0; row < rows; row += 1) (await take(columns * 4)).copy(pixels, ((y + row) * width + x) * 4);
  }
  socket.destroy();
  for (let alpha = 3; alpha < pixels.length; alpha += 4) pixels[alpha] = 255;
  return createHash('sha256').update(pixels).digest('hex');
}

/** The hash of the picture that the page shows. @param {import('playwright-core').Page} page */
const shown = (page) => page.locator('vm-screen canvas').evaluate(async (canvas) => {
  const { width, height } = /** @type {HTMLCanvasElement} */ (canvas);
  const { data } = /** @type {any} */ (canvas).getContext('2d').getImageData(0, 0, width, height);
  return Array.from(new Uint8Array(await crypto.subtle.digest('SHA-256', data)), (byte) => byte.toString(16).padStart(2, '0')).join('');
});

/** Waits until both are the same. @param {import('playwright-core').Page} page */
async function isSame(page) {
  const until = performance.now() + SOON_MS;
  while ((await drawn()) !== (await shown(page))) assert.ok(performance.now() < until, 'the page shows another picture than QEMU');
}

describe('the screen of a VM', () => {
  before(() => {
    const disk = Buffer.alloc(DISK_LEN);
    disk.write(GUEST, 'hex');
    disk.writeUInt16BE(0x55aa, 510);
    writeFileSync('echo.img', disk);
    cairn('vm', 'create', 'echo', '--from', 'echo.img', '--memory', '64MiB', '--cpus', '1', '--net', 'none');
  });
  after(() => {
    cairn('vm', 'stop', 'echo');
    cairn('vm', 'rm', 'echo', '--disks');
  });

  test('has its serial port beside it', () => visit('/vms', async (page) => {
    await page.goto('/vm?name=echo&tab=serial');
    await page.locator('text-terminal').getByText('type:').first().waitFor();
  }));

  test('takes keys and pointer, and goes on after a reset and on another machine', (t) => visit('/vms', async (page) => {
    /** @type {number[][]} */
    const sent = [];
    page.on('websocket', (socket) => socket.on('framesent', ({ payload }) => sent.push([...Buffer.from(payload)])));
    await page.getByRole('link', { name: 'Console of echo' }).click();
    const screen = page.getByRole('application', { name: 'Console of echo' });
    let line = serial();
    await line.says('type: ');
    await isSame(page);
    await screen.click({ position: { x: 300, y: 200 } });
    assert.ok(sent.some((bytes) => bytes.join() === [5, 1, 300 >> 8, 300 & 255, 0, 200].join()), 'the button is pressed where the pointer is');
    const empty = await shown(page);
    await page.keyboard.type('cairn');
    await line.says('cairn');
    await isSame(page);
    assert.notEqual(await shown(page), empty);

    await change(page, 'Reset echo');
    await line.says('type: ');
    await screen.focus();
    await page.keyboard.type('reset');
    await line.says('reset');
    await isSame(page);
    line.end();

    const { node } = json('vm', 'show', 'echo');
    const others = ['n1', 'n2', 'n3'].filter((name) => name !== node);
    const begun = performance.now();
    for (let tries = 1; json('vm', 'show', 'echo').node === node; tries += 1) {
      try {
        cairn('vm', 'migrate', 'echo', '--to', others[tries % 2]);
      } catch (error) {
        if (tries === TRIES) throw error;
      }
    }
    await page.getByRole('status').filter({ hasText: 'Connected again.' }).waitFor();
    t.diagnostic(`connected again ${Math.round(performance.now() - begun)} ms after the move began`);
    line = serial();
    await screen.focus();
    await page.keyboard.type('moved');
    await line.says('moved');
    await isSame(page);

    await page.getByRole('button', { name: 'Type a text' }).click();
    await page.getByRole('dialog').getByLabel('Text').fill('Pass: "w0rd"~');
    await page.getByRole('dialog').getByRole('button', { name: 'Type', exact: true }).click();
    await line.says('Pass: "w0rd"~');
    line.end();
    // Who has no mouse can leave it.
    await screen.focus();
    await page.keyboard.press('Control+Alt+KeyG');
    assert.equal(await page.evaluate(() => document.activeElement?.textContent), 'Ctrl+Alt+Del');
  }));

  test('can be used by everybody, also on a phone', () => visit('/vms', async (page) => {
    await page.getByRole('link', { name: 'Console of echo' }).click();
    await page.getByRole('application').waitFor();
    await page.evaluate(readFileSync(require.resolve('axe-core'), 'utf8'));
    const { violations } = await page.evaluate(() => /** @type {any} */ (window).axe.run());
    assert.deepEqual(violations.map((/** @type {any} */ rule) => `${rule.help}: ${rule.nodes[0].html}`), []);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth) <= 360);
  }, { bypassCSP: true, viewport: { width: 360, height: 740 } }));

  test('works at another machine for who signs in there, until they lose the right', async () => {
    const { password } = json('user', 'create', 'anna', '--role', 'vm-operator');
    const { node } = json('vm', 'show', 'echo');
    const { address } = json('node', 'ls').find((/** @type {any} */ machine) => machine.name !== node);
    const context = await browser.newContext({ ignoreHTTPSErrors: true, baseURL: `https://${address}:7180` });
    const page = await context.newPage();
    page.setDefaultTimeout(SOON_MS);
    // The port opens when the first user is known there.
    const until = performance.now() + SOON_MS;
    for (let why; ; await sleep(200)) {
      why = await page.goto('/').then(() => '', String);
      if (!why) break;
      assert.ok(performance.now() < until, why);
    }
    await page.getByLabel('Name').fill('anna');
    await page.getByLabel('Password').fill(password);
    await page.getByRole('button', { name: 'Sign in' }).click();
    await page.getByRole('link', { name: 'VMs' }).click();
    await page.getByRole('link', { name: 'Console of echo' }).click();
    await page.getByRole('application').waitFor();
    await isSame(page);
    cairn('user', 'rm', 'anna');
    await page.getByRole('status').filter({ hasText: 'No picture' }).waitFor();
    await context.close();
  });

  test('is closed to pages from elsewhere', async () => {
    // The same machine with another port: the browser sends the cookie there.
    const other = createServer((_, answer) => answer.setHeader('Content-Type', 'text/html').end('<p>other')).listen(0, '127.0.0.1');
    await new Promise((ready) => { other.once('listening', ready); });
    const { port } = /** @type {import('node:net').AddressInfo} */ (other.address());
    const context = await browser.newContext();
    const page = await context.newPage();
    /** @type {string[]} */
    const refusals = [];
    page.on('console', (message) => refusals.push(message.text()));
    await page.goto(link);
    const opens = () => page.evaluate((url) => new Promise((done) => {
      const socket = new WebSocket(url);
      socket.onopen = () => done(true);
      socket.onerror = () => done(false);
    }), `${origin.replace('http', 'ws')}/api/v1/vms/echo/screen`);
    assert.equal(await opens(), true);
    await page.goto(`http://127.0.0.1:${port}/`);
    assert.equal(await opens(), false);
    assert.match(refusals.join(), /Unexpected response code: 403/);
    await context.close();
    other.close();
  });
});
