/* What the living picture shows at a moment: rows, wires, marks and the window on the logs.
   Frames go in, a plain object comes out; drawing it is another matter. Pure. */

import { CellSize, cellCount, conflictFrom } from "./cells.js";
import { Record } from "./record.js";
import { BEHIND_MS, TRAVEL_MS, Traffic } from "./traffic.js";

const GONE = ["killed", "stopped", "silent", "starting"];
const CATCH_UP = 4; // how much faster the logs move after an election has been told

export class LiveScene {
  record = new Record();
  traffic = new Traffic();
  cellSize = new CellSize();
  #logTime = -Infinity;
  #drawnAt = 0;

  add(frame, arrivedAt) {
    const before = new Map((this.record.latest ?? frame).nodes.map((node) => [node.name, node]));
    this.record.add(frame, arrivedAt);
    this.traffic.add(frame.said, this.record.nodeClock(arrivedAt), before);
    this.cellSize.update(frame.now, Math.max(0, ...frame.nodes.map((node) => node.log?.last ?? 0)));
  }

  /** The scene at a moment of this computer's clock. */
  at(ours) {
    const now = this.record.nodeClock(ours);
    const logTime = this.#advanceLogs(now);
    const nodes = this.record.latest.nodes;
    const looks = new Map(nodes.map((node) => [node.name, this.#look(node, now)]));
    const leader = nodes.find((node) => looks.get(node.name).role === "leader");
    const leaderLog = leader && this.record.log(leader.name, logTime);
    const rows = nodes.map((node) => {
      const look = looks.get(node.name);
      const log = this.#log(node.name, look.role === "leader", logTime);
      const conflict =
        log && leaderLog && look.role !== "leader" ? conflictFrom(log, leaderLog) : null;
      return { ...look, name: node.name, log, conflict, snapshot: node.snapshot };
    });
    const size = this.cellSize.entries;
    const edge = Math.max(0, ...rows.map((row) => (row.log ? cellCount(row.log.last, size) : 0)));
    const bytes = this.cellSize.perSecond * this.traffic.entryBytes;
    const wires = wiresOf(rows).map((wire) => ({ ...wire, bytes }));
    const marks = this.traffic.at(now).filter((mark) => wires.some((wire) => isOn(wire, mark)));
    return { rows, wires, marks, size, edge };
  }

  /** A node's ring: deaths do not wait, all else is as far as the picture has come. */
  #look(node, now) {
    const state = node.state;
    const gone = GONE.includes(state);
    const told = gone || state === "paused" ? null : this.traffic.elections.look(node.name, now);
    const timeout = gone ? 0 : this.record.timeout(node.name, now - BEHIND_MS / 2, 500);
    const role = gone ? null : node.role;
    return {
      state,
      member: node.member,
      term: node.term,
      role,
      votes: null,
      leader: node.leader,
      timeout,
      ...told,
    };
  }

  /** A follower's entries come when the message arrives, the leader's commit with the answers. */
  #log(name, isLeader, time) {
    const log = this.record.log(name, isLeader ? time : time - TRAVEL_MS);
    if (!log) return null;
    const known = this.record.log(name, time - (isLeader ? 2 : 3) * TRAVEL_MS) ?? log;
    const commit = Math.min(known.commit, log.last);
    return { ...log, commit, applied: Math.min(known.applied, commit) };
  }

  #advanceLogs(now) {
    const wanted = Math.min(now - BEHIND_MS, this.traffic.elections.logsUntil(now));
    const passed = Math.min(200, now - this.#drawnAt);
    this.#drawnAt = now;
    const isLost = Math.abs(wanted - this.#logTime) > 6000;
    this.#logTime = isLost
      ? wanted
      : Math.max(this.#logTime, Math.min(wanted, this.#logTime + CATCH_UP * passed));
    return this.#logTime;
  }
}

/** Which nodes are connected: the leader with all; without one, each candidate with all. */
function wiresOf(rows) {
  const asking = rows.filter((row) => ["candidate", "pre-candidate"].includes(row.role));
  const leaders = rows.filter((row) => row.role === "leader" && row.state === "answers");
  const newest = leaders.sort((one, other) => other.term - one.term).slice(0, 1);
  return (newest.length ? newest : asking).flatMap((from) =>
    rows
      .filter((to) => to !== from)
      .map((to) => ({
        from: from.name,
        to: to.name,
        state: stateOfWire(from, to),
      })),
  );
}

const isOn = (wire, mark) =>
  (wire.from === mark.from && wire.to === mark.to) ||
  (wire.from === mark.to && wire.to === mark.from);

function stateOfWire(from, to) {
  if (from.state === "cut off" || to.state === "cut off") return "cut";
  return GONE.includes(to.state) || to.state === "paused" ? "dead" : "open";
}
