// SPDX-License-Identifier: Apache-2.0
// Entry point: redraws the page in response to the controls and the agent's events.

import {badge, setText} from './elements.js';
import {Feed} from './feed.js';
import {showMatrix, showTransfers} from './images.js';
import {showNode} from './node.js';
import {showSites, stateOf} from './sites.js';
import {joinWithDots} from './format.js';

const DEBOUNCE_MS = 250;
const siteSearch = document.getElementById('site-search');
const imageSearch = document.getElementById('image-search');
const prefersDark = matchMedia('(prefers-color-scheme: dark)');
const feed = new Feed(drawSoon);
let page = 0;
let isFrozen = false;
let frame;
let debounceTimer;

function drawSoon() {
  cancelAnimationFrame(frame);
  frame = requestAnimationFrame(draw);
}

/** Returns true if the site's name, zone or state contains any word of the filter. */
function matches(link) {
  const words = siteSearch.value.toLowerCase().match(/[^\s,]+/g) ?? [''];
  const text = `${link.site} ${link.zone} ${stateOf(link)}`.toLowerCase();
  return words.some(word => text.includes(word));
}

function drawConnection() {
  const isDisconnected = feed.connection === 'disconnected';
  const errorText = isDisconnected
    ? 'The agent is not responding, or too many browser tabs are connected to it. Retrying.'
    : feed.error && `The agent cannot report its status: ${feed.error}.`;
  const age = feed.updatedAt ? ` Last updated: ${feed.updatedAt.toLocaleString()}.` : '';
  const health = (!isDisconnected && (feed.error ? 'failing' : feed.overview?.health)) || 'unknown';
  setText(d3.select('#error'), errorText ? errorText + age : '');
  badge(d3.select('#health'), health);
  badge(d3.select('#connection'), isFrozen ? 'frozen' : feed.connection);
  d3.select('#freeze').attr('aria-pressed', isFrozen);
  d3.select('body').classed({stale: Boolean(errorText), frozen: isFrozen, loading: !feed.overview});
  document.title = joinWithDots(feed.overview?.site, 'glance_geo status');
}

function draw() {
  drawConnection();
  if (!feed.overview) return;
  const {site: localSite, links} = feed.overview;
  const linkBySite = new Map(links.map(link => [link.site, link]));
  const sites = feed.overview.sites
    .map(entry => linkBySite.get(entry.site)
      ?? {...entry, state: entry.site === localSite ? 'alive' : 'unknown'})
    .filter(matches);
  showNode(feed);
  showSites(feed.overview, matches, site => {
    siteSearch.value = siteSearch.value === site ? '' : site;
    saveFilters();
  });
  showTransfers(feed, sites);
  if (feed.list) showMatrix(feed, sites, page);
}

/** Stores the filters in the URL, so that the view can be shared. */
function saveFilters() {
  const address = new URL(location);
  address.search = new URLSearchParams(
    [['sites', siteSearch.value], ['search', imageSearch.value]].filter(([, value]) => value),
  );
  history.replaceState(null, '', address);
  drawSoon();
}

/** Opens the feed, unless the tab is hidden or frozen: the agent limits the number of streams. */
function connect() {
  if (isFrozen || document.hidden) {
    feed.close();
    feed.connection = 'connecting';
  } else {
    feed.open({search: imageSearch.value.trim(), page});
  }
  drawSoon();
}

function goToPage(next) {
  [page, isFrozen] = [Math.max(0, next), false];
  saveFilters();
  connect();
}

function isDark() {
  const chosen = localStorage.getItem('theme');
  return chosen ? chosen === 'dark' : prefersDark.matches;
}

function drawTheme() {
  d3.select('html').attr('data-theme', localStorage.getItem('theme'));
  d3.select('#theme').attr('aria-pressed', isDark());
}

d3.select('#theme').on('click', () => {
  localStorage.setItem('theme', isDark() ? 'light' : 'dark');
  drawTheme();
});
d3.select('#freeze').on('click', () => {
  isFrozen = !isFrozen;
  connect();
});
d3.selectAll('#previous, #next').data([-1, 1]).on('click', function (step) {
  if (this.getAttribute('aria-disabled') === 'false') goToPage(page + step);
});
siteSearch.addEventListener('input', saveFilters);
imageSearch.addEventListener('input', () => {
  clearTimeout(debounceTimer);
  debounceTimer = setTimeout(() => goToPage(0), DEBOUNCE_MS);
});
document.addEventListener('keydown', event => {
  if (event.key !== '/' || event.target.matches('input')) return;
  event.preventDefault();
  imageSearch.focus();
});
document.addEventListener('visibilitychange', connect);
prefersDark.addEventListener('change', drawTheme);
addEventListener('resize', drawSoon);

const query = new URLSearchParams(location.search);
siteSearch.value = query.get('sites');
imageSearch.value = query.get('search');
connect();
drawTheme();
