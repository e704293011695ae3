/* The tables of all queues and all schedules. */

import { el } from "../dom.js";
import { count, duration } from "../model/format.js";
import { queueKey, relative, scheduleKey, scheduleName } from "../model/jobs.js";
import { cells, flagged, sparkline, table } from "./parts.js";

const QUEUE_TITLES = ["Queue", "Trend", "Ready", "Oldest", "Delayed", "Running", "Dead", "Workers"];
const SCHEDULE_TITLES = ["Job", "Schedule", "Recent runs", "Status", "Next run"];

export function queueList({ queues }, trends, selected) {
  const rows = queues.map((queue) => {
    const { ready, delayed, running, dead } = queue.counts;
    return selectableRow(queueKey(queue), selected, queue.name, [
      sparkline(trends.of(queue), "ready"),
      count(ready),
      ready ? duration(1000 * queue.oldest_ready_s) : "–",
      count(delayed),
      count(running),
      flagged(count(dead), dead > 0),
      flagged(queue.unattended ? "none" : count(queue.workers.length), queue.unattended),
    ]);
  });
  return rows.length ? [el("h2", {}, "Queues"), table("queues", QUEUE_TITLES, rows)] : [];
}

export function scheduleList({ schedules, now }, selected) {
  const rows = schedules.map((job) =>
    selectableRow(scheduleKey(job), selected, scheduleName(job), [
      job.schedule,
      outcomes(job.recent),
      flagged(status(job), job.failing || job.overdue),
      flagged(nextRun(job, now), job.overdue),
    ]),
  );
  return rows.length ? [el("h2", {}, "Schedules"), table("schedules", SCHEDULE_TITLES, rows)] : [];
}

function selectableRow(key, selected, name, contents) {
  const button = el("button", { className: "plain", title: name }, name);
  const properties = { "data-select": key, "aria-current": key === selected };
  return el("tr", properties, ...cells(button, ...contents));
}

function outcomes(attempts) {
  const names = attempts.map((attempt) => attempt.outcome).reverse();
  const marks = names.map((name) => el("i", { "data-outcome": name, title: name }));
  const label = names.join(", ") || "none";
  return el("span", { className: "outcomes", role: "img", "aria-label": label }, ...marks);
}

function status(job) {
  const states = ["failing", "overdue", "running"].filter((state) => job[state]);
  return states.join(", ") || (job.recent.length ? "ok" : "not run yet");
}

function nextRun(job, now) {
  if (job.next_at > now || job.overdue) return relative(job.next_at, now);
  return job.running ? "after this run" : "now";
}
