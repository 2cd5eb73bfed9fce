// SPDX-License-Identifier: Apache-2.0
// The links from this site to all others: as a ring, and as a table.

import {child, join, sortedTable, write} from './elements.js';
import {NONE, ago, budget, dotted, rate, some, tone, urgency} from './words.js';

const INNER = 55;
const OUTER = 160;
const NAMED_SITES = 14;
const NAMED_ZONES = 12;
// The top of the ring stays free for the labels of the scale.
const GAP = 0.2;

const delay = link => link.rtt_ms ?? link.estimated_rtt_ms;
const moves = link => link.in + link.out > 0;
const short = name => (name.length > 14 ? `${name.slice(0, 13)}…` : name);
const point = (angle, radius) => [radius * Math.sin(angle), -radius * Math.cos(angle)];

export function stateOf(link) {
  if (link.state !== 'alive') return link.state;
  if (link.paused) return 'paused';
  return link.leaving ? 'leaving' : 'alive';
}

function delayText(link) {
  if (delay(link) == null) return NONE;
  return `${link.rtt_ms == null ? '≈ ' : ''}${delay(link).toFixed(delay(link) < 10 ? 1 : 0)} ms`;
}

const number = (title, field, text) => (
  {title, isNumber: true, text: link => text(link[field]), order: link => link[field]}
);
const showTable = sortedTable('#sites table', [
  {title: 'Site', text: link => link.site, order: link => link.site, note: link => link.zone},
  {
    title: 'State',
    isState: true,
    text: stateOf,
    order: link => 2 * urgency(stateOf(link)) + !moves(link),
    note: link => link.state === 'alive' ? ''
      : dotted(link.error, link.reached_by && `${link.reached_by} reaches it`),
  },
  {title: 'Round trip', isNumber: true, text: delayText, order: delay},
  number('In', 'in', rate),
  number('Out', 'out', rate),
  number('Rate limit', 'rate_limit', budget),
  number('Synced', 'last_sync_seconds_ago', ago),
]);

/** Returns the zones of some sites, as {key, values}, both in the order of their names. */
export function byZone(sites) {
  return d3.nest().key(its => its.zone).sortKeys(d3.ascending)
    .sortValues((a, b) => d3.ascending(a.site, b.site)).entries(sites);
}

/** Draws circles at round delays; returns the scale from milliseconds to a radius. */
function drawScale(links) {
  const steps = [1, 3, 10, 30, 100, 300, 1000, 3000];
  const [least = 1, most = 1] = d3.extent(links, delay);
  const first = steps.slice(0, -1).findLast(step => step <= least) ?? 1;
  const last = steps.find(step => step >= most && step > first) ?? steps.at(-1);
  const ticks = steps.filter(step => first <= step && step <= last);
  const scale = d3.scale.log().domain([first, last]).range([INNER, OUTER]).clamp(true);
  join(d3.select('#ring .scale'), 'circle', ticks).attr('r', scale);
  write(join(d3.select('#ring .ticks'), 'text', ticks), tick => `${tick} ms`)
    .attr('y', tick => 4 - scale(tick));
  return milliseconds => scale(milliseconds ?? last);
}

function drawZones(sectors) {
  const zones = join(d3.select('#ring .zones'), 'g', sectors.filter(its => its.data.key));
  child(zones, 'path').attr('d', d3.svg.arc().innerRadius(OUTER + 8).outerRadius(OUTER + 11).padAngle(0.03));
  write(child(zones, 'text'), its => short(its.data.key)).attr('dy', 4).attr('transform', its => {
    const angle = (its.startAngle + its.endAngle) / 2;
    const degrees = angle * 180 / Math.PI + (Math.cos(angle) < 0 ? 180 : 0);
    return `translate(${point(angle, OUTER + 21)}) rotate(${degrees})`;
  });
}

function drawRing(links, matches, choose) {
  const isFew = links.length <= NAMED_SITES;
  const radius = drawScale(links);
  const sectors = d3.layout.pie().sort(null).value(zone => zone.values.length)
    .startAngle(GAP).endAngle(2 * Math.PI - GAP)(byZone(links));
  drawZones(isFew || sectors.length > NAMED_ZONES ? [] : sectors);
  const placed = sectors.flatMap(sector => sector.data.values.map((link, index) => {
    const angle = d3.interpolate(sector.startAngle, sector.endAngle)((index + 0.5) / sector.value);
    const [x, y] = point(angle, radius(delay(link)));
    return {...link, x, y};
  })).sort((a, b) => urgency(stateOf(b)) - urgency(stateOf(a)));
  const layer = (name, tag, data) => join(d3.select(`#ring .${name}`), tag, data)
    .classed('faded', link => !matches(link));

  layer('links', 'line', placed.filter(link => isFew || link.gossip_peer || moves(link)))
    .attr({x2: link => link.x, y2: link => link.y})
    .attr('data-tone', link => (moves(link) ? 'busy' : tone(stateOf(link))))
    .classed('outward', link => link.out > link.in);
  const dots = layer('dots', 'circle', placed)
    .attr({cx: link => link.x, cy: link => link.y})
    .attr('r', link => (isFew ? 8 : ['alive', 'unknown'].includes(stateOf(link)) ? 2.8 : 5))
    .attr('data-tone', link => tone(stateOf(link)))
    .on('click', link => choose(link.site));
  write(child(dots, 'title'), link => dotted(link.site, stateOf(link), delayText(link)));
  const named = placed.filter(matches);
  write(layer('names', 'text', named.length <= NAMED_SITES ? named : []), link => short(link.site))
    .attr({x: link => link.x, y: link => link.y + (link.y < 0 ? -14 : 23)});
}

/** Shows the links that `matches` accepts; `choose` gets a site that is clicked. */
export function showSites({site, links}, matches, choose) {
  const shown = links.filter(matches);
  write(d3.select('#sites .count'), `${some(shown.length, links.length)} seen from ${site}`);
  write(d3.select('#centre'), short(site));
  drawRing(links, matches, choose);
  showTable(shown);
}
