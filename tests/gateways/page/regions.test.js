/* What the page derives from the region map. */

import assert from "node:assert/strict";
import test from "node:test";
import { summary } from "../../../gateways/web/page/model/health.js";
import {
  bySpace,
  criticalNodes,
  notes,
  peersOnly,
  totalKeys,
  zoneOutage,
} from "../../../gateways/web/page/model/regions.js";
import { frame, leader, message, node } from "./frames.js";

const peer = (number, state = "voter") => ({
  node: `node${number}`,
  state,
  votes: ["voter", "leaving"].includes(state),
});
const region = (id, changes = {}) => ({
  id,
  space: "orders",
  state: "active",
  problem: null,
  leader: "node1",
  peers: [peer(1), peer(2), peer(3)],
  quorum: 2,
  children: [],
  parents: [],
  ...changes,
});
const map = (...items) => ({ items });
const FIVE = frame(0, leader("node1"), ...[2, 3, 4, 5].map((number) => node(`node${number}`)));
const SHORT = region(2, {
  problem: "short of replicas",
  peers: [peer(1), peer(4), peer(5, "damaged")],
});

function line(...regions) {
  const { sign, headline, warning } = summary(FIVE, 0, map(...regions));
  return [sign, headline, warning].join("|");
}

test("a replica on a disk that stores nothing is not a spare one", () => {
  const nodes = FIVE.nodes.map((each) => ({ ...each, disk_exhausted: each.name === "node2" }));
  const { warning } = summary({ ...FIVE, nodes }, 0, map(region(1)));
  assert.equal(warning, "Cannot tolerate another failure.");
});

test("the status line reports the weakest region", () => {
  assert.equal(line(), "healthy|Healthy.|Tolerates 2 failures.");
  assert.equal(line(region(1)), "healthy|Healthy.|Tolerates 1 failure.");
  assert.equal(
    line(region(1), SHORT),
    "degraded|1 region is short of replicas.|Cannot tolerate another failure.",
  );
  assert.equal(
    line(SHORT, region(3, { problem: "no leader", leader: null })),
    "down|1 region has no leader.|",
  );
});

test("a fault needs confirmation if any region would lose its quorum", () => {
  assert.deepEqual([...criticalNodes(FIVE, map(region(1)))], []);
  assert.deepEqual([...criticalNodes(FIVE, map(region(1), SHORT))], ["node1", "node4"]);
  assert.deepEqual([...criticalNodes(FIVE, map({ ...SHORT, state: "sealed" }))], []);
});

test("the children of a split follow their parent, and sealed regions are left out", () => {
  const parent = region(2, { state: "splitting", children: [4, 5] });
  const [low, high] = [4, 5].map((id) => region(id, { state: "pending", parents: [2] }));
  const [{ regions }] = bySpace(map(region(1, { state: "sealed" }), parent, low, high, region(3)));
  assert.deepEqual(
    regions.map((each) => `${each.id} ${notes(each)}`),
    ["2 splitting into 4 and 5", "4 receiving keys", "5 receiving keys", "3 "],
  );
});

test("the child of a merge is listed once, after both parents", () => {
  const [low, high] = [2, 3].map((id) => region(id, { merged: true, children: [4] }));
  const [{ regions }] = bySpace(map(low, region(4, { state: "pending", parents: [2, 3] }), high));
  assert.deepEqual(
    regions.map((each) => `${each.id} ${notes(each)}`),
    ["2 merging into 4", "3 merging into 4", "4 receiving keys"],
  );
});

test("a region's Raft view has only the nodes that host its peers", () => {
  const moving = region(1, { peers: [peer(1), peer(2, "leaving"), peer(4, "starting")] });
  const nodes = FIVE.nodes.map((each) => (each.name > "node2" ? { ...each, log: null } : each));
  const messages = ["node2", "node3"].map((to) => message("Heartbeat", "node1", to, 0));
  const shown = peersOnly({ ...FIVE, nodes, messages }, moving);
  assert.deepEqual(
    shown.nodes.map(({ name, member, state }) => `${name} ${member} ${state}`),
    ["node1 voter up", "node2 voter up", "node4 joining starting"],
  );
  assert.deepEqual([shown.messages.length, shown.quorum], [1, 2]);
  assert.deepEqual(notes(moving), ["moving from node2 to node4"]);
});

test("a zone is down only if all of its nodes are", () => {
  const outage = (...states) =>
    zoneOutage(["a", "a", "b", null].map((zone, index) => ({ zone, state: states[index] })));
  assert.equal(outage("up", "unreachable", "starting", "killed"), "");
  assert.equal(outage("paused", "unreachable", "up", "up"), "Zone a is down.");
  assert.equal(outage("killed", "killed", "killed", "up"), "Zones a and b are down.");
});

test("the number of keys is shown only if all of its parts are known", () => {
  const sharded = { ...FIVE, keys: 1, sharded: true };
  const [sealed, low] = [region(1, { state: "sealed", keys: 9 }), region(2, { keys: 4 })];
  assert.equal(totalKeys({ ...FIVE, keys: 0 }, null), 0);
  assert.equal(totalKeys(sharded, null), null);
  assert.equal(totalKeys(sharded, map(sealed, low, region(3, { keys: 5 }))), 10);
  assert.equal(totalKeys(sharded, map(sealed, low, region(3, { keys: null }))), null);
});
