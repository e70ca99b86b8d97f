/** @file Tasks of disks, on three machines with one OSD each. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { answer, cairn, change, close, json, row, visit } from './kit.mjs';

after(close);

test('a task that fails or is stopped is not shown as done', () => visit('/machines', async (page) => {
  const disk = process.env.EMPTY_DISK ?? '';
  await change(page, `Blink ${disk} in n2`);
  await row(page, `blink ${disk}`).getByRole('button', { name: /^Stop/ }).click();
  await answer(page, {});
  const status = await page.evaluate(async () => (await fetch('/api/v1/actions/osd/create?wait=false', {
    method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ node: 'n2', id: 0, size: '1GiB' }),
  })).status);
  assert.equal(status, 200);

  await page.getByRole('link', { name: 'Activity' }).click();
  const log = page.getByRole('table', { name: 'Audit log' });
  await log.getByRole('row', { name: /stopped cairn node blink n2/ }).waitFor();
  await log.getByRole('row', { name: /failed: .* cairn osd create --node n2 --id 0/ }).waitFor();
  await page.getByRole('link', { name: 'Overview' }).click();
  await page.getByRole('listitem').filter({ hasText: /^failed.*osd create --node n2 --id 0/ }).waitFor();
  await page.getByRole('listitem').filter({ hasText: /^stopped.*node blink n2/ }).waitFor();
  assert.match(cairn('user', 'log'), /osd create --node n2 --id 0 .* failed: /);
}));

test('a working disk whose data has no other place is erased only after a question', () => visit('/machines', async (page) => {
  const store = () => json('osd', 'ls').osds[2].uuid;
  const [before, dialog] = [store(), page.getByRole('dialog')];
  await page.getByRole('button', { name: 'Replace the disk of osd.2' }).click();
  await answer(page, {});
  await dialog.getByRole('alert').filter({ hasText: 'osd.2 still works, and its data has no other place' }).waitFor();
  await answer(page, { 'Erase it, and go on with a replica less': true });
  assert.equal(await dialog.locator('button.danger').count(), 1);
  assert.equal(store(), before, 'its name was not typed');
  await answer(page, { 'Type osd.2': 'osd.2' });
  await row(page, 'osd.2').getByRole('cell', { name: 'destroyed' }).waitFor();
}, { expected: /409/ }));
