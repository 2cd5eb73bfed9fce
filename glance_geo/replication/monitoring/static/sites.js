// SPDX-License-Identifier: Apache-2.0
// Renders the links from this site to the other sites, as a ring diagram and a table.

import {child, join, setText, sortedTable} from './elements.js';
import {
  NONE, formatAge, formatRate, formatRateLimit, formatShownCount, joinWithDots, tone,
  urgency,
} from './format.js';

const INNER_RADIUS = 55;
const OUTER_RADIUS = 160;
const MAX_SITE_LABELS = 14;
const MAX_ZONE_LABELS = 12;
// Angle in radians that is left free at the top of the ring for the scale labels.
const GAP = 0.2;

const rtt = link => link.rtt_ms ?? link.estimated_rtt_ms;
const hasTraffic = link => link.in + link.out > 0;
const truncate = name => (name.length > 14 ? `${name.slice(0, 13)}…` : name);
const point = (angle, radius) => [radius * Math.sin(angle), -radius * Math.cos(angle)];

export function stateOf(link) {
  if (link.state !== 'alive') return link.state;
  if (link.paused) return 'paused';
  return link.leaving ? 'leaving' : 'alive';
}

function rttText(link) {
  if (rtt(link) == null) return NONE;
  return `${link.rtt_ms == null ? '≈ ' : ''}${rtt(link).toFixed(rtt(link) < 10 ? 1 : 0)} ms`;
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
    order: link => 2 * urgency(stateOf(link)) + !hasTraffic(link),
    note: link => link.state === 'alive' ? ''
      : joinWithDots(link.error, link.reached_by && `reachable from ${link.reached_by}`),
  },
  {title: 'RTT', isNumber: true, text: rttText, order: rtt},
  number('Receiving', 'in', formatRate),
  number('Sending', 'out', formatRate),
  number('Rate limit', 'rate_limit', formatRateLimit),
  number('Last sync', 'last_sync_seconds_ago', formatAge),
]);

/** Groups sites by zone. Returns [{key, values}], with zones and sites sorted by name. */
export function byZone(sites) {
  return d3.nest().key(entry => entry.zone).sortKeys(d3.ascending)
    .sortValues((a, b) => d3.ascending(a.site, b.site)).entries(sites);
}

/** Draws the RTT scale circles. Returns a function that maps milliseconds to a radius. */
function drawScale(links) {
  const steps = [1, 3, 10, 30, 100, 300, 1000, 3000];
  const [shortest = 1, longest = 1] = d3.extent(links, rtt);
  const first = steps.slice(0, -1).findLast(step => step <= shortest) ?? 1;
  const last = steps.find(step => step >= longest && step > first) ?? steps.at(-1);
  const ticks = steps.filter(step => first <= step && step <= last);
  const scale = d3.scale.log().domain([first, last]).range([INNER_RADIUS, OUTER_RADIUS]).clamp(true);
  join(d3.select('#ring .scale'), 'circle', ticks).attr('r', scale);
  setText(join(d3.select('#ring .ticks'), 'text', ticks), tick => `${tick} ms`)
    .attr('y', tick => 4 - scale(tick));
  return milliseconds => scale(milliseconds ?? last);
}

function drawZones(sectors) {
  const zones = join(d3.select('#ring .zones'), 'g', sectors.filter(sector => sector.data.key));
  child(zones, 'path').attr('d', d3.svg.arc()
    .innerRadius(OUTER_RADIUS + 8).outerRadius(OUTER_RADIUS + 11).padAngle(0.03));
  setText(child(zones, 'text'), sector => truncate(sector.data.key)).attr('dy', 4).attr('transform', sector => {
    const angle = (sector.startAngle + sector.endAngle) / 2;
    const degrees = angle * 180 / Math.PI + (Math.cos(angle) < 0 ? 180 : 0);
    return `translate(${point(angle, OUTER_RADIUS + 21)}) rotate(${degrees})`;
  });
}

function drawRing(links, matches, onSelect) {
  const isFew = links.length <= MAX_SITE_LABELS;
  const radius = drawScale(links);
  const sectors = d3.layout.pie().sort(null).value(zone => zone.values.length)
    .startAngle(GAP).endAngle(2 * Math.PI - GAP)(byZone(links));
  drawZones(isFew || sectors.length > MAX_ZONE_LABELS ? [] : sectors);
  const placed = sectors.flatMap(sector => sector.data.values.map((link, index) => {
    const angle = d3.interpolate(sector.startAngle, sector.endAngle)((index + 0.5) / sector.value);
    const [x, y] = point(angle, radius(rtt(link)));
    return {...link, x, y};
  })).sort((a, b) => urgency(stateOf(b)) - urgency(stateOf(a)));
  const layer = (name, tag, data) => join(d3.select(`#ring .${name}`), tag, data)
    .classed('faded', link => !matches(link));

  layer('links', 'line', placed.filter(link => isFew || link.gossip_peer || hasTraffic(link)))
    .attr({x2: link => link.x, y2: link => link.y})
    .attr('data-tone', link => (hasTraffic(link) ? 'busy' : tone(stateOf(link))))
    .classed('outward', link => link.out > link.in);
  const dots = layer('dots', 'circle', placed)
    .attr({cx: link => link.x, cy: link => link.y})
    .attr('r', link => (isFew ? 8 : ['alive', 'unknown'].includes(stateOf(link)) ? 2.8 : 5))
    .attr('data-tone', link => tone(stateOf(link)))
    .on('click', link => onSelect(link.site));
  setText(child(dots, 'title'), link => joinWithDots(link.site, stateOf(link), rttText(link)));
  const named = placed.filter(matches);
  setText(layer('names', 'text', named.length <= MAX_SITE_LABELS ? named : []), link => truncate(link.site))
    .attr({x: link => link.x, y: link => link.y + (link.y < 0 ? -14 : 23)});
}

/** Renders the links that `matches` accepts. Calls `onSelect` with the name of a clicked site. */
export function showSites({site, links}, matches, onSelect) {
  const shown = links.filter(matches);
  setText(d3.select('#sites .count'), `${formatShownCount(shown.length, links.length)} seen from ${site}`);
  setText(d3.select('#centre'), truncate(site));
  drawRing(links, matches, onSelect);
  showTable(shown);
}
