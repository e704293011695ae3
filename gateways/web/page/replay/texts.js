/* What a replay says about its steps. gateways/web/model/replay/steps.py defines their kinds. */

import { joinNames, milliseconds } from "../model/format.js";

const FAILURES = {
  killed: "was killed",
  stopped: "was stopped",
  paused: "was paused",
  partitioned: "was partitioned",
  unreachable: "became unreachable",
};
const PRE_VOTE_RULE =
  "A node grants the pre-vote if it has not heard from a leader recently and the " +
  "requester’s log is at least as up to date as its own.";
const VOTE_RULE =
  "A node votes at most once per term, and only for a candidate whose log is at least as " +
  "up to date as its own.";
const LATE_REPLIES = " Replies that arrive after the decision are not shown.";

/** For each kind of step: its name, its caption, an explanation, and where to read more. */
const STEPS = {
  heartbeat: {
    name: "Heartbeat",
    caption: (step) => `${step.node} is the leader in term ${step.term}`,
    reference: "Raft paper, §5.2",
    explanation:
      "The leader sends periodic heartbeats. As long as they arrive, no follower starts an " +
      "election.",
  },
  failure: {
    name: "Leader fails",
    caption: (step) => {
      const { state } = step.nodes.find((node) => node.name === step.node);
      return `${step.node} ${FAILURES[state] ?? FAILURES.unreachable}`;
    },
    reference: "Raft paper, §5.2",
    explanation: "The leader fails. Followers can detect this only by the missing heartbeats.",
  },
  timeout: {
    name: "Timeout",
    caption: (step) => `${step.node}’s election timeout expires`,
    reference: "Raft paper, §5.2",
    explanation:
      "A node that receives nothing from a leader for an election timeout starts an " +
      "election. Timeouts are randomized, so one node usually goes first.",
  },
  transfer: {
    name: "TimeoutNow",
    caption: (step) => `${step.node} hands the leadership to ${step.messages[0].to}`,
    reference: "Raft thesis, §3.10",
    explanation:
      "To hand over, the leader tells a follower to start an election at once. That node skips " +
      "the pre-vote, and the others vote although they have just heard from the leader.",
  },
  pre_vote: {
    name: "PreVote",
    caption: (step) => `${step.node} requests pre-votes`,
    reference: "Raft thesis, §9.6",
    explanation:
      "Before incrementing its term, the node checks that it could win. This keeps a " +
      "partitioned node from disrupting a healthy leader when it reconnects.",
  },
  pre_vote_replies: {
    name: "Granted",
    caption: (step) => replies(step, "pre-vote"),
    reference: "Raft thesis, §9.6",
    explanation: PRE_VOTE_RULE + LATE_REPLIES,
  },
  request_vote: {
    name: "RequestVote",
    caption: (step) => `${step.node} requests votes`,
    reference: "Raft paper, §5.2",
    explanation:
      "The candidate increments its term, votes for itself, and requests votes from all " +
      "other voters in parallel.",
  },
  vote_replies: {
    name: "Vote",
    caption: (step) => replies(step, "vote"),
    reference: "Raft paper, §5.2 and §5.4.1",
    explanation: VOTE_RULE + LATE_REPLIES,
  },
  elected: {
    name: "Leader",
    caption: (step) => `${step.node} becomes the leader in term ${step.term}`,
    reference: "Raft paper, §5.2 and §8",
    explanation:
      "With votes from a majority, the candidate becomes the leader, and appends an entry of " +
      "its term. No other node can win this term, because each node votes only once.",
  },
  entries: {
    name: "AppendEntries",
    caption: (step) => `${step.node} replicates entries`,
    reference: "Raft paper, §5.3",
    explanation:
      "The leader sends the new entries of its log to the followers, with the index and term " +
      "of the preceding entry.",
  },
  acknowledged: {
    name: "Success",
    caption: (step) => {
      const verb = step.messages.length === 1 ? "acknowledges" : "acknowledge";
      return `${senders(step.messages)} ${verb} the entries`;
    },
    reference: "Raft paper, §5.3",
    explanation:
      "A follower accepts the entries if its log matches the leader’s at the preceding entry. " +
      "It replies once they are on disk.",
  },
  committed: {
    name: "Committed",
    caption: () => "the entries are committed",
    reference: "Raft paper, §5.3 and §5.4.2",
    explanation:
      "An entry from the leader’s current term is committed once a majority has stored it. " +
      "All earlier entries are committed with it.",
  },
};

/** A step's name, explanation and reference. */
export function describe(step) {
  const { name, explanation, reference } = STEPS[step.kind];
  return { name: isRefusal(step) ? "Refused" : name, explanation, reference };
}

/** The status line's text for a step. After a failure, it keeps mentioning that. */
export function caption(steps, number) {
  const failure = steps.slice(0, number).filter((step) => step.kind === "failure");
  return [...failure, steps[number]].map((step) => STEPS[step.kind].caption(step)).join("; ");
}

/** How long the election took from its first step, or "" for the replay of a write. */
export function outcome(steps) {
  const start = steps.find((step) => ["timeout", "transfer"].includes(step.kind));
  const elected = steps.find((step) => step.kind === "elected");
  if (!start) return "";
  const took = milliseconds(elected.at - start.at);
  return `${elected.node} was elected ${took} after step ${steps.indexOf(start) + 1}.`;
}

const isRefusal = ({ messages }) =>
  messages.length > 0 && messages.every((message) => message.fields.voteGranted === false);

const senders = (messages) => joinNames(messages.map((message) => message.from).sort());

function replies(step, noun) {
  const granted = step.messages.filter((message) => message.fields.voteGranted);
  if (!granted.length) return `${step.node} is refused by ${senders(step.messages)}`;
  return `${step.node} receives ${granted.length === 1 ? `a ${noun}` : `${noun}s`}`;
}
