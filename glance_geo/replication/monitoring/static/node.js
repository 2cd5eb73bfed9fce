// SPDX-License-Identifier: Apache-2.0
// How this node fares: its figures, alarms, conflicts and workers.

import {badge, child, join, sortedTable, write} from './elements.js';
import {HISTORY} from './feed.js';
import {ago, budget, count, dotted, quoted, size, some, span} from './words.js';

const showWorkers = sortedTable('#workers table', [
  {title: 'Worker', text: its => its.name, order: its => its.name},
  {
    title: 'State',
    isState: true,
    text: its => (its.error ? 'failing' : 'ok'),
    order: its => !its.error,
    note: its => its.error,
  },
  {title: 'Last run', isNumber: true, text: its => ago(its.last_run_seconds_ago), order: its => its.last_run_seconds_ago},
  {title: 'Took', isNumber: true, text: its => `${its.took_seconds.toFixed(2)} s`, order: its => its.took_seconds},
  {title: 'Runs', isNumber: true, text: its => count(its.runs), order: its => its.runs},
]);

function figures({overview, history}) {
  const {links, store, under_replicated: lacking, conflict_count: conflicts} = overview;
  const states = ['down', 'suspect', 'unknown'];
  const counts = states.map(state => links.filter(link => link.state === state).length);
  const traffic = (title, way) => ({
    title,
    value: `${size(history.at(-1)[way])}/s`,
    note: overview.rate_limit == null ? 'no overall budget' : `budget ${budget(overview.rate_limit)}`,
    series: history.map(its => its[way]),
  });
  return [
    {
      title: 'Sites',
      value: count(links.length + 1),
      note: dotted(...states.map((state, index) => counts[index] && `${counts[index]} ${state}`)) || 'all reachable',
      warns: counts[0] + counts[1],
    },
    {title: 'Images short of copies', value: count(lacking), note: 'of those placed from here', warns: lacking},
    {title: 'Conflicts', value: count(conflicts), note: 'records to resolve', warns: conflicts},
    traffic('Incoming', 'in'),
    traffic('Outgoing', 'out'),
    {title: 'Chunk store', value: size(store.used_bytes), note: `${size(store.free_bytes)} free`},
  ];
}

function showFigures(feed) {
  const tiles = join(d3.select('#figures'), 'div', figures(feed))
    .attr('data-tone', its => (its.warns ? 'warn' : null));
  write(child(tiles, 'dt'), its => its.title);
  write(child(tiles, 'dd.value'), its => its.value);
  const notes = child(tiles, 'dd.note');
  write(child(notes, 'span'), its => its.note);
  const charts = child(notes.filter(its => its.series), 'svg')
    .attr({viewBox: `0 0 ${HISTORY - 1} 1`, preserveAspectRatio: 'none', 'aria-hidden': true});
  child(charts, 'path').attr('d', ({series}) => d3.svg.area()
    .x((_, index) => HISTORY - series.length + index)
    .y0(1)
    .y1(value => 1 - value / (d3.max(series) || 1))(series));
}

function showAlarms({alarms, alarm_count: all}) {
  d3.select('#alarms').property('hidden', !all);
  write(d3.select('#alarms .count'), some(alarms.length, all));
  const lines = join(d3.select('#alarms ul'), 'li', alarms);
  badge(child(lines, 'span'), its => its.level);
  write(child(lines, 'p'), its => its.text);
}

function showConflicts({conflicts, conflict_count: all}) {
  write(d3.select('#conflicts .count'), some(conflicts.length, all));
  const lines = join(d3.select('#conflicts ul'), 'li', conflicts);
  write(child(lines, 'b.clip'), its => its.name || its.id);
  write(child(lines, 'small'), its => dotted(...its.fields));
  write(child(lines, 'code'), its => (
    `glance-geo conflicts show ${its.kind === 'image' ? '' : `--kind ${its.kind} -- `}${quoted(its.id)}`
  ));
}

export function showNode(feed) {
  const {site, node, release, uptime_seconds: uptime, workers} = feed.overview;
  const failing = workers.filter(its => its.error).length;
  write(d3.select('h1'), site);
  write(d3.select('#node'), dotted(node, `glance_geo ${release ?? ''}`, `up ${span(uptime)}`));
  write(d3.select('#workers .count'), dotted(count(workers.length), failing && `${failing} failing`));
  showFigures(feed);
  showAlarms(feed.overview);
  showConflicts(feed.overview);
  showWorkers(workers);
}
