/* The animation shows events in a causally possible order. */

import assert from "node:assert/strict";
import test from "node:test";
import { CellSize, logCells, conflictFrom } from "../../../gateways/web/page/model/cells.js";
import { LiveScene } from "../../../gateways/web/page/model/scene.js";
import { Traffic } from "../../../gateways/web/page/model/traffic.js";
import { election, frame, leader, node, message } from "./frames.js";

/** Every marker drawn between two times, without duplicates. */
function drawn(traffic, from, to) {
  const markers = new Map();
  for (let now = from; now < to; now += 10) {
    for (const marker of traffic.at(now))
      markers.set(`${marker.from} ${marker.kind} ${marker.start}`, marker);
  }
  return [...markers.values()].sort((a, b) => a.start - b.start);
}

test("a busy link shows at most two markers per direction", () => {
  const traffic = new Traffic();
  const messages = Array.from({ length: 500 }, (_, index) =>
    message("AppendEntries", "node1", "node2", index * 4),
  );
  traffic.add(messages, 0, new Map());
  const counts = Array.from({ length: 150 }, (_, step) => traffic.at(step * 20).length);
  assert.equal(Math.max(...counts), 2);
});

test("an election message leaves only after its cause has arrived", () => {
  const traffic = new Traffic();
  traffic.add(election(1000), 1100, new Map([["node3", node("node3")]]));
  const delivered = drawn(traffic, 1000, 6000).filter((marker) => !marker.lost);
  assert.deepEqual(
    delivered.map((marker) => marker.kind),
    ["prevote", "prevote_granted", "request", "vote"],
  );
  delivered.slice(1).forEach((marker, index) => {
    assert.ok(marker.start >= delivered[index].start + delivered[index].travel);
  });
});

test("a candidate is shown as leader only after its votes arrive on screen", () => {
  const scene = new LiveScene();
  const before = [node("node1", { state: "killed" }), node("node2"), node("node3")];
  const after = [before[0], leader("node2", { term: 6 }), node("node3", { term: 6 })];
  scene.add(frame(1000, ...before), 0);
  scene.add({ ...frame(1100, ...after), messages: election(1050) }, 100);
  const seen = [];
  for (let localTime = 110; localTime < 4000; localTime += 50) {
    const { role, votes } = scene.at(localTime).rows[1];
    const label = votes ? `${role}, ${votes.filter((vote) => vote === "granted").length}` : role;
    if (label !== seen.at(-1)) seen.push(label);
  }
  assert.deepEqual(seen, ["pre-candidate", "candidate, 1", "candidate, 2", "leader"]);
});

test("a link reports its throughput", () => {
  const scene = new LiveScene();
  const at = (now, last) =>
    frame(now, leader("node1", { log: { ...node("").log, last } }), node("node2"));
  const sent = message("AppendEntries", "node1", "node2", 900, {
    bytes: 4000,
    fields: { entries: 2 },
  });
  scene.add(at(0, 100), 0);
  scene.add({ ...at(1000, 600), messages: [sent] }, 1000);
  assert.equal(scene.at(1000).links[0].bytes, 1_000_000);
});

test("1 to 8 cells are appended per second under any load", () => {
  for (const rate of [2, 300, 50_000]) {
    const size = new CellSize();
    for (let now = 0; now < 20_000; now += 100) size.update(now, (now * rate) / 1000);
    const cells = rate / size.entries;
    assert.ok(cells >= 0.6 && cells <= 8, `${cells} cells a second at ${rate} entries a second`);
  }
});

test("a cell is full only when all of its entries are applied", () => {
  const log = {
    first: 1,
    last: 35,
    commit: 29,
    applied: 10,
    terms: [
      [1, 1],
      [2, 21],
    ],
  };
  const cells = logCells(log, 10, 0).map((cell) => `${cell.term} ${cell.state}`);
  assert.deepEqual(cells, ["1 applied", "1 committed", "2 appended", "2 appended"]);
});

test("conflictFrom finds the first entry that differs from the leader's log", () => {
  const old = { last: 12, commit: 9, terms: [[6, 1]] };
  assert.equal(
    conflictFrom(old, {
      last: 20,
      commit: 20,
      terms: [
        [6, 1],
        [7, 11],
      ],
    }),
    11,
  );
  assert.equal(
    conflictFrom(old, {
      last: 20,
      commit: 20,
      terms: [
        [6, 1],
        [7, 13],
      ],
    }),
    null,
  );
});

test("an entry before the reported terms has no term, and conflicts with nothing", () => {
  const log = { first: 1, last: 3, commit: 0, applied: 0, terms: [[9, 3]] };
  assert.deepEqual(
    logCells(log, 1, 0).map((cell) => cell.term),
    [null, null, 9],
  );
  assert.equal(conflictFrom({ last: 2, commit: 0, terms: [[1, 1]] }, log), null);
});
