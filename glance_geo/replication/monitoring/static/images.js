// SPDX-License-Identifier: Apache-2.0
// Renders the replica matrix (images by sites) and the list of transfers.

import {badge, child, join, setText} from './elements.js';
import {byZone} from './sites.js';
import {
  NONE, formatCount, formatDuration, formatList, formatRate, formatShownCount, formatSize,
  joinWithDots, shellQuote, tone, urgency,
} from './format.js';

const PENDING_STATES = ['pulling', 'waiting', 'paused', 'failed', 'does not fit'];
const LEGEND_STATES = ['complete', 'pulling', 'waiting', 'failed', 'partial', 'none'];
const CELL_PIXELS = 58;
const WIDE_CELL_PIXELS = 110;
const TITLE_PIXELS = 24;
const MAX_TRANSFERS = 100;
const MAX_LISTED_SITES = 40;

const nameOf = row => row.name || row.id;
const byUrgency = (a, b) => urgency(a.state) - urgency(b.state);
const showsPercent = cell => cell.state === 'pulling' || (cell.percent > 0 && cell.percent < 100);
const stateText = cell => (showsPercent(cell) ? `${cell.state} ${cell.percent}%` : cell.state);
const cellAt = (row, site) => row.cells.find(cell => cell.sites.includes(site));
const siteCount = cells => d3.sum(cells, cell => cell.sites.length);

badge(join(d3.select('#legend'), 'span', LEGEND_STATES), String);

/** Returns the rows of the images in `ids`, with cells for the given sites only. */
function rowsOf(feed, ids, sites) {
  const names = new Set(sites.map(entry => entry.site));
  return ids.map(id => {
    const row = feed.rows.get(id) ?? {id, error: 'loading…'};
    const cells = (row.cells ?? [])
      .map(cell => ({...cell, sites: cell.sites.filter(site => names.has(site))}))
      .filter(cell => cell.sites.length);
    return {...row, cells: cells.sort(byUrgency)};
  });
}

function summary(row) {
  const complete = siteCount(row.cells.filter(cell => cell.state === 'complete'));
  const pending = siteCount(row.cells.filter(cell => PENDING_STATES.includes(cell.state)));
  return row.error ?? joinWithDots(
    row.size == null ? 'no data' : formatSize(row.size), row.policy,
    `${complete} complete`, pending && `${pending} pending`,
  );
}

function drawCells(boxes, names, isWide) {
  const cells = join(boxes, 'span.cell.clip', row => names.map(site => (
    {state: 'none', percent: 0, ...cellAt(row, site), site}
  )));
  setText(cells, cell => {
    if (cell.state === 'none') return NONE;
    if (isWide) return stateText(cell);
    return cell.state === 'pulling' ? `${cell.percent}%` : cell.state;
  }).attr('data-tone', cell => tone(cell.state))
    .attr('title', cell => joinWithDots(cell.site, stateText(cell), cell.error ?? cell.reason))
    .style('--done', cell => `${cell.percent}%`);
}

/** Draws one stripe per site. The height of an incomplete replica shows transfer progress. */
function drawStrips(boxes, names) {
  const columns = new Map(names.map((site, index) => [site, index]));
  const strips = join(boxes, 'svg.strip', row => (names.length ? [row] : []))
    .attr({viewBox: `0 0 ${names.length} 100`, preserveAspectRatio: 'none', 'aria-hidden': true})
    .on('mousemove', function (row) {
      const site = names[Math.floor(d3.mouse(this)[0])];
      const cell = cellAt(row, site);
      this.parentNode.title = cell ? joinWithDots(site, stateText(cell), cell.error) : '';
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
  setText(child(child(more, 'p'), 'code'), row => `glance-geo image show ${shellQuote(row.id)}`);
  const lines = join(child(more, 'ul.scroll').attr('tabindex', 0), 'li', row => row.cells);
  badge(child(lines, 'span.badge'), cell => cell.state, stateText);
  setText(child(lines, 'span.where'), cell => formatList(cell.sites, MAX_LISTED_SITES));
  setText(child(lines, 'small'), cell => joinWithDots(cell.error, cell.reason));
}

function drawPaging({count: all, page_size: length, images}, page) {
  const first = page * length;
  const range = all > length ? `${formatCount(first + 1)}–${formatCount(first + images.length)} of ` : '';
  setText(d3.select('#images .count'), `${range}${formatCount(all)}, newest first`);
  // Use aria-disabled, because a button with the disabled attribute loses keyboard focus.
  d3.select('#previous').attr('aria-disabled', page === 0);
  d3.select('#next').attr('aria-disabled', first + length >= all);
}

/** Renders one page of the replica matrix. Each item of `sites` is {site, zone}. */
export function showMatrix(feed, sites, page) {
  const zones = byZone(sites);
  const names = zones.flatMap(zone => zone.values.map(entry => entry.site));
  const columns = d3.select('#columns');
  const pixels = columns.node().clientWidth / names.length;
  const fits = pixels >= CELL_PIXELS;
  const titles = fits ? names.map(name => [name, 1])
    : zones.map(({key, values}) => [key || `${values[0].site} … ${values.at(-1).site}`, values.length]);
  setText(join(columns.classed('zoned', !fits), 'span.clip', titles), ([title, width]) => (
    width * pixels < TITLE_PIXELS ? '' : title
  ))
    .style('flex-grow', ([, width]) => width);

  const rows = join(d3.select('#matrix'), 'details', rowsOf(feed, feed.list.images, sites), row => row.id)
    .on('toggle', function () { drawDetails(d3.select(this)); });
  const lines = child(rows, 'summary.line');
  const labels = child(lines, 'span.label');
  setText(child(labels, 'b.clip'), nameOf).attr('title', nameOf);
  setText(child(labels, 'small.clip'), summary);
  const boxes = child(lines, 'span.cells');
  drawCells(boxes, fits ? names : [], pixels >= WIDE_CELL_PIXELS);
  drawStrips(boxes, fits ? [] : names);
  drawDetails(rows);
  drawPaging(feed.list, page);
}

export function showTransfers(feed, sites) {
  // Sort by ID so that lines do not move: the agent's order changes with every report.
  const all = rowsOf(feed, feed.overview.images.toSorted(), sites)
    .flatMap(row => row.cells
      .filter(cell => PENDING_STATES.includes(cell.state))
      .map(cell => ({...cell, row})))
    .sort((a, b) => byUrgency(a, b) || d3.ascending(a.sites[0], b.sites[0]));
  const shown = all.slice(0, MAX_TRANSFERS);
  const countText = formatShownCount(siteCount(shown), siteCount(all));
  setText(d3.select('#transfers .count'), `${countText} for recently active images`);
  const lines = join(d3.select('#transfers ul'), 'li', shown)
    .attr('data-tone', transfer => tone(transfer.state));
  const heads = child(lines, 'div.between');
  setText(child(heads, 'b.clip'), transfer => nameOf(transfer.row));
  badge(child(heads, 'span'), transfer => transfer.state, stateText);
  child(lines, 'div.bar').style('--done', transfer => `${transfer.percent}%`);
  setText(child(lines, 'small'), transfer => joinWithDots(
    `${transfer.source ?? ''} → ${formatList(transfer.sites, 3)}`,
    transfer.bytes_per_s && formatRate(transfer.bytes_per_s),
    transfer.seconds_left != null && `${formatDuration(transfer.seconds_left)} left`,
    transfer.error,
  ));
}
