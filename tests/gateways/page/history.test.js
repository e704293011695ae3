/* A page opened after an incident still shows it. */

import assert from "node:assert/strict";
import test from "node:test";
import { History } from "../../../gateways/web/page/model/history.js";
import { frame, leader, node } from "./frames.js";

const row = (at, name, term) => ({
  at,
  term,
  leader: name,
  writes_per_s: name && 7,
  reads_per_s: name && 1,
  write_ms: null,
  nodes: {},
});

test("frames extend the history loaded from the nodes", () => {
  const history = new History();
  history.load([row(1000, "node1", 4), row(2000, null, 4), row(3000, "node2", 5)]);
  history.add(frame(3600, node("node1"), leader("node2")));
  history.add(frame(4200, node("node1", { state: "killed" }), leader("node2")));

  assert.deepEqual(
    history.leaderships.map((leadership) => [
      leadership.node,
      leadership.term,
      leadership.from,
      leadership.to,
    ]),
    [
      ["node1", 4, 1000, 1000],
      ["node2", 5, 3000, 4200],
    ],
  );
  assert.ok(history.leaderships.every((leadership) => leadership.isCoarse));
  assert.deepEqual(
    history.points.map((point) => point.writes),
    [7, null, 7, 0, 0],
  );
  assert.deepEqual(
    history.outages.map((outage) => [outage.node, outage.state, outage.from]),
    [["node1", "killed", 4200]],
  );
});

test("loading the history replaces older samples", () => {
  const history = new History();
  history.add(frame(1000, leader("node1")));
  history.load([row(9000, "node2", 6)]);
  assert.deepEqual(
    history.points.map((point) => point.at),
    [9000],
  );
});
