/* Orders what was said into steps, by cause first and then by the clock: an election from the last
   heartbeat to the first committed entry, or one write. Pure. */

import { WORDS } from "./words.js";

const STEPS_MAX = 16;
const VOTES = ["PreVote", "RequestVote"];

/** Each step is {kind, name, at, node, term, messages}; `at` is in ms of the node's clock. */
export function stepsOf(said, event, voters) {
  const messages = [...said].sort((one, other) => one.at - other.at);
  const votes = messages.filter((message) => VOTES.includes(message.what));
  const steps = votes.length && event ? election(messages, votes, voters) : write(messages, voters);
  return steps.slice(-STEPS_MAX).map((step) => ({ ...WORDS[step.kind], ...step }));
}

function election(messages, votes, voters) {
  const steps = [];
  const first = votes[0];
  const isOrdinary = (message) => !VOTES.includes(message.what) && !message.reply;
  const heartbeats = messages.filter(
    (message) => isOrdinary(message) && message.at < first.at && !message.lost,
  );
  const last = heartbeats.at(-1);
  if (last) {
    const round = lastOfEach(heartbeats.filter((message) => message.from === last.from));
    steps.push(step("heartbeat", round[0].at, last.from, last.term, round));
    steps.push(step("fails", last.heard_at, last.from, last.term, []));
  }
  steps.push(step("timeout", first.at, first.from, first.term, []));
  for (const message of votes) {
    const kind = kindOfVote(message);
    const node = message.reply ? message.to : message.from;
    const same = steps.findLast(
      (one) => one.kind === kind && one.node === node && one.term === message.fields.term,
    );
    if (same) same.messages.push(message);
    else steps.push(step(kind, message.at, node, message.fields.term, [message]));
  }
  const won = winner(steps, voters);
  if (!won) return byCause(steps);
  const entries = messages.filter(
    (message) => isOrdinary(message) && message.from === won.node && message.at >= won.at - 1,
  );
  return [
    ...byCause(steps),
    step("leader", won.at, won.node, won.term, []),
    ...replicated(messages, entries, voters),
  ];
}

/** One write: the last entries that a majority has acknowledged. */
function write(messages, voters) {
  const sent = messages.filter(
    (message) => message.what === "AppendEntries" && !message.reply && message.fields.entries > 0,
  );
  for (const message of sent.reverse()) {
    const round = messages.filter(
      (one) =>
        one.what === "AppendEntries" &&
        !one.reply &&
        one.from === message.from &&
        one.fields.prevLogIndex === message.fields.prevLogIndex,
    );
    const steps = replicated(messages, round, voters);
    if (steps.at(-1)?.kind === "committed") return steps;
  }
  const heartbeats = messages.filter((message) => !message.reply && !VOTES.includes(message.what));
  const last = heartbeats.at(-1);
  if (!last) return [];
  const round = lastOfEach(heartbeats.filter((message) => message.from === last.from));
  return [step("heartbeat", round[0].at, last.from, last.term, round)];
}

function replicated(messages, entries, voters) {
  if (!entries.length) return [];
  const leader = entries[0].from;
  const round = firstOfEach(entries);
  const steps = [step("entries", round[0].at, leader, round[0].term, round)];
  const answers = firstOfEach(
    messages.filter(
      (message) =>
        message.reply &&
        message.to === leader &&
        !VOTES.includes(message.what) &&
        message.fields.success !== false &&
        round.some((one) => one.to === message.from && one.heard_at <= message.at),
    ),
  );
  if (!answers.length) return steps;
  steps.push(step("answer", answers[0].at, leader, answers[0].term, answers));
  const heard = answers.map((message) => message.heard_at).sort((one, other) => one - other);
  const needed = Math.floor(voters / 2); // the leader has it already
  if (heard.length < needed) return steps;
  return [...steps, step("committed", heard[needed - 1] ?? round[0].at, leader, round[0].term, [])];
}

/** The candidate that a majority voted for, and when it knew. */
function winner(steps, voters) {
  const needed = Math.floor(voters / 2);
  for (const { node, term, messages } of steps.filter((one) => one.kind === "vote").reverse()) {
    const given = messages.filter((message) => message.fields.voteGranted && !message.lost);
    const heard = given.map((message) => message.heard_at).sort((one, other) => one - other);
    if (needed && heard.length >= needed) return { node, term, at: heard[needed - 1] };
  }
  return null;
}

function kindOfVote(message) {
  if (message.what === "PreVote") return message.reply ? "prevote_given" : "prevote";
  return message.reply ? "vote" : "request";
}

/** Clocks of nodes differ a little: an answer never stands before its question. */
function byCause(steps) {
  const order = Object.keys(WORDS);
  return steps.sort((one, other) =>
    one.node === other.node && one.term === other.term
      ? order.indexOf(one.kind) - order.indexOf(other.kind)
      : one.at - other.at,
  );
}

const step = (kind, at, node, term, messages) => ({ kind, at, node, term, messages });
const wayOf = (message) => `${message.from}>${message.to}`;
const lastOfEach = (messages) => [...new Map(messages.map((one) => [wayOf(one), one])).values()];
const firstOfEach = (messages) => lastOfEach([...messages].reverse()).reverse();
