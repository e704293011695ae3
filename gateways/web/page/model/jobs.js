/* What the jobs view derives from the responses of /api/jobs: problems and trends. */

import { duration, joinNames, pluralize } from "./format.js";

const TREND_MS = 300_000;

export const queueKey = (queue) => `queue:${queue.id}`;
export const scheduleKey = (job) => `schedule:${job.scheduler}//${job.name}`;

/** A scheduled job's name, with that of its scheduler unless it is the default one. */
export const scheduleName = (job) =>
  job.scheduler === "scheduler" ? job.name : `${job.scheduler}: ${job.name}`;

/** "4 s ago" or "in 3 h". */
export const relative = (ms, now) =>
  ms > now ? `in ${duration(ms - now)}` : `${duration(now - ms)} ago`;

/** The status line, as {verdict, text}. */
export function headline({ queues, schedules, complete }) {
  const deadLetters = queues.reduce((sum, queue) => sum + queue.counts.dead, 0);
  const unattended = queues.filter((queue) => queue.unattended).length;
  const failing = schedules.filter((job) => job.failing).length;
  const overdue = schedules.filter((job) => job.overdue).length;
  const problems = [
    deadLetters && pluralize(deadLetters, "dead letter"),
    unattended && `${pluralize(unattended, "queue")} without workers`,
    failing && pluralize(failing, "failing schedule"),
    overdue && pluralize(overdue, "overdue schedule"),
  ].filter(Boolean);
  if (problems.length) return { verdict: "Needs attention.", text: `${joinNames(problems)}.` };

  const found = `${pluralize(queues.length, "queue")} and ${pluralize(schedules.length, "schedule")}`;
  if (!complete) return { verdict: "Searching.", text: `${found} so far.` };
  if (queues.length || schedules.length) return { verdict: "Healthy.", text: `${found}.` };
  return { verdict: "No jobs.", text: "There are no queues or schedules here." };
}

/** The key of what to show until the user selects something: preferably a problem. */
export function defaultSelection({ queues, schedules }) {
  const keys = [
    ...queues.filter((queue) => queue.counts.dead).map(queueKey),
    ...schedules.filter((job) => job.failing).map(scheduleKey),
    ...queues.map(queueKey),
    ...schedules.map(scheduleKey),
  ];
  return keys[0] ?? null;
}

/** The counts of each queue over the last five minutes. */
export class Trends {
  #samples = new Map();

  add({ now, queues }) {
    const isRecent = ({ at }) => at > now - TREND_MS && at < now;
    const extended = (queue) => [...this.of(queue).filter(isRecent), { at: now, ...queue.counts }];
    this.#samples = new Map(queues.map((queue) => [queue.id, extended(queue)]));
  }

  /** A queue's samples, oldest first, as {at, ready, delayed, running, dead}. */
  of(queue) {
    return this.#samples.get(queue.id) ?? [];
  }
}
