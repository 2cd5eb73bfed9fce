// SPDX-License-Identifier: Apache-2.0
// Sizes, times and states as people read them.

export const NONE = '–';
const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
const SPANS = [[86400, 'd'], [3600, 'h'], [60, 'min']];
// The most urgent first.
const TONES = Object.entries({
  bad: ['failing', 'critical', 'down', 'failed', 'does not fit', 'disconnected'],
  busy: ['pulling'],
  warn: ['degraded', 'warning', 'suspect', 'paused', 'leaving', 'waiting', 'frozen'],
  part: ['partial', 'shard'],
  good: ['ready', 'alive', 'complete', 'ok', 'live'],
});

/** Returns 0 for the states that need attention most. */
export function urgency(state) {
  const index = TONES.findIndex(([, states]) => states.includes(state));
  return index < 0 ? TONES.length : index;
}

export const tone = state => TONES[urgency(state)]?.[0] ?? 'quiet';
export const count = d3.format(',d');
export const dotted = (...parts) => parts.filter(Boolean).join(' · ');
export const rate = bytes => (bytes ? `${size(bytes)}/s` : NONE);
export const ago = seconds => (seconds == null ? NONE : `${span(seconds)} ago`);
export const budget = bytes => (bytes == null ? NONE : `${size(bytes)}/s`);
export const some = (shown, all) => (shown < all ? `${count(shown)} of ${count(all)}` : count(all));

export function size(bytes) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), UNITS.length - 1);
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${UNITS[power]}`;
}

export function span(seconds) {
  const [length, unit] = SPANS.find(([each]) => seconds >= 2 * each) ?? [1, 's'];
  return `${Math.floor(seconds / length)} ${unit}`;
}

export function listed(names, most) {
  const rest = names.length - most;
  return names.slice(0, most).join(', ') + (rest > 0 ? ` and ${count(rest)} more` : '');
}

/** Quotes a word for a shell: users name namespaces, and operators paste commands. */
export function quoted(word) {
  return /^[\w:.-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
