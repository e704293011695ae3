/* Frames are the cluster snapshots that the server streams; gateways/web/model/cluster.py builds them. */

const NODE_DEFAULTS = {
  member: "voter",
  state: "unreachable",
  last_seen_ms: null,
  role: null,
  term: null,
  leader: null,
  timeout: 1,
  log: null,
  snapshot: null,
  lag_ms: null,
  disk_full: false,
  disk_exhausted: false,
  disk_hung: false,
  problems: [],
};

/** Fill in missing fields. During an upgrade, a node of another version may omit some. */
export function normalizeFrame(frame) {
  const cluster = { controls: false, ...frame.cluster };
  const nodes = frame.nodes.map((node) => ({
    ...NODE_DEFAULTS,
    ...node,
    snapshot: snapshotTo(node.name, frame.nodes),
  }));
  return { messages: [], events: [], ...frame, cluster, nodes };
}

/** A snapshot transfer is reported by its sender but drawn at its recipient. */
const snapshotTo = (name, nodes) =>
  nodes.map((node) => node.snapshot).find((snapshot) => snapshot?.to === name) ?? null;

const RETENTION_MS = 8000;

/** Buffers the last few seconds of frames and interpolates between them. */
export class FrameBuffer {
  frames = [];
  #delays = []; // for each recent frame, its local arrival time minus its server time

  add(frame, arrivedAt) {
    this.frames.push(frame);
    while (this.frames[0].now < frame.now - RETENTION_MS) this.frames.shift();
    this.#delays.push(arrivedAt - frame.now);
    if (this.#delays.length > 50) this.#delays.shift();
  }

  get latest() {
    return this.frames.at(-1) ?? null;
  }

  /** Convert local time to the server's time, using the least delayed recent frame. */
  serverTime(localTime) {
    return localTime - Math.min(...this.#delays);
  }

  /** A node's log indexes, interpolated at a server time, or null if unknown. */
  log(name, time) {
    const [before, after] = this.#around(time).map((frame) => findNode(frame, name)?.log ?? null);
    if (!before || !after || before === after || isTruncated(before, after)) return before ?? after;
    const [from, to] = this.#around(time).map((frame) => frame.now);
    const progress = Math.min(1, Math.max(0, (time - from) / (to - from)));
    const between = (field) => before[field] + progress * (after[field] - before[field]);
    return {
      ...after,
      last: between("last"),
      commit: between("commit"),
      applied: between("applied"),
    };
  }

  /** The lowest remaining fraction of a node's election timeout in the `span` before `time`. */
  timeout(name, time, span) {
    const fractions = this.frames
      .filter((frame) => frame.now <= time && frame.now > time - span)
      .map((frame) => findNode(frame, name)?.timeout ?? 1);
    return fractions.length ? Math.min(...fractions) : 1;
  }

  /** A node's state in the last frame before `time`. */
  node(name, time) {
    return findNode(this.#around(time)[0], name);
  }

  #around(time) {
    const next = this.frames.findIndex((frame) => frame.now > time);
    if (next < 0) return [this.latest, this.latest];
    return [this.frames[Math.max(0, next - 1)], this.frames[next]];
  }
}

/** The term of the entry at `index`, given the log's [term, first index] pairs. A node reports only
    its latest terms, so the result is null for an older entry. */
export function termAt(terms, index) {
  let result = null;
  for (const [term, first] of terms) if (first <= index) result = term;
  return result;
}

const findNode = (frame, name) => frame?.nodes.find((node) => node.name === name) ?? null;

/** Whether two logs are known to have entries of different terms at `index`. */
export function termsDiffer(log, other, index) {
  const terms = [termAt(log.terms, index), termAt(other.terms, index)];
  return !terms.includes(null) && terms[0] !== terms[1];
}

const isTruncated = (before, after) =>
  after.last < before.last || termsDiffer(before, after, before.last);
