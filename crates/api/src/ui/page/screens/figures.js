/** @file Metrics of the cluster, its machines, pools and OSDs. */
import { charts, metricsPath, periods } from '../chart.js';
import { h } from '../draw.js';
import { choices } from '../layout.js';
import { CALM_MS, watched } from '../watch.js';

/**
 * The screen.
 * @param {Cluster} _
 * @param {URLSearchParams} query
 */
export function figures(_, query) {
  const of = query.get('of') ?? 'cluster';
  return [
    h('div', { class: 'heading' }, h('h1', null, `Metrics of ${of === 'cluster' ? 'the cluster' : of}`), periods()),
    watched(metricsPath(of, 360), CALM_MS, (/** @type {Metrics & { parts: string[] }} */ answer) => [
      choices('Part of the cluster', 'of', Object.fromEntries(['cluster', ...answer.parts].map((part) => [part, part])), of),
      charts(answer),
    ]),
  ];
}
