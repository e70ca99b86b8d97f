// @ts-check
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { answer, cairn, change, json, row, visit } from './kit.mjs';

test('an OSD is created on an empty disk, and the activity shows it', () => visit('/machines', async (page) => {
  const disk = `n2 ${process.env.EMPTY_DISK}`;
  const used = `n3 ${process.env.USED_DISK}`;
  await row(page, disk).getByRole('button', { name: /^Use/ }).click();
  await answer(page, {});
  await row(page, 'osd.3').waitFor();
  // Nobody can choose a disk that is in use, and one that has data takes more than a click.
  await row(page, disk).getByRole('cell', { name: 'in use: osd.3' }).waitFor();
  assert.deepEqual(await row(page, disk).getByRole('button').allInnerTexts(), ['Blink']);
  await row(page, used).getByRole('cell', { name: 'data: unknown data' }).waitFor();
  await row(page, used).getByRole('button', { name: /^Erase and use/ }).click();
  await page.getByText('It has unknown data. All of it will be lost.').waitFor();
  await answer(page, {});
  assert.ok(await page.getByRole('dialog').isVisible(), 'its name was not typed');
  await page.keyboard.press('Escape');

  await page.getByRole('link', { name: 'Activity' }).click();
  const { name: who } = json('auth', 'ls').find((/** @type {any} */ entity) => entity.name.endsWith('n1') && entity.name.startsWith('client'));
  const task = page.getByRole('row', { name: `create an OSD on ${process.env.EMPTY_DISK}` });
  await task.filter({ hasText: 'done' }).waitFor();
  const text = await task.innerText();
  assert.ok(text.includes(who) && text.includes(`cairn osd create --node n2 --device ${process.env.EMPTY_DISK}`), text);
}));

test('a disk blinks until somebody stops it', () => visit('/machines', async (page) => {
  const disk = process.env.USED_DISK ?? '';
  const reads = () => Number(readFileSync(`/sys/class/block/${disk.replace('/dev/', '')}/stat`, 'utf8').trim().split(/ +/)[0]);
  await change(page, `Blink ${disk} in n3`);
  const work = page.getByRole('row').filter({ has: page.getByRole('cell', { name: `blink ${disk}`, exact: true }) });
  await work.filter({ hasText: `running: ${disk} has no locate LED: its activity LED blinks` }).waitFor();
  const before = reads();
  while (reads() < before + 50) await sleep(100);
  await work.getByRole('button', { name: /^Stop/ }).click();
  await answer(page, {});
  await work.waitFor({ state: 'detached' });
  await page.getByRole('link', { name: 'Activity' }).click();
  await work.filter({ hasText: 'stopped' }).waitFor();

  const { task, step } = json('node', 'blink', 'n3', disk, '--for', '1s');
  assert.equal(step, `${disk} has no locate LED: its activity LED blinks`);
  await page.getByRole('row', { name: `${task} n3 blink ${disk} done: the activity LED of ${disk} has blinked` }).waitFor();
}));

test('a disk is replaced on one screen, until all is well', () => visit('/machines', async (page) => {
  const { osds: [id] } = json('node', 'ls').find((/** @type {any} */ { name }) => name === 'n1');
  const osd = row(page, `osd.${id}`);
  await page.getByRole('link', { name: 'All is well' }).waitFor();
  cairn('dev', 'stop', `osd.${id}`, '--dir', 'cluster');
  await osd.getByRole('cell', { name: 'down', exact: true }).waitFor();
  await page.getByRole('link', { name: /attention$/ }).waitFor();
  await change(page, `Replace the disk of osd.${id}`, { 'New disk': process.env.NEW_DISK ?? '' });
  const work = page.getByRole('row', { name: `n1 replace the disk of osd.${id} running: ` });
  await work.waitFor();
  await osd.getByRole('cell', { name: 'up', exact: true }).waitFor();
  await work.waitFor({ state: 'detached' });
  await page.getByRole('link', { name: 'All is well' }).waitFor();
  await row(page, `n1 ${process.env.NEW_DISK}`).getByRole('cell', { name: `in use: osd.${id}` }).waitFor();
}));

test('a machine goes into maintenance and comes back', () => visit('/machines', async (page) => {
  await change(page, 'Maintenance of n3');
  await row(page, 'n3').getByRole('cell', { name: 'maintenance', exact: true }).waitFor();
  await change(page, 'End maintenance of n3');
  await row(page, 'n3').getByRole('cell', { name: 'up', exact: true }).waitFor();
}));

test('the daemons of a machine are restarted without a terminal', () => visit('/machines', async (page) => {
  await change(page, 'Restart daemons of n3');
  await page.getByRole('link', { name: 'Activity' }).click();
  await page.getByRole('row', { name: 'n3 restart the daemons of n3' }).filter({ hasText: 'done' }).waitFor();
}));

test('no OSD is created on a file of a machine', () => visit('/machines', async (page) => {
  const status = await page.evaluate(async () => (await fetch('/api/v1/osds', {
    method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ node: 'n1', device: '/nowhere/backup.tar', wipe: true }),
  })).status);
  assert.equal(status, 404);
}, { expected: /404/ }));
