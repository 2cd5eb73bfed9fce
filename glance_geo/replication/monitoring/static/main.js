// SPDX-License-Identifier: Apache-2.0
// Connects the controls and the agent's events to what is drawn.

import {badge, write} from './elements.js';
import {Feed} from './feed.js';
import {showMatrix, showTransfers} from './images.js';
import {showNode} from './node.js';
import {showSites, stateOf} from './sites.js';
import {dotted} from './words.js';

const TYPING_MS = 250;
const siteSearch = document.getElementById('site-search');
const imageSearch = document.getElementById('image-search');
const prefersDark = matchMedia('(prefers-color-scheme: dark)');
const feed = new Feed(drawSoon);
let page = 0;
let isFrozen = false;
let frame;
let typing;

function drawSoon() {
  cancelAnimationFrame(frame);
  frame = requestAnimationFrame(draw);
}

/** Says whether a site has one of the words that the filter asks for. */
function matches(link) {
  const words = siteSearch.value.toLowerCase().match(/[^\s,]+/g) ?? [''];
  const text = `${link.site} ${link.zone} ${stateOf(link)}`.toLowerCase();
  return words.some(word => text.includes(word));
}

function drawConnection() {
  const isLost = feed.connection === 'disconnected';
  const trouble = isLost ? 'The agent does not answer, or has too many watchers. Trying again.'
    : feed.error && `No status: ${feed.error}.`;
  const age = feed.heard ? ` This is the state of ${feed.heard.toLocaleString()}.` : '';
  const health = (!isLost && (feed.error ? 'failing' : feed.overview?.health)) || 'unknown';
  write(d3.select('#trouble'), trouble ? trouble + age : '');
  badge(d3.select('#health'), health);
  badge(d3.select('#connection'), isFrozen ? 'frozen' : feed.connection);
  d3.select('#freeze').attr('aria-pressed', isFrozen);
  d3.select('body').classed({stale: Boolean(trouble), frozen: isFrozen, loading: !feed.overview});
  document.title = dotted(feed.overview?.site, 'glance_geo status');
}

function draw() {
  drawConnection();
  if (!feed.overview) return;
  const {site: own, links} = feed.overview;
  const known = new Map(links.map(link => [link.site, link]));
  const sites = feed.overview.sites
    .map(its => known.get(its.site) ?? {...its, state: its.site === own ? 'alive' : 'unknown'})
    .filter(matches);
  showNode(feed);
  showSites(feed.overview, matches, site => {
    siteSearch.value = siteSearch.value === site ? '' : site;
    remember();
  });
  showTransfers(feed, sites);
  if (feed.list) showMatrix(feed, sites, page);
}

/** Keeps the filters in the address, so that it can be sent to a colleague. */
function remember() {
  const address = new URL(location);
  address.search = new URLSearchParams(
    [['sites', siteSearch.value], ['search', imageSearch.value]].filter(([, value]) => value),
  );
  history.replaceState(null, '', address);
  drawSoon();
}

/** A tab that nobody sees takes none of the agent's places for watchers. */
function connect() {
  if (isFrozen || document.hidden) {
    feed.close();
    feed.connection = 'connecting';
  } else {
    feed.open({search: imageSearch.value.trim(), page});
  }
  drawSoon();
}

function turnTo(next) {
  [page, isFrozen] = [Math.max(0, next), false];
  remember();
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
  if (this.getAttribute('aria-disabled') === 'false') turnTo(page + step);
});
siteSearch.addEventListener('input', remember);
imageSearch.addEventListener('input', () => {
  clearTimeout(typing);
  typing = setTimeout(() => turnTo(0), TYPING_MS);
});
document.addEventListener('keydown', event => {
  if (event.key !== '/' || event.target.matches('input')) return;
  event.preventDefault();
  imageSearch.focus();
});
document.addEventListener('visibilitychange', connect);
prefersDark.addEventListener('change', drawTheme);
addEventListener('resize', drawSoon);

const asked = new URLSearchParams(location.search);
siteSearch.value = asked.get('sites');
imageSearch.value = asked.get('search');
connect();
drawTheme();
