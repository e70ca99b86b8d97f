// @ts-check
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { json, link, visit } from './kit.mjs';

test('the link shows a healthy cluster, and which machines may be switched off', () => visit('/', async (page) => {
  await page.goto(link);
  await page.getByRole('heading', { name: 'All is well' }).waitFor();
  assert.equal(new URL(page.url()).search, '', 'the secret stays in the address');
  await page.getByText('can still be written').first().waitFor();
  const machines = json('node', 'ls');
  assert.equal(machines.length, 3);
  for (const { name } of machines) await page.getByText(`${name}: yes`).waitFor();
}));
