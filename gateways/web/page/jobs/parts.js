/* The elements that the lists and the details of the jobs view share. */

import { el, svg } from "../dom.js";

const WIDTH = 100;
const HEIGHT = 24;

/** A table that scrolls sideways on a narrow screen. */
export function table(className, titles, rows) {
  const header = el("tr", {}, ...titles.map((title) => el("th", { scope: "col" }, title)));
  const content = el("table", { className }, el("thead", {}, header), el("tbody", {}, ...rows));
  return el("div", { className: "scrolls" }, content);
}

export const cells = (...contents) => contents.map((content) => el("td", {}, content));

export const note = (text) => el("p", { className: "note" }, text);

/** Text that is red if it indicates a problem. */
export const flagged = (text, isProblem) => el("span", { className: isProblem ? "bad" : "" }, text);

/** A graph of the number of jobs in one state. Its vertical axis starts at zero. */
export function sparkline(samples, state) {
  const first = samples[0];
  const last = samples.at(-1);
  const highest = Math.max(1, ...samples.map((sample) => sample[state]));
  const x = (sample) => (WIDTH * (sample.at - first.at)) / (last.at - first.at || 1);
  const y = (sample) => HEIGHT * (1 - sample[state] / highest);
  const line = [...samples.map((sample) => `${x(sample)},${y(sample)}`), `${WIDTH},${y(last)}`];
  const area = [`0,${HEIGHT}`, ...line, `${WIDTH},${HEIGHT}`];
  const graph = svg(
    `0 0 ${WIDTH} ${HEIGHT}`,
    ["polygon", { points: area.join(" ") }],
    ["polyline", { points: line.join(" ") }],
  );
  graph.setAttribute("preserveAspectRatio", "none");
  graph.setAttribute("role", "img");
  graph.setAttribute("aria-label", `${state} jobs: from ${first[state]} to ${last[state]}`);
  return graph;
}
