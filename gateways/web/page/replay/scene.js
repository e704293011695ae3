/* Computes the scene at a position in a replay. Position 3.5 is the middle of the fourth step. A
   step's messages arrive before the next step starts, and a step of replies starts a little early.

   Each step comes with the nodes' states, from gateways/web/model/replay. A value that is missing
   is shown as unknown. This module adds only the count of votes, and a timer that runs out. */

import { cellCount } from "../model/cells.js";

const REQUEST_SPAN = [0, 0.55];
const REPLY_SPAN = [-0.2, 0.3];
const MARKERS = {
  heartbeat: "heartbeat",
  transfer: "request",
  pre_vote: "prevote",
  pre_vote_replies: "prevote_granted",
  request_vote: "request",
  vote_replies: "vote",
  entries: "entries",
  acknowledged: "reply",
};
const REJECTED_MARKERS = { pre_vote_replies: "prevote_rejected", vote_replies: "vote_rejected" };

/** The positions at which a step's messages leave and arrive. */
export function flightSpan(step, number) {
  const [leaves, arrives] = step.messages[0]?.reply ? REPLY_SPAN : REQUEST_SPAN;
  return [number + leaves, number + arrives];
}

/** The number of the step that is shown at a position. */
export function stepAt(steps, position) {
  const started = steps.findLastIndex((step, number) => flightSpan(step, number)[0] <= position);
  return Math.max(0, started);
}

/** Whether a node is known to be killed, partitioned, or the like. */
export const hasFailed = (node) => !["up", "unknown"].includes(node.state);

export function sceneAt(steps, position) {
  const number = stepAt(steps, position);
  const rows = steps[number].nodes.map((node) => {
    const row = toRow(node, votesOf(node, steps, position));
    return timingOut(row, steps, number, position) ?? row;
  });
  const size = cellSize(steps);
  const edge = Math.max(1, ...rows.map((row) => cellCount(row.log?.last ?? 0, size)));
  const markers = stepMarkers(steps[number], number, position);
  return { rows, markers, links: buildLinks(steps, number), size, edge };
}

/** By node, the stretches of positions in which its role, term and state stay the same. */
export function lifelines(steps) {
  const starts = steps.map((step, number) => (number ? flightSpan(step, number)[0] : -0.5));
  const segmentsOf = (row) => {
    const segments = [];
    steps.forEach((step, number) => {
      const { role, term, state } = step.nodes[row];
      const to = starts[number + 1] ?? steps.length;
      const last = segments.at(-1);
      if (last && last.role === role && last.term === term && last.state === state) last.to = to;
      else segments.push({ role, term, state, from: starts[number], to });
    });
    return segments;
  };
  return new Map(steps[0].nodes.map((node, row) => [node.name, segmentsOf(row)]));
}

export function markerKind(step, message) {
  return (message.fields.voteGranted === false ? REJECTED_MARKERS : MARKERS)[step.kind];
}

function toRow(node, votes) {
  const vote = node.voted_for === undefined ? "unknown" : (node.voted_for ?? "none");
  return {
    name: node.name,
    state: node.state,
    role: node.role ?? null,
    term: node.term ?? null,
    leader: node.leader ?? null,
    timeout: null,
    votes,
    quorum: node.quorum,
    log: node.log ?? null,
    note: node.log ? "" : "log unknown",
    persistentState: `currentTerm ${node.term ?? "unknown"}\nvotedFor ${vote}`,
  };
}

/** The row of a follower whose timer is running out. It is a pre-candidate only afterwards. */
function timingOut(row, steps, number, position) {
  const step = steps[number];
  if (step.kind !== "timeout" || step.node !== row.name) return null;
  const before = steps[number - 1]?.nodes.find((node) => node.name === row.name);
  const [start, end] = flightSpan(step, number);
  if (before?.role !== "follower" || before.state !== row.state || position >= end) return null;
  return { ...toRow(before, null), timeout: 1 - (position - start) / (end - start) };
}

/** A candidate's own vote, and the reply of each node that it has asked, or else null. */
function votesOf(node, steps, position) {
  if (node.role !== "candidate") return null;
  const isOwn = (step) => step.node === node.name && step.term === node.term;
  const request = steps.find((step) => isOwn(step) && step.kind === "request_vote");
  if (!request) return null;
  const replies = steps.flatMap((step, number) => {
    const hasArrived = flightSpan(step, number)[1] <= position;
    return isOwn(step) && step.kind === "vote_replies" && hasArrived ? step.messages : [];
  });
  const others = request.messages.map(({ to }) => {
    const reply = replies.find((message) => message.from === to);
    if (!reply) return "pending";
    return reply.fields.voteGranted ? "granted" : "rejected";
  });
  return ["granted", ...others];
}

/** The cell size at which one message's entries take at most ten cells. */
function cellSize(steps) {
  const counts = steps.flatMap((step) => step.messages.map((item) => item.fields.entries ?? 1));
  return 10 ** Math.floor(Math.log10(Math.max(1, ...counts)));
}

function stepMarkers(step, number, position) {
  const [leaves, arrives] = flightSpan(step, number);
  if (position < leaves || position >= arrives) return [];
  return step.messages.map((message) => ({
    from: message.from,
    to: message.to,
    kind: markerKind(step, message),
    term: message.term,
    lost: !message.arrives,
    reply: message.reply,
    progress: (position - leaves) / (arrives - leaves),
  }));
}

/** Link the node that has last sent or received messages to all others. */
function buildLinks(steps, number) {
  const { nodes } = steps[number];
  const { node: name } =
    steps.slice(0, number + 1).findLast((step) => step.messages.length) ?? steps[number];
  const from = nodes.find((node) => node.name === name);
  return nodes
    .filter((to) => to !== from)
    .map((to) => ({ from: name, to: to.name, state: linkState(from, to) }));
}

function linkState(from, to) {
  if (from.state === "partitioned" || to.state === "partitioned") return "partitioned";
  return from.state === "up" && to.state === "up" ? "open" : "dead";
}
