/* Computes the scene at a position in a replay. Position 3.5 is the middle of the fourth step. A
   step's messages leave at its start and arrive before the next step starts. */

import { cellCount } from "../model/cells.js";

const ARRIVAL = { request: [0, 0.55], reply: [-0.2, 0.3] };
const REPLIES = ["prevote_granted", "vote", "reply"];

/** The positions at which a step's messages leave and arrive. */
export function flightSpan(step, number) {
  const [leaves, arrives] = ARRIVAL[REPLIES.includes(step.kind) ? "reply" : "request"];
  return [number + leaves, number + arrives];
}

/** The nodes' states at the start of the replay, as recorded or inferred from the first
    messages. */
export function initialStates(steps, states, nodes) {
  const startsAt = steps[0].at;
  const others = states.find((state) => state.at > startsAt);
  return nodes.map((node) => {
    const recorded = states
      .filter((state) => state.node === node.name && state.at <= startsAt)
      .at(-1);
    const [first] = steps;
    const isLeader = first.kind !== "timeout" && first.node === node.name;
    const next = states.find((state) => state.node === node.name && state.at > startsAt) ?? others;
    const last = next?.last ?? node.log?.last ?? 0;
    const term = first.kind === "timeout" ? first.term - 1 : first.term;
    const voted =
      recorded ?? states.find((state) => state.node === node.name && state.term === term);
    return {
      name: node.name,
      member: node.member,
      terms: (node.log?.terms ?? []).filter(([, index]) => index <= last),
      first: node.log?.first ?? 1,
      role: isLeader ? "leader" : "follower",
      term,
      leader: first.kind === "timeout" ? null : first.node,
      votedFor: voted?.voted_for ?? null,
      state: "up",
      timeout: 1,
      votes: null,
      last,
      commit: Math.min(last, next?.commit ?? last),
    };
  });
}

/** The scene at a position. `failure` is the old leader's state, such as killed or partitioned. */
export function sceneAt(steps, start, position, failure, size) {
  const nodes = new Map(start.map((node) => [node.name, { ...node }]));
  steps.forEach((step, number) => {
    if (number <= position || flightSpan(step, number)[0] <= position)
      applyStep(nodes, step, number, position, failure);
  });
  const rows = [...nodes.values()].map(toRow);
  const markers = steps.flatMap((step, number) => stepMarkers(step, number, position));
  const edge = Math.max(1, ...rows.map((row) => cellCount(row.log.last, size)));
  return { rows, markers, links: buildLinks(steps, rows, position), size, edge };
}

function applyStep(nodes, step, number, position, failure) {
  const node = nodes.get(step.node);
  const arrived =
    position >= flightSpan(step, number)[1] ? step.messages.filter((message) => !message.lost) : [];
  if (node)
    EFFECTS[step.kind]?.(node, step, nodes, arrived, {
      failure,
      progress: Math.min(1, position - number),
    });
}

const EFFECTS = {
  fails(node, step, nodes, arrived, { failure }) {
    node.state = failure;
  },
  timeout(node, step, nodes, arrived, { progress }) {
    for (const other of nodes.values()) {
      if (other.role === "leader") continue;
      other.leader = null;
      other.timeout = 1 - progress * (other === node ? 1 : 0.75);
    }
  },
  prevote(node) {
    node.role = "pre-candidate";
  },
  request(node, step, nodes, arrived) {
    Object.assign(node, { role: "candidate", term: step.term, votedFor: node.name });
    node.votes = ["granted", ...step.messages.map(() => "pending")];
    node.recipients = step.messages.map((message) => message.to);
    for (const message of arrived) {
      const voter = nodes.get(message.to);
      if (voter && voter.term < step.term)
        Object.assign(voter, {
          term: step.term,
          role: "follower",
          votedFor: null,
          leader: null,
          timeout: 1,
        });
    }
  },
  vote(node, step, nodes, arrived) {
    for (const message of step.messages) {
      if (message.fields.voteGranted && nodes.has(message.from))
        nodes.get(message.from).votedFor = node.name;
    }
    for (const message of arrived) {
      const box = (node.recipients ?? []).indexOf(message.from) + 1;
      if (box) node.votes[box] = message.fields.voteGranted ? "granted" : "rejected";
    }
  },
  leader(node, step) {
    Object.assign(node, { role: "leader", votes: null, leader: node.name });
    if (!node.terms.some(([term]) => term === step.term))
      node.terms = [...node.terms, [step.term, node.last + 1]];
  },
  entries(node, step, nodes, arrived) {
    const count = Math.max(1, ...step.messages.map((message) => message.fields.entries ?? 0));
    node.last += count;
    for (const message of arrived) {
      const follower = nodes.get(message.to);
      if (follower)
        Object.assign(follower, {
          last: node.last,
          terms: node.terms,
          leader: node.name,
          timeout: 1,
        });
    }
  },
  committed(node) {
    node.commit = node.last;
  },
};

function toRow(node) {
  const log = {
    first: node.first,
    last: node.last,
    commit: node.commit,
    applied: node.commit,
    terms: node.terms,
  };
  const persistentState = `currentTerm ${node.term}\nvotedFor ${node.votedFor ?? "–"}`;
  return { ...node, log, conflict: null, snapshot: null, persistentState };
}

function stepMarkers(step, number, position) {
  const [leaves, arrives] = flightSpan(step, number);
  if (position < leaves || position >= arrives) return [];
  const progress = (position - leaves) / (arrives - leaves);
  return step.messages.map((message) => ({
    from: message.from,
    to: message.to,
    kind: markerKind(step.kind, message),
    term: message.term,
    lost: message.lost,
    reply: REPLIES.includes(step.kind),
    progress,
  }));
}

export function markerKind(kind, message) {
  if (message.fields.voteGranted === false)
    return kind === "vote" ? "vote_rejected" : "prevote_rejected";
  return kind;
}

function buildLinks(steps, rows, position) {
  const lastWithMessages = steps.findLast(
    (step, number) => step.messages.length && flightSpan(step, number)[0] <= position,
  );
  const from = lastWithMessages?.node ?? steps[0].node;
  const isOpen = rows.find((row) => row.name === from).state === "up";
  return rows
    .filter((row) => row.name !== from)
    .map((row) => ({
      from,
      to: row.name,
      state: isOpen && row.state === "up" ? "open" : "dead",
    }));
}
