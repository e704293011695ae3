/* The table of the clients that cause the most work, as in `kvorum top`. */

import { el } from "../dom.js";
import { bytes, count } from "../model/format.js";

const FIGURES = {
  Work: ({ work_percent: percent }) => (percent >= 1 ? `${count(percent)}%` : "<1%"),
  "Calls/s": ({ calls_per_s: calls }) => (calls >= 10 ? count(calls) : calls.toFixed(1)),
  "Bytes/s": (row) => bytes(row.bytes_per_s),
};
const TEXTS = ["Client", "User", "Operation", "Space", "Keys"];

/** Render a response of /api/top, as a list of elements. */
export function topClients({ nodes, rows, notes }) {
  const loads = nodes.map(({ name, busy_percent: percent }) =>
    percent === null ? `${name} is not answering` : `${name} ${percent}% busy`,
  );
  const empty = el("p", {}, "No requests in the last five seconds.");
  const sentences = notes.map((note) => el("p", {}, `${note}.`));
  return [el("p", {}, loads.join(", ")), ...sentences, rows.length ? table(rows) : empty];
}

function table(rows) {
  const textOf = (row, name) => row[name.toLowerCase()];
  const texts = TEXTS.filter((name) => rows.some((row) => textOf(row, name)));
  const line = (tag, figures, others) =>
    el(
      "tr",
      {},
      ...figures.map((text) => el(tag, { className: "number" }, text)),
      ...others.map((text) => el(tag, {}, text)),
    );
  const lines = rows.map((row) =>
    line(
      "td",
      Object.values(FIGURES).map((format) => format(row)),
      texts.map((name) => textOf(row, name) || "-"),
    ),
  );
  const head = el("thead", {}, line("th", Object.keys(FIGURES), texts));
  const content = el("table", {}, head, el("tbody", {}, ...lines));
  return el("div", { className: "items", tabIndex: 0 }, content);
}
