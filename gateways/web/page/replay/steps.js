/* Groups messages into steps, ordered by causality and then by time. A replay covers either an
   election, from the last heartbeat to the first committed entry, or one write. */

const STEPS_MAX = 16;
const VOTES = ["PreVote", "RequestVote"];

/** The name of each kind of step, its explanation, and where to read more. In causal order. */
const STEP_INFO = {
  heartbeat: {
    name: "Heartbeat",
    reference: "Raft paper, §5.2",
    explanation:
      "The leader sends periodic heartbeats. As long as they arrive, no follower starts an " +
      "election.",
  },
  fails: {
    name: "Leader fails",
    reference: "Raft paper, §5.2",
    explanation: "The leader fails. Followers can detect this only by the missing heartbeats.",
  },
  timeout: {
    name: "Timeout",
    reference: "Raft paper, §5.2",
    explanation:
      "A follower that receives nothing from the leader for an election timeout starts an " +
      "election. Timeouts are randomized, so one follower usually goes first.",
  },
  prevote: {
    name: "PreVote",
    reference: "Raft thesis, §9.6",
    explanation:
      "Before incrementing its term, the node checks that it could win. This keeps a " +
      "partitioned node from disrupting a healthy leader when it reconnects.",
  },
  prevote_granted: {
    name: "Granted",
    reference: "Raft thesis, §9.6",
    explanation:
      "A node grants the pre-vote if it has not heard from a leader recently and the " +
      "requester’s log is at least as up to date as its own.",
  },
  request: {
    name: "RequestVote",
    reference: "Raft paper, §5.2",
    explanation:
      "The candidate increments its term, votes for itself, and requests votes from all " +
      "other nodes in parallel.",
  },
  vote: {
    name: "Vote",
    reference: "Raft paper, §5.2 and §5.4.1",
    explanation:
      "A node votes at most once per term, and only for a candidate whose log is at least as " +
      "up to date as its own.",
  },
  leader: {
    name: "Leader",
    reference: "Raft paper, §5.2",
    explanation:
      "With votes from a majority, the candidate becomes the leader. No other node can win " +
      "this term, because each node votes only once.",
  },
  entries: {
    name: "AppendEntries",
    reference: "Raft paper, §5.3",
    explanation:
      "The leader appends entries to its log and sends them to the followers, with the index " +
      "and term of the preceding entry.",
  },
  reply: {
    name: "Success",
    reference: "Raft paper, §5.3",
    explanation:
      "A follower accepts the entries if its log matches the leader’s at the preceding entry. " +
      "It replies once they are on disk.",
  },
  committed: {
    name: "Committed",
    reference: "Raft paper, §5.3 and §5.4.2",
    explanation:
      "An entry from the leader’s current term is committed once a majority has stored it. " +
      "All earlier entries are committed with it.",
  },
};

/** Returns steps of the form {kind, name, at, node, term, messages}, with `at` in milliseconds. */
export function buildSteps(unsorted, event, voters) {
  const messages = [...unsorted].sort((a, b) => a.at - b.at);
  const votes = messages.filter((message) => VOTES.includes(message.rpc));
  const steps =
    votes.length && event ? electionSteps(messages, votes, voters) : writeSteps(messages, voters);
  return steps.slice(-STEPS_MAX).map((step) => ({ ...STEP_INFO[step.kind], ...step }));
}

function electionSteps(messages, votes, voters) {
  const steps = [];
  const first = votes[0];
  const isReplication = (message) => !VOTES.includes(message.rpc) && !message.reply;
  const heartbeats = messages.filter(
    (message) => isReplication(message) && message.at < first.at && !message.lost,
  );
  const last = heartbeats.at(-1);
  if (last) {
    const round = lastPerLink(heartbeats.filter((message) => message.from === last.from));
    steps.push(step("heartbeat", round[0].at, last.from, last.term, round));
    steps.push(step("fails", last.received_at, last.from, last.term, []));
  }
  steps.push(step("timeout", first.at, first.from, first.term, []));
  for (const message of votes) {
    const kind = voteKind(message);
    const node = message.reply ? message.to : message.from;
    const same = steps.findLast(
      (item) => item.kind === kind && item.node === node && item.term === message.fields.term,
    );
    if (same) same.messages.push(message);
    else steps.push(step(kind, message.at, node, message.fields.term, [message]));
  }
  const won = winner(steps, voters);
  if (!won) return sortCausally(steps);
  const entries = messages.filter(
    (message) => isReplication(message) && message.from === won.node && message.at >= won.at - 1,
  );
  return [
    ...sortCausally(steps.filter((item) => item.node === won.node || item.at <= won.at)),
    step("leader", won.at, won.node, won.term, []),
    ...replicationSteps(messages, entries, voters),
  ];
}

/** The steps of the last write that a majority acknowledged. */
function writeSteps(messages, voters) {
  const sent = messages.filter(
    (message) => message.rpc === "AppendEntries" && !message.reply && message.fields.entries > 0,
  );
  for (const message of sent.reverse()) {
    const round = messages.filter(
      (item) =>
        item.rpc === "AppendEntries" &&
        !item.reply &&
        item.from === message.from &&
        item.fields.prevLogIndex === message.fields.prevLogIndex,
    );
    const steps = replicationSteps(messages, round, voters);
    if (steps.at(-1)?.kind === "committed") return steps;
  }
  const heartbeats = messages.filter((message) => !message.reply && !VOTES.includes(message.rpc));
  const last = heartbeats.at(-1);
  if (!last) return [];
  const round = lastPerLink(heartbeats.filter((message) => message.from === last.from));
  return [step("heartbeat", round[0].at, last.from, last.term, round)];
}

function replicationSteps(messages, entries, voters) {
  if (!entries.length) return [];
  const leader = entries[0].from;
  const round = firstPerLink(entries);
  const steps = [step("entries", round[0].at, leader, round[0].term, round)];
  const replies = firstPerLink(
    messages.filter(
      (message) =>
        message.reply &&
        message.to === leader &&
        !VOTES.includes(message.rpc) &&
        message.fields.success !== false &&
        round.some((item) => item.to === message.from && item.received_at <= message.at),
    ),
  );
  if (!replies.length) return steps;
  steps.push(step("reply", replies[0].at, leader, replies[0].term, replies));
  const arrivals = replies.map((message) => message.received_at).sort((a, b) => a - b);
  const needed = Math.floor(voters / 2); // the leader already has the entry
  if (arrivals.length < needed) return steps;
  return [
    ...steps,
    step("committed", arrivals[needed - 1] ?? round[0].at, leader, round[0].term, []),
  ];
}

/** The candidate that won a majority, and when it received the deciding vote. */
function winner(steps, voters) {
  const needed = Math.floor(voters / 2);
  for (const { node, term, messages } of steps.filter((item) => item.kind === "vote").reverse()) {
    const granted = messages.filter((message) => message.fields.voteGranted && !message.lost);
    const arrivals = granted.map((message) => message.received_at).sort((a, b) => a - b);
    if (needed && arrivals.length >= needed) return { node, term, at: arrivals[needed - 1] };
  }
  return null;
}

function voteKind(message) {
  if (message.rpc === "PreVote") return message.reply ? "prevote_granted" : "prevote";
  return message.reply ? "vote" : "request";
}

/** Node clocks differ slightly, so make sure that a reply never precedes its request. */
function sortCausally(steps) {
  const order = Object.keys(STEP_INFO);
  return steps.sort((a, b) =>
    a.node === b.node && a.term === b.term
      ? order.indexOf(a.kind) - order.indexOf(b.kind)
      : a.at - b.at,
  );
}

const step = (kind, at, node, term, messages) => ({ kind, at, node, term, messages });
const direction = (message) => `${message.from}>${message.to}`;
const lastPerLink = (messages) => [
  ...new Map(messages.map((item) => [direction(item), item])).values(),
];
const firstPerLink = (messages) => lastPerLink([...messages].reverse()).reverse();
