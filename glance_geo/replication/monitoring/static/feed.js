// SPDX-License-Identifier: Apache-2.0
// Receives the agent's server-sent events and holds the page's current data.

const RETRY_MS = 3000;
const IDLE_TIMEOUT_MS = 60000;
const RATE_SECONDS = 8;
export const HISTORY = 60;

export class Feed {
  overview = null;
  list = null;
  rows = new Map();
  /** Total throughput of all links in bytes per second, one entry per recent overview. */
  history = [];
  connection = 'connecting';
  /** The error that prevented the agent from building the overview, if any. */
  error = null;
  updatedAt = null;
  #recentOverviews = [];
  #source;
  #timer;

  constructor(onChange) {
    this.onChange = onChange;
  }

  /** Subscribes to one page of an image search, and reconnects whenever the stream ends. */
  open(view) {
    this.close();
    const reconnect = () => {
      this.close();
      this.connection = 'disconnected';
      this.#schedule(RETRY_MS, () => this.open(view));
      this.onChange();
    };
    const on = (kind, handle) => this.#source.addEventListener(kind, event => {
      handle(JSON.parse(event.data));
      this.connection = 'live';
      this.#schedule(IDLE_TIMEOUT_MS, reconnect);
      this.onChange();
    });
    this.#source = new EventSource(`events?${new URLSearchParams(view)}`);
    // Browsers stop retrying after an HTTP 502 from a proxy, and do not detect a stalled stream.
    this.#source.onerror = reconnect;
    this.#schedule(IDLE_TIMEOUT_MS, reconnect);
    on('overview', overview => this.#updateOverview(overview));
    on('list', list => { this.list = list.error ? null : list; });
    on('row', row => this.rows.set(row.id, row));
  }

  close() {
    clearTimeout(this.#timer);
    this.#source?.close();
  }

  #schedule(milliseconds, action) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(action, milliseconds);
  }

  #updateOverview(overview) {
    this.error = overview.error;
    if (this.error) return;
    this.#addRates(overview);
    // Keep the previous overview's rows too, because a list that needs them may arrive next.
    const needed = new Set([overview, this.overview, this.list].flatMap(part => part?.images ?? []));
    this.rows = new Map([...this.rows].filter(([id]) => needed.has(id)));
    this.overview = overview;
    this.updatedAt = new Date();
  }

  /** Converts byte counters to rates, averaged over RATE_SECONDS because chunks arrive in bursts. */
  #addRates(overview) {
    while (this.#recentOverviews[1]?.at <= overview.at - RATE_SECONDS) {
      this.#recentOverviews.shift();
    }
    const before = this.#recentOverviews[0] ?? overview;
    const counters = new Map(before.links.map(link => [link.site, link]));
    const seconds = Math.max(1, overview.at - before.at);
    for (const link of overview.links) {
      const old = counters.get(link.site) ?? link;
      link.in = Math.max(0, link.received_bytes - old.received_bytes) / seconds;
      link.out = Math.max(0, link.sent_bytes - old.sent_bytes) / seconds;
    }
    this.#recentOverviews.push(overview);
    // A single reading of the counters gives no rate.
    if (overview.at === before.at) return;
    const sum = direction => d3.sum(overview.links, link => link[direction]);
    this.history = [...this.history, {in: sum('in'), out: sum('out')}].slice(-HISTORY);
  }
}
