/* The legend for the canvas. During an election it explains the vote symbols. */

import { byId, svg, el, setText } from "../dom.js";
import { count } from "../model/format.js";

const GREY = "var(--secondary)";
const outline = { fill: "none", stroke: GREY, "stroke-width": 2 };
const NORMAL = [
  ["heartbeat", ["circle", { cx: 7, cy: 7, r: 4, fill: GREY }]],
  ["entries", ["rect", { x: 0, y: 1, width: 14, height: 12, rx: 2, fill: GREY }]],
  ["reply", ["circle", { cx: 7, cy: 7, r: 3.5, ...outline }]],
  ["election timeout", ["path", { d: "M7 2a5 5 0 1 1-5 5", ...outline, "stroke-width": 3 }]],
];
const ELECTION = [
  ["RequestVote", ["path", { d: "M7 0l7 7-7 7-7-7z", fill: GREY }]],
  ["vote granted", ["rect", { x: 1, y: 1, width: 12, height: 12, rx: 2, fill: GREY }]],
  [
    "vote pending",
    ["rect", { x: 2, y: 2, width: 10, height: 10, rx: 2, ...outline, "stroke-dasharray": "3 2" }],
  ],
];
const LOGS = [
  [
    "appended",
    ["rect", { x: 2, y: 1, width: 10, height: 12, rx: 2, ...outline, "stroke-width": 1.5 }],
  ],
  ["committed", ["path", { d: "M2 3h10l-5 8z", fill: GREY }]],
  ["applied", ["path", { d: "M2.5 11h9L7 4z", ...outline, "stroke-width": 1.5 }]],
];

let elements = null;

/** Show the legend for a scene, aligned with the columns it explains. */
export function showLegend(scene, at) {
  elements ??= createLegend();
  const hasLeader = scene.rows.some((row) => row.role === "leader" && row.state === "up");
  const isElection =
    !hasLeader && scene.rows.some((row) => ["candidate", "pre-candidate"].includes(row.role));
  elements.normal.hidden = isElection;
  elements.election.hidden = !isElection;
  elements.logs.style.left = `${at.log}px`;
  const cell = scene.size === 1 ? "1 entry" : `${count(scene.size)} entries`;
  setText(elements.size, `cell: ${cell}; short cell: an earlier term`);
}

function createLegend() {
  const items = (list) =>
    list.map(([text, shape]) => el("span", {}, svg("0 0 14 14", shape), text));
  const legend = {
    normal: el("div", {}, ...items(NORMAL)),
    election: el("div", {}, ...items(ELECTION)),
    size: el("span"),
  };
  legend.logs = el(
    "div",
    { className: "of-logs" },
    ...items(LOGS),
    el("span", {}, "number and colour: term"),
    legend.size,
  );
  byId("legend").replaceChildren(legend.normal, legend.election, legend.logs);
  return legend;
}
