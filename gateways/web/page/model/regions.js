/* What the page derives from the region map, which gateways/web/model/regions.py builds. */

import { joinNames } from "./format.js";

export const NO_LEADER = "no leader";
export const SHORT = "short of replicas";

/** Whether a region is the current one for its keys, and not a past or future one. */
export const isServing = (region) => !["pending", "sealed"].includes(region.state);

export const servingRegions = (map) => (map?.items ?? []).filter(isServing);

export const countProblem = (map, problem) =>
  servingRegions(map).filter((region) => region.problem === problem).length;

/** The number of keys in all spaces, or null if a part of it is unknown. */
export function totalKeys(frame, map) {
  if (frame.sharded && !map) return null;
  return knownSum([frame, ...servingRegions(map)], "keys");
}

/** The sum of a field, or null if it is unknown for any of the items. */
export const knownSum = (items, field) =>
  items.some((item) => item[field] == null)
    ? null
    : items.reduce((sum, item) => sum + item[field], 0);

/** How many more of a region's voters can fail before it loses its quorum. */
export const spareVoters = ({ peers, quorum }) =>
  peers.filter((peer) => peer.votes).length - quorum;

/** The names of the nodes without which the system region or another one would lose its quorum. */
export function criticalNodes(frame, map) {
  const voters = frame.nodes.filter((node) => node.member === "voter");
  const up = voters.filter((node) => node.state === "up");
  const hasSpare = up.length > frame.quorum;
  const peers = servingRegions(map)
    .filter((region) => spareVoters(region) === 0)
    .flatMap((region) => region.peers.filter((peer) => peer.votes));
  return new Set([
    ...(hasSpare ? [] : up).map(({ name }) => name),
    ...peers.map(({ node }) => node),
  ]);
}

export const isDown = ({ state }) => !["up", "starting"].includes(state);

/** A sentence that names the zones in which every node is down, or "" if there are none. */
export function zoneOutage(nodes) {
  const zones = new Set(nodes.map((node) => node.zone).filter(Boolean));
  const nodesIn = (zone) => nodes.filter((node) => node.zone === zone);
  const down = [...zones].filter((zone) => nodesIn(zone).every(isDown));
  if (!down.length) return "";
  return down.length === 1 ? `Zone ${down[0]} is down.` : `Zones ${joinNames(down)} are down.`;
}

/** The change that a region is going through, in words, or "" if there is none. */
export function activity(region) {
  const nodes = (...states) =>
    joinNames(region.peers.filter((peer) => states.includes(peer.state)).map(({ node }) => node));
  if (region.state === "pending") return region.parents.length ? "receiving keys" : "being created";
  if (region.merged) return `merging into ${region.children[0]}`;
  if (region.children.length === 1) return `being recovered as ${region.children[0]}`;
  if (region.children.length) return `splitting into ${joinNames(region.children)}`;
  if (region.state === "sealing") return "being dropped";
  const [from, to] = [nodes("leaving"), nodes("joining", "starting")];
  if (from) return to ? `moving from ${from} to ${to}` : `leaving ${from}`;
  if (to) return `starting on ${to}`;
  return region.leader || region.problem ? "" : "electing a leader";
}

/** What an operator should know about a region, most urgent first. */
export const notes = (region) =>
  [
    region.problem,
    region.peers.some((peer) => peer.state === "damaged") && "damaged replica",
    activity(region),
    region.indivisible && "too large, but one shard key",
    region.hot && "busy",
  ].filter(Boolean);

/** The map's rows as [{space, regions}]. Pending children follow their last parent. */
export function bySpace(map) {
  const byId = new Map(map.items.map((region) => [region.id, region]));
  const spaces = new Map();
  for (const region of map.items) {
    if (region.state === "sealed") continue;
    if (region.state === "pending" && region.parents.length) continue;
    const children = region.children
      .map((id) => byId.get(id))
      .filter((child) => child?.parents.at(-1) === region.id);
    if (!spaces.has(region.space)) spaces.set(region.space, []);
    spaces.get(region.space).push(region, ...children);
  }
  return [...spaces].map(([space, regions]) => ({ space, regions }));
}

/** The replica to draw for a region on a node. A replacement hides the replica that it replaces. */
export const peerOn = (region, name) => region.peers.findLast((peer) => peer.node === name) ?? null;

/** The number of replicas and leaders on a node, and the size of the replicas. */
export function nodeTotals(regions, name) {
  const held = regions.filter((region) => isServing(region) && peerOn(region, name));
  return {
    peers: held.length,
    leaders: held.filter((region) => region.leader === name).length,
    size: knownSum(held, "size"),
  };
}

/** Reduce a frame of a region's Raft group to the nodes that host its replicas. */
export function peersOnly(frame, region) {
  const nodes = frame.nodes.flatMap((node) => {
    const peer = region && peerOn(region, node.name);
    if (!peer) return [];
    const isChanging = ["joining", "leaving"].includes(peer.state);
    const member = isChanging && !peer.votes ? peer.state : "voter";
    const absent = peer.state === "damaged" ? "damaged" : "starting";
    const state = node.state === "up" && !node.log ? absent : node.state;
    return [{ ...node, member: peer.state === "starting" ? "joining" : member, state }];
  });
  const names = new Set(nodes.map((node) => node.name));
  const messages = frame.messages.filter(({ from, to }) => names.has(from) && names.has(to));
  return { ...frame, nodes, messages, quorum: region?.quorum ?? 1 };
}
