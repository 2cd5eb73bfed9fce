// SPDX-License-Identifier: Apache-2.0
// Formats sizes, durations and states for display.

export const NONE = '–';
const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
const TIME_UNITS = [[86400, 'd'], [3600, 'h'], [60, 'min']];
// Maps each colour tone to its states, from most to least urgent.
const TONES = Object.entries({
  bad: ['failing', 'critical', 'down', 'failed', 'does not fit', 'disconnected'],
  busy: ['pulling'],
  warn: ['degraded', 'warning', 'suspect', 'paused', 'leaving', 'waiting', 'frozen'],
  part: ['partial', 'shard'],
  good: ['ready', 'alive', 'complete', 'ok', 'live'],
});

/** Returns the sort rank of a state. The most urgent states have rank 0. */
export function urgency(state) {
  const index = TONES.findIndex(([, states]) => states.includes(state));
  return index < 0 ? TONES.length : index;
}

export const tone = state => TONES[urgency(state)]?.[0] ?? 'quiet';
export const formatCount = d3.format(',d');
export const joinWithDots = (...parts) => parts.filter(Boolean).join(' · ');
export const formatRate = bytes => (bytes ? `${formatSize(bytes)}/s` : NONE);
export const formatAge = seconds => (seconds == null ? NONE : `${formatDuration(seconds)} ago`);
export const formatRateLimit = bytes => (bytes == null ? NONE : `${formatSize(bytes)}/s`);
export const formatShownCount = (shown, all) => (
  shown < all ? `${formatCount(shown)} of ${formatCount(all)}` : formatCount(all)
);

export function formatSize(bytes) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), UNITS.length - 1);
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${UNITS[power]}`;
}

export function formatDuration(seconds) {
  const [length, unit] = TIME_UNITS.find(([each]) => seconds >= 2 * each) ?? [1, 's'];
  return `${Math.floor(seconds / length)} ${unit}`;
}

export function formatList(names, limit) {
  const rest = names.length - limit;
  return names.slice(0, limit).join(', ') + (rest > 0 ? ` and ${formatCount(rest)} more` : '');
}

/** Quotes a shell argument. Users choose namespace names, and operators paste these commands. */
export function shellQuote(word) {
  return /^[\w:.-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
