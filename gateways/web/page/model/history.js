/* The last minutes: which node led when, and the figures of each half second. Pure. */

import { leaderOf } from "./sentence.js";

const STEP_MS = 500;
const KEPT_MS = 600_000;
const UNSEEN_MS = 2500; // without a point for so long, the leader is unknown

export class History {
  /** {at, term, leader, writes, reads, latency, nodes: {name: figures}}, oldest first. */
  points = [];
  /** {node, term, from, to}: which node led from when to when. */
  reigns = [];
  /** {node, state, from, to}: when a node did not answer, and why. */
  absences = [];
  #seenAt = -Infinity;

  /** Begin with what the nodes remember, a row a second; frames go on from there. */
  begin(rows) {
    [this.reigns, this.absences, this.#seenAt] = [[], [], -Infinity];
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
    for (const reign of this.reigns) reign.isCoarse = true; // a row a second tells no short gap
  }

  add(frame) {
    const leader = leaderOf(frame.nodes);
    this.#onLeader(frame.now, leader?.name ?? null, leader?.term ?? 0);
    for (const node of frame.nodes) this.#onState(frame.now, node);
    if (frame.now - (this.points.at(-1)?.at ?? 0) < STEP_MS) return;
    const sum = (field) => total(frame.nodes, field);
    this.points.push({
      at: frame.now,
      term: leader?.term ?? 0,
      leader: leader?.name ?? null,
      writes: leader ? sum("writes_per_s") : null,
      reads: leader ? sum("reads_per_s") : null,
      latency: leader?.write_ms ?? null,
      nodes: Object.fromEntries(frame.nodes.map((node) => [node.name, figuresOf(node)])),
    });
    this.#forget(frame.now - KEPT_MS);
  }

  /** The point nearest to a moment, or null. */
  at(time) {
    const next = this.points.findIndex((point) => point.at >= time);
    if (next < 0) return this.points.at(-1) ?? null;
    const before = this.points[next - 1];
    return before && time - before.at < this.points[next].at - time ? before : this.points[next];
  }

  #onLeader(at, node, term) {
    const last = this.reigns.at(-1);
    const isCoarse = at - this.#seenAt > UNSEEN_MS;
    this.#seenAt = at;
    if (node && last && !last.isOver && isSame(last, { node, term })) last.to = at;
    else if (node) this.reigns.push({ node, term, from: at, to: at, isOver: false, isCoarse });
    else if (last) last.isOver = true;
  }

  #onState(at, { name, state }) {
    const last = this.absences.findLast((one) => one.node === name);
    const isAway = state !== "answers" && state !== "starting";
    if (isAway && last && !last.isOver && last.state === state) last.to = at;
    else if (isAway) this.absences.push({ node: name, state, from: at, to: at, isOver: false });
    else if (last) last.isOver = true;
  }

  #forget(before) {
    while (this.points[0]?.at < before) this.points.shift();
    this.reigns = this.reigns.filter((reign) => reign.to > before);
    this.absences = this.absences.filter((absence) => absence.to > before);
  }
}

/** The sum of a figure over the nodes that answer: what others said last is no longer true. */
export const total = (nodes, field) =>
  nodes.reduce((sum, node) => sum + ((node.state === "answers" && node[field]) || 0), 0);

const isSame = (one, other) => one.node === other.node && one.term === other.term;
const figuresOf = (node) => ({ lag_ms: node.lag_ms, memory: node.memory, disk: node.disk });
