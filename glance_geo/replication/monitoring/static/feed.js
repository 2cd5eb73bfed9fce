// SPDX-License-Identifier: Apache-2.0
// The agent's events, and what the page knows from them.

const RETRY_MS = 3000;
const SILENCE_MS = 60000;
const RATE_SECONDS = 8;
export const HISTORY = 60;

export class Feed {
  overview = null;
  list = null;
  rows = new Map();
  /** Bytes a second of all links, for each of the latest overviews. */
  history = [];
  connection = 'connecting';
  /** Why the agent has no overview, if so. */
  error = null;
  heard = null;
  #earlier = [];
  #source;
  #timer;

  constructor(changed) {
    this.changed = changed;
  }

  /** Watches a view of the images, and connects again whenever that ends. */
  open(view) {
    this.close();
    const lost = () => {
      this.close();
      this.connection = 'disconnected';
      this.#after(RETRY_MS, () => this.open(view));
      this.changed();
    };
    const on = (kind, take) => this.#source.addEventListener(kind, event => {
      take(JSON.parse(event.data));
      this.connection = 'live';
      this.#after(SILENCE_MS, lost);
      this.changed();
    });
    this.#source = new EventSource(`events?${new URLSearchParams(view)}`);
    // A browser by itself gives up after a proxy's 502, and never notices silence.
    this.#source.onerror = lost;
    this.#after(SILENCE_MS, lost);
    on('overview', overview => this.#takeOverview(overview));
    on('list', list => { this.list = list.error ? null : list; });
    on('row', row => this.rows.set(row.id, row));
  }

  close() {
    clearTimeout(this.#timer);
    this.#source?.close();
  }

  #after(milliseconds, action) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(action, milliseconds);
  }

  #takeOverview(overview) {
    this.error = overview.error;
    if (this.error) return;
    this.#addRates(overview);
    // The overview before counts too: a list that takes over one of its rows may follow.
    const needed = new Set([overview, this.overview, this.list].flatMap(its => its?.images ?? []));
    this.rows = new Map([...this.rows].filter(([id]) => needed.has(id)));
    this.overview = overview;
    this.heard = new Date();
  }

  /** Turns the links' counters into rates, over some seconds since chunks come in bursts. */
  #addRates(overview) {
    while (this.#earlier[1]?.at <= overview.at - RATE_SECONDS) this.#earlier.shift();
    const before = this.#earlier[0] ?? overview;
    const counters = new Map(before.links.map(link => [link.site, link]));
    const seconds = Math.max(1, overview.at - before.at);
    for (const link of overview.links) {
      const old = counters.get(link.site) ?? link;
      link.in = Math.max(0, link.received_bytes - old.received_bytes) / seconds;
      link.out = Math.max(0, link.sent_bytes - old.sent_bytes) / seconds;
    }
    this.#earlier.push(overview);
    const sum = way => d3.sum(overview.links, link => link[way]);
    this.history = [...this.history, {in: sum('in'), out: sum('out')}].slice(-HISTORY);
  }
}
