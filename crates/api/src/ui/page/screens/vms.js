/** @file All VMs. */
import { h } from '../draw.js';
import { createButton } from '../vm/create.js';
import { list } from '../vm/list.js';

/**
 * The screen.
 * @param {Cluster & { pools: { name: string }[] }} cluster
 */
export function vms(cluster) {
  let empty = 'There are none yet.';
  if (cluster.me.sees.includes('/')) {
    if (!cluster.pools.length) empty += ' They need a pool for their disks.';
    if (cluster.nodes.every(({ state }) => state === null)) empty += ' They need node agents: `cairn up --detach --nodes` starts them.';
  }
  return [h('div', { class: 'heading' }, h('h1', null, 'VMs'), h('span', { class: 'tools' }, createButton(cluster))), list(cluster.vms, cluster, empty)];
}
