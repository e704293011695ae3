/* The page header: status line and icon, current metrics, and the tab's title and favicon. */

import { byId, el, setText } from "../dom.js";
import { total } from "../model/history.js";
import { count, pluralize } from "../model/format.js";
import { NO_LEADER, SHORT, countProblem, servingRegions, totalKeys } from "../model/regions.js";

const SIGNS = {
  starting: [],
  healthy: [["path", { d: "m7.5 12.3 3 3L16.5 9" }]],
  degraded: [["path", { d: "M12 2a10 10 0 0 1 0 20z", class: "full" }]],
  down: [
    ["circle", { cx: 12, cy: 12, r: 10, class: "full" }],
    ["path", { d: "m8 8 8 8m0-8-8 8", class: "on-full" }],
  ],
  replay: [["path", { d: "M9.5 8v8M14.5 8v8" }]],
};

let shown = "";

/** Show a status from model/health.js. Screen readers announce it when it changes. */
export function showStatus(summary) {
  const text = `${summary.sign}|${summary.headline}|${summary.rest}|${summary.advice}`;
  if (text === shown) return;
  shown = text;
  byId("status").replaceChildren(el("strong", {}, summary.headline), ` ${summary.rest}`);
  if (summary.advice) byId("status").append(adviceLine(summary.advice));
  const sign = byId("sign");
  sign.setAttribute("class", `sign ${summary.sign}`);
  const shapes = [["circle", { cx: 12, cy: 12, r: 10 }], ...SIGNS[summary.sign]];
  sign.replaceChildren(...shapes.map(([tag, attributes]) => shape(tag, attributes)));
  document.title = summary.sign === "healthy" ? "kvorum: healthy" : `kvorum: ${summary.headline}`;
  byId("icon").href = `icons/${summary.sign === "replay" ? "starting" : summary.sign}.svg`;
}

/** The text between backticks is a command. */
function adviceLine(text) {
  const parts = text.split("`").map((part, index) => (index % 2 ? el("code", {}, part) : part));
  return el("span", { className: "advice" }, " ", ...parts);
}

/** Show the current metrics. `open` is called with "top", "leases" or "watches". */
export function showMetrics(frame, map, warning, open) {
  const line = byId("figures");
  if (!line.querySelector(".rates")) line.replaceChildren(...createMetrics(open));
  const sum = (field) => total(frame.nodes, field);
  const max = (field) => Math.max(0, ...frame.nodes.map((node) => node[field] ?? 0));
  const [warningText, rates, keyCount, regions, top, leases, watches] = line.children;
  setText(warningText, warning);
  warningText.hidden = !warning;
  const [writes, reads] = [sum("writes_per_s"), sum("reads_per_s")];
  setText(rates.children[0], count(writes));
  setText(rates.children[1], count(reads));
  showKeys(keyCount, totalKeys(frame, map));
  showRegions(regions, map);
  setText(top, "Top clients");
  setText(leases, pluralize(max("leases"), "lease"));
  setText(watches, `${count(sum("watches"))} watch${sum("watches") === 1 ? "" : "es"}`);
}

function showRegions(link, map) {
  link.hidden = !map;
  if (!map) return;
  const problems = [
    [countProblem(map, NO_LEADER), "without a leader"],
    [countProblem(map, SHORT), SHORT],
  ].flatMap(([number, text]) => (number ? [`${count(number)} ${text}`] : []));
  setText(link, [pluralize(servingRegions(map).length, "region"), ...problems].join(", "));
  link.classList.toggle("danger", problems.length > 0);
}

function showKeys(keyCount, keys) {
  keyCount.hidden = keys === null;
  if (keys === null) return;
  if (keys) setText(keyCount, pluralize(keys, "key"));
  else if (!keyCount.querySelector("code")) {
    keyCount.replaceChildren("No keys yet. Try: ", el("code", {}, "clerk put greeting hello"));
  }
}

/** In slow motion, the header describes the current step. */
export function showReplayStep(replay) {
  showStatus(replay.summary);
  setText(byId("figures"), replay.line);
}

function createMetrics(open) {
  const link = (name) => el("button", { className: "link", onclick: () => open(name) });
  const rates = el(
    "span",
    { className: "rates" },
    el("strong"),
    " writes/s, ",
    el("strong"),
    " reads/s",
  );
  const regions = el("a", { className: "link", href: "#regions" });
  const lists = ["top", "leases", "watches"].map(link);
  return [el("strong"), rates, el("span"), regions, ...lists];
}

function shape(tag, attributes) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}
