/* Computes what the live view shows at a given time: rows, links, message markers and the visible
   part of the logs. The result is a plain object, which canvas/ draws. */

import { CellSize, cellCount, conflictFrom } from "./cells.js";
import { FrameBuffer } from "./frames.js";
import { DELAY_MS, TRAVEL_MS, Traffic } from "./traffic.js";

const DOWN_STATES = ["killed", "stopped", "unreachable", "starting", "damaged"];
const CATCH_UP = 4; // speed-up of the logs after an election animation

export class LiveScene {
  buffer = new FrameBuffer();
  traffic = new Traffic();
  cellSize = new CellSize();
  #logTime = -Infinity;
  #drawnAt = 0;

  add(frame, arrivedAt) {
    const before = new Map((this.buffer.latest ?? frame).nodes.map((node) => [node.name, node]));
    this.buffer.add(frame, arrivedAt);
    this.traffic.add(frame.messages, this.buffer.serverTime(arrivedAt), before);
    this.cellSize.update(frame.now, Math.max(0, ...frame.nodes.map((node) => node.log?.last ?? 0)));
  }

  /** The scene at a local time. */
  at(localTime) {
    const now = this.buffer.serverTime(localTime);
    const logTime = this.#advanceLogs(now);
    const nodes = this.buffer.latest.nodes;
    const states = new Map(nodes.map((node) => [node.name, this.#displayState(node, now)]));
    const leader = nodes.find((node) => states.get(node.name).role === "leader");
    const leaderLog = leader && this.buffer.log(leader.name, logTime);
    const rows = nodes.map((node) => {
      const displayed = states.get(node.name);
      const log = this.#log(node.name, displayed.role === "leader", logTime);
      const conflict =
        log && leaderLog && displayed.role !== "leader" ? conflictFrom(log, leaderLog) : null;
      return { ...displayed, name: node.name, log, conflict, snapshot: node.snapshot };
    });
    const size = this.cellSize.entries;
    const edge = Math.max(0, ...rows.map((row) => (row.log ? cellCount(row.log.last, size) : 0)));
    const bytes = this.cellSize.perSecond * this.traffic.entryBytes;
    const links = buildLinks(rows).map((link) => ({ ...link, bytes }));
    const markers = this.traffic
      .at(now)
      .filter((marker) => links.some((link) => carries(link, marker)));
    return { rows, links, markers, size, edge };
  }

  /** A node's displayed state. Failures show at once; everything else follows the animation. */
  #displayState(node, now) {
    const state = node.state;
    const isDown = DOWN_STATES.includes(state);
    const animated =
      isDown || state === "paused" ? null : this.traffic.elections.animatedState(node.name, now);
    const timeout = isDown ? 0 : this.buffer.timeout(node.name, now - DELAY_MS / 2, 500);
    const role = isDown ? null : node.role;
    return {
      state,
      member: node.member,
      term: node.term,
      role,
      votes: null,
      leader: node.leader,
      timeout,
      ...animated,
    };
  }

  /** Delay the indexes to match the markers: entries appear with the request, commits with the
      reply. */
  #log(name, isLeader, time) {
    const log = this.buffer.log(name, isLeader ? time : time - TRAVEL_MS);
    if (!log) return null;
    const delayed = this.buffer.log(name, time - (isLeader ? 2 : 3) * TRAVEL_MS) ?? log;
    const commit = Math.min(delayed.commit, log.last);
    return { ...log, commit, applied: Math.min(delayed.applied, commit) };
  }

  #advanceLogs(now) {
    const target = Math.min(now - DELAY_MS, this.traffic.elections.logsUntil(now));
    const elapsed = Math.min(200, now - this.#drawnAt);
    this.#drawnAt = now;
    const isFarOff = Math.abs(target - this.#logTime) > 6000;
    this.#logTime = isFarOff
      ? target
      : Math.max(this.#logTime, Math.min(target, this.#logTime + CATCH_UP * elapsed));
    return this.#logTime;
  }
}

/** Link the leader to every node or, if there is no leader, each candidate to every node. */
function buildLinks(rows) {
  const candidates = rows.filter((row) => ["candidate", "pre-candidate"].includes(row.role));
  const leaders = rows.filter((row) => row.role === "leader" && row.state === "up");
  const newest = leaders.sort((a, b) => b.term - a.term).slice(0, 1);
  return (newest.length ? newest : candidates).flatMap((from) =>
    rows
      .filter((to) => to !== from)
      .map((to) => ({
        from: from.name,
        to: to.name,
        state: linkState(from, to),
      })),
  );
}

const carries = (link, marker) =>
  (link.from === marker.from && link.to === marker.to) ||
  (link.from === marker.to && link.to === marker.from);

function linkState(from, to) {
  if (from.state === "partitioned" || to.state === "partitioned") return "partitioned";
  return DOWN_STATES.includes(to.state) || to.state === "paused" ? "dead" : "open";
}
