/* The last ten minutes: leaders, outages, and a metrics sample every half second. */

import { findLeader } from "./health.js";

const STEP_MS = 500;
const RETENTION_MS = 600_000;
const GAP_MS = 2500; // after a gap this long between samples, the leader is unknown

export class History {
  /** {at, term, leader, writes, reads, latency, nodes: {name: metrics}}, oldest first. */
  points = [];
  /** {node, term, from, to}: the periods in which each node was the leader. */
  leaderships = [];
  /** {node, state, from, to}: the periods in which a node was not up. */
  outages = [];
  #seenAt = -Infinity;

  /** Replace the history with the nodes' own samples (one row per second). */
  load(rows) {
    [this.leaderships, this.outages, this.#seenAt] = [[], [], -Infinity];
    this.points = rows.map((row) => ({
      at: row.at,
      term: row.term,
      leader: row.leader,
      writes: row.writes_per_s,
      reads: row.reads_per_s,
      latency: row.write_ms,
      nodes: row.nodes,
    }));
    for (const point of this.points) this.#onLeader(point.at, point.leader, point.term);
    for (const leadership of this.leaderships) leadership.isCoarse = true; // too coarse to show short gaps
  }

  add(frame) {
    const leader = findLeader(frame);
    this.#onLeader(frame.now, leader?.name ?? null, leader?.term ?? 0);
    for (const node of frame.nodes) this.#onState(frame.now, node);
    if (frame.now - (this.points.at(-1)?.at ?? 0) < STEP_MS) return;
    const sum = (field) => total(frame.nodes, field);
    this.points.push({
      at: frame.now,
      term: leader?.term ?? 0,
      leader: leader?.name ?? null,
      writes: leader || frame.sharded ? sum("writes_per_s") : null,
      reads: leader || frame.sharded ? sum("reads_per_s") : null,
      latency: frame.sharded ? highestLatency(frame.nodes) : (leader?.write_ms ?? null),
      nodes: Object.fromEntries(frame.nodes.map((node) => [node.name, nodeMetrics(node)])),
    });
    this.#prune(frame.now - RETENTION_MS);
  }

  /** The sample nearest to `time`, or null. */
  at(time) {
    const next = this.points.findIndex((point) => point.at >= time);
    if (next < 0) return this.points.at(-1) ?? null;
    const before = this.points[next - 1];
    return before && time - before.at < this.points[next].at - time ? before : this.points[next];
  }

  #onLeader(at, node, term) {
    const last = this.leaderships.at(-1);
    const isCoarse = at - this.#seenAt > GAP_MS;
    this.#seenAt = at;
    if (node && last && !last.hasEnded && isSame(last, { node, term })) last.to = at;
    else if (node)
      this.leaderships.push({ node, term, from: at, to: at, hasEnded: false, isCoarse });
    else if (last) last.hasEnded = true;
  }

  #onState(at, { name, state }) {
    const last = this.outages.findLast((item) => item.node === name);
    const isDown = state !== "up" && state !== "starting";
    if (isDown && last && !last.hasEnded && last.state === state) last.to = at;
    else if (isDown) this.outages.push({ node: name, state, from: at, to: at, hasEnded: false });
    else if (last) last.hasEnded = true;
  }

  #prune(before) {
    while (this.points[0]?.at < before) this.points.shift();
    this.leaderships = this.leaderships.filter((leadership) => leadership.to > before);
    this.outages = this.outages.filter((outage) => outage.to > before);
  }
}

/** Sum a metric over the nodes that are up. The values of other nodes are stale. */
export const total = (nodes, field) =>
  nodes.reduce((sum, node) => sum + ((node.state === "up" && node[field]) || 0), 0);

const highestLatency = (nodes) =>
  Math.max(0, ...nodes.map((node) => (node.state === "up" && node.write_ms) || 0)) || null;

const isSame = (a, b) => a.node === b.node && a.term === b.term;
const nodeMetrics = (node) => ({ lag_ms: node.lag_ms, memory: node.memory, disk: node.disk });
