/** @file From three joined machines to a failover, in the browser alone: the only command of cairn is `cairn ui`. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from './inspect.mjs';
import { installer } from './installer.mjs';
import { answer, change, close, row, visit } from './kit.mjs';

/** In the machines' public network. */
const GUEST = '10.77.0.50';
/** Longest wait for a step, such as the boot of an emulated guest. */
const PATIENCE_MS = 300_000;

after(close);

/**
 * Waits for a condition.
 * @param {string} what
 * @param {() => boolean | Promise<boolean>} holds
 */
async function until(what, holds) {
  for (const end = performance.now() + PATIENCE_MS; !(await holds()); await sleep(200)) assert.ok(performance.now() < end, what);
}

/** Pings the guest ten times a second. */
function ping() {
  const child = spawn('busybox', ['ping', '-i', '0.1', GUEST], { stdio: ['ignore', 'pipe', 'ignore'] });
  /** @type {Set<number>} */
  const answered = new Set();
  createInterface(child.stdout).on('line', (line) => line.includes('seq=') && answered.add(Number(line.match(/(?<=seq=)\d+/))));
  return {
    answered,
    stop: () => child.kill(),
    /** Waits for ten more answers. */
    flows() {
      const enough = answered.size + 10;
      return until('the guest answers', () => answered.size >= enough);
    },
  };
}

test('a bridged VM is installed, migrates under ping, and outlives its machine', (t) => visit('/machines', async (page) => {
  page.setDefaultTimeout(PATIENCE_MS);
  const [tree, main, dialog] = [page.getByRole('complementary'), page.getByRole('main'), page.getByRole('dialog')];
  const go = (/** @type {string} */ name) => page.getByRole('navigation').getByRole('link', { name, exact: true }).click();
  const press = (/** @type {string} */ name) => page.getByRole('button', { name, exact: true }).click();
  const runsOn = (/** @type {string} */ node) => main.locator('.heading', { hasText: new RegExp(`^webrunningon ${node}`) }).waitFor();
  const reached = async (/** @type {string} */ step) => {
    await inspect(page, `tour-${step}`);
    console.log(`reached: ${step}`);
  };

  for (const [at, disk] of (process.env.DISKS ?? '').split(' ').entries()) {
    await change(page, `Use as OSD ${disk} of n${at + 1}`);
    await row(page, `osd.${at}`).getByRole('cell', { name: 'up', exact: true }).waitFor();
  }
  await reached('osds');

  await go('Pools and images');
  await change(page, 'Create a pool', { Name: 'guests' });
  await row(page, 'guests').waitFor();
  await press('Upload a file');
  await dialog.getByLabel('File', { exact: true }).setInputFiles(installer(GUEST));
  await answer(page, { Pool: 'guests' });
  await main.getByRole('table', { name: 'Images', exact: true }).getByRole('link', { name: 'guests/installer.iso' }).waitFor();
  await reached('upload');

  await tree.getByRole('link', { name: 'n1', exact: true }).click();
  await go('Network');
  await press('Create a bridge');
  await answer(page, { Port: 'eth0', 'Also on n2, n3': true });
  await press('Apply');
  await dialog.waitFor({ state: 'hidden' });
  await row(page, 'br0').getByText('10.77.0.1/24').waitFor();
  await reached('bridge');

  await go('VMs');
  await change(page, 'Create a VM', {
    Name: 'web', 'Disk in GiB': '0.25', 'ISO or image': 'guests/installer.iso', 'Memory in GiB': '0.25', CPUs: '1', Pool: 'guests', Network: 'bridge=br0',
  });
  await main.getByRole('link', { name: 'Console of web' }).click();
  await until('the installer asks', () => page.locator('vm-screen canvas').evaluate((/** @type {HTMLCanvasElement} */ canvas) => {
    const [red, , blue] = canvas.getContext('2d')?.getImageData(200, 100, 1, 1).data ?? [];
    return red === 0 && blue > 100;
  }));
  await page.getByRole('application').click();
  await page.keyboard.type('install\n', { delay: 100 });
  const pings = ping();
  t.after(pings.stop);
  await pings.flows();
  await reached('console');

  await go('Hardware');
  await change(page, 'Eject guests/installer.iso');
  await row(page, 'guests/installer.iso').waitFor({ state: 'detached' });
  // The page may have looked between the record of the change and the guest's answer.
  await main.getByText(/pending/i).first().waitFor({ state: 'detached' });
  await reached('eject');

  // The browser is on n1, so that one stays.
  const [doomed, heir] = await main.getByText('on n2', { exact: true }).isVisible() ? ['n3', 'n2'] : ['n2', 'n3'];
  await go('HA rules');
  await change(page, 'Add a rule', { n1: '5', [doomed]: '15', [heir]: '10', 'Failback: return when a better machine is back': false });
  await row(page, `${doomed} (15), ${heir} (10), n1 (5)`).waitFor();
  await reached('priorities');

  await go('Summary');
  pings.answered.clear();
  await pings.flows();
  await change(page, 'Migrate web', { To: doomed });
  await runsOn(doomed);
  await pings.flows();
  const sent = Math.max(...pings.answered) - Math.min(...pings.answered) + 1;
  t.diagnostic(`migration: ${sent - pings.answered.size} of ${sent} pings lost`);
  await reached('migration');
  await go('Timeline');
  await main.getByText('No outage').first().waitFor();

  await go('Overview');
  await main.getByText(`${doomed}: yes`).waitFor();
  await reached('overview');
  await tree.getByRole('link', { name: 'web' }).click();
  await go('Timeline');
  writeFileSync(`../${doomed}/cut-power`, '');
  await runsOn(heir);
  // Without its CD, it boots what it has installed.
  await pings.flows();
  const outage = row(page, 'outage').filter({ hasText: doomed }).filter({ hasNotText: 'so far' });
  t.diagnostic(`history: ${(await outage.innerText()).replaceAll(/\s+/g, ' ')}`);
  await main.getByText(/^1 outage, /).first().waitFor();
  await tree.getByRole('link', { name: `${doomed} down` }).waitFor();
  await reached('outage');
  await go('Overview');
  await main.getByText('2 of 3 up').waitFor();
  await reached('degraded');
}, { viewport: { width: 1440, height: 900 }, expected: /status of 50[34]/ }));
