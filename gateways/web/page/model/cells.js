/* Groups log entries into cells of 1, 10, 100, ... entries, so that the log scrolls at a readable
   speed under any load. */

import { termAt, termsDiffer } from "./frames.js";

const RESIZE_INTERVAL_MS = 5000; // minimum interval between changes of the cell size

/** Chooses the number of entries per cell so that 1 to 8 cells are appended per second. */
export class CellSize {
  entries = 1;
  perSecond = 0; // recent append rate, in entries
  #changedAt = -Infinity;
  #samples = []; // [time, last index]

  update(now, last) {
    if (!last) return; // no node has responded yet
    this.#samples.push([now, last]);
    while (this.#samples[0][0] < now - 3000) this.#samples.shift();
    const [since, first] = this.#samples[0];
    if (now - since < 500) return;
    this.perSecond = ((last - first) / (now - since)) * 1000;
    if (now < this.#changedAt + RESIZE_INTERVAL_MS) return;
    const { perSecond } = this;
    let entries = this.entries;
    while (perSecond / entries > 8) entries *= 10;
    while (entries > 1 && perSecond / entries < 0.6) entries /= 10;
    if (entries !== this.entries) this.#changedAt = now;
    this.entries = entries;
  }
}

/** The number of cells in a log, including a partial last cell. */
export const cellCount = (last, size) => Math.ceil(Math.floor(last + 1e-6) / size);

/** The cells from number `from` onwards. Each is appended, committed or applied. */
export function logCells(log, size, from) {
  const cells = [];
  const last = Math.floor(log.last + 1e-6);
  const first = Math.max(from, Math.floor((log.first - 1) / size), 0);
  for (let number = first; number < cellCount(last, size); number += 1) {
    const end = Math.min((number + 1) * size, last);
    const state =
      log.applied >= end - 1e-6 ? "applied" : log.commit >= end - 1e-6 ? "committed" : "appended";
    cells.push({ number, term: termAt(log.terms, end), state });
  }
  return cells;
}

/** The terms that end before cell `from`, oldest first. */
export function termsBefore(log, size, from) {
  return log.terms
    .filter(([, first], index) => {
      const next = log.terms[index + 1];
      const last = next ? next[1] - 1 : Math.floor(log.last);
      return first <= log.last && last <= from * size;
    })
    .map(([term]) => term);
}

/** The first index at which a log conflicts with the leader's log, or null. */
export function conflictFrom(log, leaderLog) {
  const [first, last] = [Math.floor(log.commit) + 1, Math.min(log.last, leaderLog.last)];
  // A conflict can only start at the first uncommitted entry or where a term starts.
  const termStarts = [...log.terms, ...leaderLog.terms].map(([, index]) => index);
  return (
    [first, ...termStarts]
      .filter((index) => index >= first && index <= last)
      .sort((a, b) => a - b)
      .find((index) => termsDiffer(log, leaderLog, index)) ?? null
  );
}
