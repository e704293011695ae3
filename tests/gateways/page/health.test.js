/* The status line describes each cluster state correctly. */

import assert from "node:assert/strict";
import test from "node:test";
import { summary } from "../../../gateways/web/page/model/health.js";
import { frame, leader, node } from "./frames.js";

const EXHAUSTED = { disk_exhausted: true };

const CASES = [
  [
    "all nodes are up",
    0,
    [leader("node1"), node("node2"), node("node3")],
    "healthy|Healthy. node1 is the leader in term 5; 3 of 3 nodes are up.|Tolerates 1 failure.",
  ],
  [
    "a single node",
    0,
    [leader("node1")],
    "healthy|Healthy. node1 is the leader in term 5; the data is not replicated.|",
  ],
  [
    "one of three is down",
    0,
    [leader("node1"), node("node2", { state: "killed" }), node("node3")],
    "degraded|node2 is down. Writes are available; node1 is the leader.|Cannot tolerate another failure.",
  ],
  [
    "one of five is partitioned and another is catching up",
    0,
    [
      leader("node1"),
      node("node2", { state: "partitioned", role: "leader", term: 9 }),
      node("node3"),
      node("node4"),
      node("node5", { snapshot: { to: "node5", sent: 1, total: 2 } }),
    ],
    "degraded|node2 is partitioned. Writes are available; node1 is the leader.|" +
      "Cannot tolerate another failure until node5 catches up.",
  ],
  [
    "an election just began",
    300,
    [node("node1", { state: "killed" }), node("node2"), node("node3")],
    "degraded|node1 is down. Writes are blocked until a leader is elected.|",
  ],
  [
    "an election takes too long",
    3000,
    [node("node1"), node("node2"), node("node3")],
    "down|No leader. Writes are blocked until a leader is elected.|",
  ],
  [
    "no majority",
    0,
    [leader("node1"), node("node2", { state: "killed" }), node("node3", { state: "unreachable" })],
    "down|No quorum. 1 of 3 nodes is up; writes need 2.|",
  ],
  [
    "the leader's disk is full",
    0,
    [leader("node1", { disk_full: true }), node("node2"), node("node3")],
    "down|Disk full on node1. Reads are available; writes are rejected.|",
  ],
  [
    "a follower only refuses new data",
    0,
    [leader("node1"), node("node2", { disk_full: true }), node("node3")],
    "degraded|Disk full on node2. Writes are available; node1 is the leader.|",
  ],
  [
    "a follower has no room for a snapshot",
    0,
    [leader("node1"), node("node2", EXHAUSTED), node("node3")],
    "degraded|Disk full on node2. Writes are available; node1 is the leader.|Cannot tolerate another failure.",
  ],
  [
    "a follower stores nothing, and another is down",
    0,
    [leader("node1"), node("node2", EXHAUSTED), node("node3", { state: "killed" })],
    "down|Disk full on node2. Reads are available; writes are rejected.|Cannot tolerate another failure.",
  ],
  [
    "a follower's disk is hung",
    0,
    [leader("node1"), node("node2", { disk_hung: true, problems: ["hung"] }), node("node3")],
    "degraded|node2: hung. Writes are available; node1 is the leader.|Cannot tolerate another failure.",
  ],
  [
    "most disks are hung",
    0,
    [leader("node1"), node("node2", { disk_hung: true }), node("node3", { disk_hung: true })],
    "down|Disk hung on node2 and node3. Writes are blocked.|",
  ],
  [
    "a learner does not count towards the quorum",
    0,
    [leader("node1"), node("node2"), node("node3"), node("node4", { member: "learner" })],
    "healthy|Healthy. node1 is the leader in term 5; 3 of 3 nodes are up.|Tolerates 1 failure.",
  ],
];

for (const [name, leaderlessMs, nodes, expected] of CASES) {
  test(name, () => {
    const { sign, headline, rest, warning } = summary(frame(0, ...nodes), leaderlessMs);
    assert.equal(`${sign}|${headline} ${rest}|${warning}`, expected);
  });
}

test("deleting keys is not advised for a node that cannot store the deletions", () => {
  const full = node("node2", { ...EXHAUSTED, disk_full: true });
  const { advice } = summary(frame(0, leader("node1"), full, node("node3")), 0);
  assert.match(advice, /^Make space on that disk.*Do not stop another node/);
});

test("an alarm comes first, and does not hide a node that is down", () => {
  const problems = [{ detail: "the store is full", fix: "Delete keys.", refuses_writes: true }];
  const nodes = [leader("node1"), node("node2", { state: "killed" }), node("node3")];
  const { sign, headline, rest, advice } = summary({ ...frame(0, ...nodes), problems }, 0);
  assert.deepEqual(
    [sign, headline, rest, advice],
    ["down", "The store is full. node2 is down.", "", "Delete keys."],
  );
});

test("a leader that does not respond from here is not called missing", () => {
  const leader_problem = { detail: "node1 leads, but does not respond", fix: "Check the port." };
  const nodes = [node("node1", { state: "unreachable" }), node("node2"), node("node3")];
  const { sign, headline, advice } = summary({ ...frame(0, ...nodes), leader_problem }, 5000);
  assert.deepEqual(
    [sign, headline, advice],
    ["down", "node1 leads, but does not respond.", "Check the port."],
  );
});

test("stalled writes are an outage, in which nothing is available or tolerated", () => {
  const problems = [
    { check: "writes", detail: "writes are stalled", fix: "Check the MTU.", refuses_writes: true },
  ];
  const nodes = [leader("node1"), node("node2"), node("node3"), node("node4"), node("node5")];
  nodes[4].state = "killed";
  const { sign, headline, rest, warning } = summary({ ...frame(0, ...nodes), problems }, 0);
  assert.deepEqual(
    [sign, headline, rest, warning],
    ["down", "Writes are stalled. node5 is down.", "", ""],
  );
});

test("hung disks that stall the writes remain the headline", () => {
  const problems = [
    { check: "writes", detail: "writes are stalled", fix: "Check them.", refuses_writes: true },
  ];
  const nodes = [leader("node1"), node("node2"), node("node3")];
  nodes[1].disk_hung = nodes[2].disk_hung = true;
  const { sign, headline, rest } = summary({ ...frame(0, ...nodes), problems }, 0);
  assert.deepEqual(
    [sign, headline, rest],
    ["down", "Disk hung on node2 and node3.", "Writes are blocked."],
  );
});

test("with a late voter, the page does not say how many failures it tolerates", () => {
  const problems = [{ check: "replication", detail: "a voter is late", fix: "Wait." }];
  const nodes = [leader("node1"), node("node2"), node("node3")];
  const { sign, headline, warning } = summary({ ...frame(0, ...nodes), problems }, 0);
  assert.deepEqual([sign, headline, warning], ["degraded", "A voter is late.", ""]);
});

test("with disconnected voters, the page does not say how many failures it tolerates", () => {
  const problems = [{ check: "peer", detail: "two voters are cut", fix: "Open the ports." }];
  const nodes = [leader("node1"), node("node2"), node("node3")];
  const { sign, headline, warning } = summary({ ...frame(0, ...nodes), problems }, 0);
  assert.deepEqual([sign, headline, warning], ["degraded", "Two voters are cut.", ""]);
});
