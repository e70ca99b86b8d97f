// @ts-check
/** All checks of the page against one cluster, in their order. `tests/cluster/ui.rs` runs them. `CAIRN_CHECKS=vms,speed` selects some files. */
import { after } from 'node:test';
import { close } from './kit.mjs';

const FILES = ['overview', 'storage', 'machines', 'vms', 'vm', 'screen', 'figures', 'users', 'safety', 'people', 'host', 'clicks', 'access', 'speed', 'failures'];

after(close);
for (const name of process.env.CAIRN_CHECKS?.split(',') ?? FILES) await import(`./${name}.mjs`);
