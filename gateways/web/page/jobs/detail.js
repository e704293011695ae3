/* The details of the selected queue or schedule. */

import { el } from "../dom.js";
import { decode, preview } from "../keys/values.js";
import { count, duration, milliseconds, pluralize, timeOfDay } from "../model/format.js";
import { relative, scheduleName } from "../model/jobs.js";
import { cells, flagged, note, sparkline, table } from "./parts.js";

const STATES = { ready: "Ready", delayed: "Delayed", running: "Running", dead: "Dead" };
const UNKNOWN = "unknown";

const day = new Intl.DateTimeFormat("en-US", { dateStyle: "medium" });
const zoned = new Intl.DateTimeFormat("en-US", { timeZoneName: "short" });

/** `jobs` is the response of /api/queue, and `samples` is the queue's trend. */
export function queueDetail(queue, jobs, samples, isFirstPage) {
  const now = samples.at(-1).at;
  const counts = Object.entries(STATES).map(([state, title]) =>
    fact(title, count(queue.counts[state]), sparkline(samples, state)),
  );
  return [
    el("h2", { className: "subject" }, queue.name),
    el("dl", { className: "facts counts" }, ...counts),
    note(`The graphs cover the last ${duration(now - samples[0].at)}.`),
    section("Workers", workers(queue)),
    section("Running jobs", ...runningJobs(queue, jobs, now)),
    section("Dead letters", deadLetters(jobs.dead), pager(jobs.cursor, isFirstPage)),
  ];
}

export function scheduleDetail(job, now) {
  const lastSuccess = job.last_success_at ? relative(job.last_success_at, now) : "never";
  const rows = job.recent.flatMap((attempt) => attemptRows(attempt, now));
  const runs = table("runs", ["Started", "Duration", "Outcome", "Process"], rows);
  return [
    el("h2", { className: "subject" }, scheduleName(job)),
    el(
      "dl",
      { className: "facts" },
      fact("Schedule", job.schedule),
      fact("Last success", lastSuccess),
      fact(job.overdue ? "Overdue since" : "Next run", flagged(moment(job.next_at), job.overdue)),
    ),
    section("Recent runs", rows.length ? runs : note("It has not run yet.")),
  ];
}

function workers(queue) {
  if (queue.unattended) return note(flagged("Jobs are ready, but no worker is running.", true));
  const rows = queue.workers.map(({ holder, running }) =>
    el("tr", {}, ...cells(code(holder ?? UNKNOWN), running ? pluralize(running, "job") : "idle")),
  );
  return rows.length ? table("workers", ["Host and process ID", "Running"], rows) : note("None.");
}

function runningJobs(queue, jobs, now) {
  const rows = jobs.running.map((job) => {
    const claimed = job.claimed_at ? relative(Math.min(job.claimed_at, now), now) : UNKNOWN;
    const texts = [job.id, valueOf(job), job.worker ?? UNKNOWN];
    return el("tr", {}, ...cells(...texts.map(code), claimed));
  });
  const list = table("claimed", ["ID", "Value", "Worker", "Claimed"], rows);
  if (jobs.more_running) {
    return [list, note(`Showing ${rows.length} of ${count(queue.counts.running)}.`)];
  }
  return [rows.length ? list : note("None.")];
}

function deadLetters(letters) {
  const items = letters.map((letter, index) =>
    el(
      "details",
      { "data-key": letter.id, open: index === 0 },
      el("summary", {}, code(letter.id), " ", flagged(letter.headline, true)),
      el("p", {}, `${pluralize(letter.failures, "failure")}. Value: `, code(valueOf(letter))),
      el("pre", {}, letter.error),
    ),
  );
  return items.length ? el("div", {}, ...items) : note("None.");
}

function pager(cursor, isFirstPage) {
  return el(
    "div",
    { className: "pager" },
    el("button", { "data-cursor": "", hidden: isFirstPage }, "First page"),
    el("button", { "data-cursor": cursor ?? "", hidden: cursor === null }, "Next page"),
  );
}

function attemptRows({ number, started_at, finished_at, outcome, holder, error }, now) {
  // Nobody knows when a lost attempt really ended.
  const took = outcome === "lost" ? "–" : milliseconds((finished_at ?? now) - started_at);
  const result = flagged(outcome, outcome === "failed" || outcome === "lost");
  const contents = cells(moment(started_at), took, result, code(holder));
  const row = el("tr", { "data-key": number }, ...contents);
  if (!error) return [row];
  return [row, el("tr", { className: "cause" }, el("td", { colSpan: 4 }, el("pre", {}, error)))];
}

const section = (title, ...content) => el("section", {}, el("h3", {}, title), ...content);
const fact = (title, ...content) => el("div", {}, el("dt", {}, title), el("dd", {}, ...content));
const code = (text) => el("code", { title: text }, text);
const valueOf = (job) => preview(decode(job.value), job.size);
const zone = (ms) => zoned.formatToParts(ms).find(({ type }) => type === "timeZoneName").value;
const moment = (ms) => `${day.format(ms)}, ${timeOfDay(ms)} ${zone(ms)}`;
