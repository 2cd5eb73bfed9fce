// SPDX-License-Identifier: Apache-2.0
// The matrix of images and sites, and the transfers.

import {badge, child, join, write} from './elements.js';
import {byZone} from './sites.js';
import {NONE, count, dotted, listed, quoted, rate, size, some, span, tone, urgency} from './words.js';

const PULLS = ['pulling', 'waiting', 'failed', 'does not fit'];
const CELL_PIXELS = 58;
const WORDY_CELL_PIXELS = 110;
const TITLE_PIXELS = 24;
const TRANSFERS = 100;
const NAMED_SITES = 40;

const nameOf = row => row.name || row.id;
const byUrgency = (a, b) => urgency(a.state) - urgency(b.state);
const isPart = cell => cell.state === 'pulling' || (cell.percent > 0 && cell.percent < 100);
const told = cell => (isPart(cell) ? `${cell.state} ${cell.percent}%` : cell.state);
const cellAt = (row, site) => row.cells.find(cell => cell.sites.includes(site));
const siteCount = cells => d3.sum(cells, cell => cell.sites.length);

badge(join(d3.select('#legend'), 'span', ['complete', 'pulling', 'waiting', 'failed', 'partial', 'none']), String);

/** Returns some images' rows with only the cells of some sites. */
function rowsOf(feed, ids, sites) {
  const names = new Set(sites.map(its => its.site));
  return ids.map(id => {
    const row = feed.rows.get(id) ?? {id, error: 'loading…'};
    const cells = (row.cells ?? [])
      .map(cell => ({...cell, sites: cell.sites.filter(site => names.has(site))}))
      .filter(cell => cell.sites.length);
    return {...row, cells: cells.sort(byUrgency)};
  });
}

function summary(row) {
  const whole = siteCount(row.cells.filter(cell => cell.state === 'complete'));
  const due = siteCount(row.cells.filter(cell => PULLS.includes(cell.state)));
  return row.error ?? dotted(
    row.size == null ? 'no data' : size(row.size), row.policy, `${whole} whole`, due && `${due} to come`,
  );
}

function drawCells(boxes, names, isWordy) {
  const cells = join(boxes, 'span.cell.clip', row => names.map(site => (
    {state: 'none', percent: 0, ...cellAt(row, site), site}
  )));
  write(cells, cell => {
    if (cell.state === 'none') return NONE;
    if (isWordy) return told(cell);
    return cell.state === 'pulling' ? `${cell.percent}%` : cell.state;
  }).attr('data-tone', cell => tone(cell.state))
    .attr('title', cell => dotted(cell.site, told(cell), cell.error ?? cell.reason))
    .style('--done', cell => `${cell.percent}%`);
}

/** Draws a stripe for each site; that of an image on its way grows with it. */
function drawStrips(boxes, names) {
  const columns = new Map(names.map((site, index) => [site, index]));
  const strips = join(boxes, 'svg.strip', row => (names.length ? [row] : []))
    .attr({viewBox: `0 0 ${names.length} 100`, preserveAspectRatio: 'none', 'aria-hidden': true})
    .on('mousemove', function (row) {
      const site = names[Math.floor(d3.mouse(this)[0])];
      const cell = cellAt(row, site);
      this.parentNode.title = cell ? dotted(site, told(cell), cell.error) : '';
    });
  join(strips, 'path', row => row.cells.filter(cell => cell.state !== 'none').reverse())
    .attr('data-tone', cell => tone(cell.state))
    .attr('d', cell => {
      const isGrowing = ['pulling', 'waiting', 'partial'].includes(cell.state);
      const height = isGrowing ? Math.max(20, cell.percent) : 100;
      return cell.sites.map(site => `M${columns.get(site)} 100v-${height}h1V100z`).join('');
    });
}

function drawDetails(rows) {
  const more = child(rows.filter('[open]'), 'div.more');
  write(child(child(more, 'p'), 'code'), row => `glance-geo image show ${quoted(row.id)}`);
  const lines = join(child(more, 'ul.scroll').attr('tabindex', 0), 'li', row => row.cells);
  badge(child(lines, 'span.badge'), cell => cell.state, told);
  write(child(lines, 'span.where'), cell => listed(cell.sites, NAMED_SITES));
  write(child(lines, 'small'), cell => dotted(cell.error, cell.reason));
}

function drawPaging({count: all, page_size: length, images}, page) {
  const first = page * length;
  const range = all > length ? `${count(first + 1)}–${count(first + images.length)} of ` : '';
  write(d3.select('#images .count'), `${range}${count(all)}, newest first`);
  // A button that is disabled outright loses the keyboard's focus.
  d3.select('#previous').attr('aria-disabled', page === 0);
  d3.select('#next').attr('aria-disabled', first + length >= all);
}

/** Shows a page of images at some sites, each {site, zone}. */
export function showMatrix(feed, sites, page) {
  const zones = byZone(sites);
  const names = zones.flatMap(zone => zone.values.map(its => its.site));
  const columns = d3.select('#columns');
  const pixels = columns.node().clientWidth / names.length;
  const fits = pixels >= CELL_PIXELS;
  const titles = fits ? names.map(name => [name, 1])
    : zones.map(({key, values}) => [key || `${values[0].site} … ${values.at(-1).site}`, values.length]);
  write(join(columns.classed('zoned', !fits), 'span.clip', titles), ([title, width]) => (
    width * pixels < TITLE_PIXELS ? '' : title
  ))
    .style('flex-grow', ([, width]) => width);

  const rows = join(d3.select('#matrix'), 'details', rowsOf(feed, feed.list.images, sites), row => row.id)
    .on('toggle', function () { drawDetails(d3.select(this)); });
  const lines = child(rows, 'summary.line');
  const labels = child(lines, 'span.label');
  write(child(labels, 'b.clip'), nameOf).attr('title', nameOf);
  write(child(labels, 'small.clip'), summary);
  const boxes = child(lines, 'span.cells');
  drawCells(boxes, fits ? names : [], pixels >= WORDY_CELL_PIXELS);
  drawStrips(boxes, fits ? [] : names);
  drawDetails(rows);
  drawPaging(feed.list, page);
}

export function showTransfers(feed, sites) {
  // The agent's order changes with each report, and lines should stay where they are.
  const all = rowsOf(feed, feed.overview.images.toSorted(), sites)
    .flatMap(row => row.cells.filter(cell => PULLS.includes(cell.state)).map(cell => ({...cell, row})))
    .sort((a, b) => byUrgency(a, b) || d3.ascending(a.sites[0], b.sites[0]));
  const shown = all.slice(0, TRANSFERS);
  write(d3.select('#transfers .count'), `${some(siteCount(shown), siteCount(all))}, of the images last active`);
  const lines = join(d3.select('#transfers ul'), 'li', shown).attr('data-tone', its => tone(its.state));
  const heads = child(lines, 'div.between');
  write(child(heads, 'b.clip'), its => nameOf(its.row));
  badge(child(heads, 'span'), its => its.state, told);
  child(lines, 'div.bar').style('--done', its => `${its.percent}%`);
  write(child(lines, 'small'), its => dotted(
    `${its.source ?? ''} → ${listed(its.sites, 3)}`,
    its.bytes_per_s && rate(its.bytes_per_s),
    its.seconds_left != null && `${span(its.seconds_left)} left`,
    its.error,
  ));
}
