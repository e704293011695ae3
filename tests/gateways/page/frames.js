/* Builders for minimal frames and messages. */

export const node = (name, changes = {}) => ({
  name,
  member: "voter",
  state: "up",
  role: "follower",
  term: 5,
  leader: "node1",
  timeout: 0.8,
  snapshot: null,
  lag_ms: 0,
  disk_full: false,
  disk_exhausted: false,
  disk_hung: false,
  problems: [],
  log: { first: 1, last: 100, commit: 100, applied: 100, terms: [[5, 1]] },
  ...changes,
});

export const leader = (name, changes = {}) => node(name, { role: "leader", ...changes });

/** The first node with the leader's role leads. */
export const frame = (now, ...nodes) => ({
  now,
  node: "node1",
  leader: nodes.find(({ role }) => role === "leader")?.name ?? null,
  quorum: Math.floor(nodes.filter(({ member }) => member === "voter").length / 2) + 1,
  nodes,
  messages: [],
  events: [],
});

export const message = (rpc, from, to, at, changes = {}) => ({
  rpc,
  from,
  to,
  at,
  received_at: at + 0.4,
  reply: false,
  term: 6,
  lost: false,
  fields: { term: 6 },
  ...changes,
});

/** A 3 ms election: node2 contacts both other nodes, and only node3 replies. */
export function election(at) {
  const requests = (rpc, when) => [
    message(rpc, "node2", "node1", when, { lost: true }),
    message(rpc, "node2", "node3", when),
  ];
  const grant = (rpc, when) =>
    message(rpc, "node3", "node2", when, { reply: true, fields: { term: 6, voteGranted: true } });
  return [
    ...requests("PreVote", at),
    grant("PreVote", at + 0.6),
    ...requests("RequestVote", at + 1.2),
    grant("RequestVote", at + 2),
  ];
}
