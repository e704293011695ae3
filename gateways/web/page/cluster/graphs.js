/* The metrics panel: labels and values on the left, graphs on the right, with one shared cursor. */

import { byId, el, setText } from "../dom.js";
import { bytes, count, milliseconds } from "../model/format.js";
import { LANE, drawGraphs, graphHeight, totalHeight } from "../canvas/graphs.js";

const RANGES = [
  [30_000, "30 s", "30 seconds"],
  [300_000, "5 min", "5 minutes"],
  [600_000, "10 min", "10 minutes"],
];
const maxOverNodes = (field) => (point) => {
  const values = Object.values(point.nodes)
    .map((node) => node[field])
    .filter((value) => value != null);
  return values.length ? Math.max(...values) : null;
};
const perNode = (field, format) => (point) =>
  Object.entries(point.nodes)
    .filter(([, node]) => node[field] != null)
    .map(([name, node]) => `${name} ${format(node[field])}`)
    .join("   ");
const METRICS = [
  { name: "writes/s", read: (point) => point.writes, format: count, minScale: 1, isArea: true },
  { name: "reads/s", read: (point) => point.reads, format: count, minScale: 1, isArea: true },
  { name: "write latency", read: (point) => point.latency, format: milliseconds, minScale: 1 },
  {
    name: "max lag",
    read: maxOverNodes("lag_ms"),
    perNode: perNode("lag_ms", milliseconds),
    format: milliseconds,
    minScale: 10,
  },
  {
    name: "max memory",
    read: maxOverNodes("memory"),
    perNode: perNode("memory", bytes),
    format: bytes,
    minScale: 1,
  },
  {
    name: "max disk",
    read: maxOverNodes("disk"),
    perNode: perNode("disk", bytes),
    format: bytes,
    minScale: 1,
  },
];

export class Graphs {
  #history;
  #range = 30_000;
  #pointer = null; // position from 0 to 1, or null
  #names = [];
  #elements = {};
  #drawnAt = 0;

  constructor(history) {
    this.#history = history;
    const canvas = el("canvas", { tabIndex: 0, ariaLabel: "Metrics; arrow keys move the cursor" });
    const title = el("h2");
    const ranges = RANGES.map(([range, label]) =>
      el("button", { onclick: () => this.#setRange(range) }, label),
    );
    this.#elements = {
      canvas,
      title,
      ranges,
      labels: el("div", { className: "labels" }),
      context: canvas.getContext("2d"),
    };
    byId("time").replaceChildren(
      el("div", { className: "head" }, title, el("div", { className: "choice" }, ...ranges)),
      el("div", { className: "plots" }, this.#elements.labels, canvas),
    );
    canvas.onpointermove = (event) => this.#setPointer(event.offsetX / canvas.clientWidth);
    canvas.onpointerleave = canvas.onblur = () => this.#setPointer(null);
    canvas.onkeydown = (event) => this.#onKey(event);
    this.#setRange(this.#range);
  }

  /** Draw up to the server time `now`. Skips drawing until the graphs move by half a pixel. */
  draw(now, names) {
    const { canvas, context } = this.#elements;
    const width = canvas.parentElement.clientWidth - this.#elements.labels.offsetWidth;
    if (names.join() !== this.#names.join()) this.#addLabels(names);
    if (Math.abs(now - this.#drawnAt) < Math.max(40, this.#range / width / 2)) return;
    this.#drawnAt = now;
    const height = totalHeight(names.length, METRICS.length);
    const scale = Math.min(3, devicePixelRatio);
    if (
      canvas.width !== Math.round(width * scale) ||
      canvas.height !== Math.round(height * scale)
    ) {
      [canvas.width, canvas.height] = [Math.round(width * scale), Math.round(height * scale)];
      canvas.style.width = `${width}px`;
      canvas.style.height = `${height}px`;
    }
    context.setTransform(scale, 0, 0, scale, 0, 0);
    const pointer = this.#pointer === null ? null : now - (1 - this.#pointer) * this.#range;
    drawGraphs(context, {
      width,
      names,
      metrics: METRICS,
      history: this.#history,
      now,
      range: this.#range,
      pointer,
    });
    this.#showValues(pointer === null ? this.#history.points.at(-1) : this.#history.at(pointer));
  }

  #addLabels(names) {
    this.#names = names;
    const lanes = names.map((name) => el("span", { className: "lane" }, name));
    const values = METRICS.map(({ name }) =>
      el("span", { className: "figure" }, name, el("strong")),
    );
    for (const lane of lanes) lane.style.height = `${LANE}px`;
    for (const value of values) value.style.height = `${graphHeight()}px`;
    this.#elements.labels.replaceChildren(...lanes, el("span", { className: "space" }), ...values);
    this.#elements.values = values.map((value) => value.lastChild);
  }

  #showValues(point) {
    METRICS.forEach((metric, index) => {
      const value = point ? metric.read(point) : null;
      setText(this.#elements.values[index], value === null ? "–" : metric.format(value));
    });
  }

  #setRange(range) {
    this.#range = range;
    this.#drawnAt = 0;
    RANGES.forEach(([option, , name], index) => {
      this.#elements.ranges[index].ariaPressed = String(option === range);
      if (option === range) setText(this.#elements.title, `Last ${name}`);
    });
  }

  #setPointer(progress) {
    this.#pointer = progress;
    this.#drawnAt = 0;
  }

  #onKey(event) {
    const step = { ArrowLeft: -0.01, ArrowRight: 0.01 }[event.key];
    if (!step) return;
    event.preventDefault();
    event.stopPropagation();
    this.#setPointer(Math.max(0, Math.min(1, (this.#pointer ?? 1) + step)));
  }
}
