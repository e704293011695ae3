/* Draws leadership and metrics on a shared time axis, so that a dip lines up with its cause. Each
   line has the colour of the term in which it was measured. */

import { duration, timeOfDay } from "../model/format.js";
import { font, palette } from "./palette.js";

export const LANE = 17.5;
const AXIS = 22;
const GAP_MS = 1000; // shorter leaderless periods are normal and cannot be measured well
const AXIS_STEPS = { 30000: 10000, 300000: 60000, 600000: 120000 };

/** Graphs are taller on phones, where the value is shown below the label. */
export const graphHeight = () => (innerWidth < 700 ? 50 : 40);

export const totalHeight = (lanes, graphs) => 10 + lanes * LANE + graphs * graphHeight() + AXIS;

/** Draw a view: {width, names, metrics, history, now, range, pointer}. */
export function drawGraphs(context, view) {
  const x = (time) => view.width - ((view.now - time) / view.range) * view.width;
  const from = view.now - view.range;
  const graph = graphHeight();
  const shown = {
    ...view,
    x,
    from,
    graph,
    points: view.history.points.filter((point) => point.at >= from - 2000),
  };
  context.clearRect(0, 0, view.width, totalHeight(view.names.length, view.metrics.length));
  view.names.forEach((name, lane) => drawLane(context, shown, name, lane * LANE + LANE / 2));
  const top = 10 + view.names.length * LANE;
  view.metrics.forEach((metric, index) => {
    drawGraph(context, shown, metric, top + (index + 1) * graph - 6);
  });
  drawAxis(context, shown, top + view.metrics.length * graph + 10);
  drawElections(context, shown);
  if (view.pointer !== null) drawPointer(context, shown, top);
}

function drawLane(context, view, name, y) {
  const colours = palette();
  const since = Math.max(0, view.x(view.points[0]?.at ?? view.now));
  line(context, colours.rule, 1.5, [since, y], [view.width, y]);
  for (const outage of view.history.outages.filter((item) => item.node === name)) {
    drawOutage(context, view, outage, y);
  }
  for (const leadership of view.history.leaderships.filter(
    (item) => item.node === name && item.to >= view.from,
  )) {
    const [left, right] = [Math.max(0, view.x(leadership.from)), rightEdge(view, leadership)];
    context.fillStyle = colours.term(leadership.term);
    context.beginPath();
    context.roundRect(left, y - 6.5, Math.max(2, right - left), 13, 2.5);
    context.fill();
    const text = `term ${leadership.term}`;
    context.font = font(11, 600);
    if (context.measureText(text).width + 10 > right - left) continue;
    context.fillStyle = colours.background;
    context.textAlign = "left";
    context.textBaseline = "middle";
    context.fillText(text, left + 5, y + 0.5);
  }
}

/** The latest frame is slightly old, so extend a current period to the right edge. */
const rightEdge = (view, leadership) =>
  view.now - leadership.to < 1000 ? view.width : view.x(leadership.to);

function drawOutage(context, view, outage, y) {
  const colours = palette();
  const [left, right] = [Math.max(0, view.x(outage.from)), rightEdge(view, outage)];
  if (right < 0) return;
  line(context, colours.background, 4, [left, y], [right, y]);
  context.setLineDash([2, 4]);
  line(context, colours.danger, 2, [left, y], [right, y]);
  context.setLineDash([]);
  context.fillStyle = colours.danger;
  if (outage.from >= view.from) context.fillRect(left, y - 6.5, 3, 13);
}

function drawGraph(context, view, metric, bottom) {
  const colours = palette();
  line(context, colours.rule, 1, [0, bottom + 0.5], [view.width, bottom + 0.5]);
  const values = view.points.map((point) => metric.read(point));
  const max = Math.max(metric.minScale, ...values.map((value) => value ?? 0));
  const y = (value) => bottom - (value / max) * (view.graph - 14);
  for (const run of splitRuns(view.points, values)) {
    const vertices = run.map(({ point, value }) => [view.x(point.at), y(value)]);
    const [last] = vertices.slice(-1);
    if (view.now - run.at(-1).point.at < 1500) vertices.push([view.width, last[1]]);
    const colour = colours.term(run[0].point.term);
    context.beginPath();
    for (const vertex of vertices) context.lineTo(...vertex);
    context.strokeStyle = context.fillStyle = colour;
    context.lineWidth = 1.5;
    context.lineJoin = "round";
    context.stroke();
    if (!metric.isArea) continue;
    context.lineTo(vertices.at(-1)[0], bottom);
    context.lineTo(vertices[0][0], bottom);
    context.globalAlpha = 0.14;
    context.fill();
    context.globalAlpha = 1;
  }
}

/** Split samples into runs with the same term and no gaps. Each run is drawn as one line. */
function splitRuns(points, values) {
  const runs = [];
  let last = null;
  points.forEach((point, index) => {
    const value = values[index];
    const continues =
      last && value !== null && point.term === last.term && point.at - last.at < 3000;
    if (value !== null && !continues) runs.push([]);
    if (value !== null) runs.at(-1).push({ point, value });
    last = value === null ? null : point;
  });
  return runs;
}

function drawAxis(context, view, y) {
  const colours = palette();
  context.font = font(11);
  context.fillStyle = colours.tertiary;
  context.textBaseline = "middle";
  const step = AXIS_STEPS[view.range] * (view.width < 400 ? 2 : 1);
  for (let ago = 0; ago <= view.range; ago += step) {
    const x = view.width - (ago / view.range) * view.width;
    context.textAlign = ago === 0 ? "right" : ago === view.range ? "left" : "center";
    context.fillText(ago ? `${duration(ago)} ago` : "now", x, y);
  }
}

/** Label each leaderless period with its duration, next to the bar of the new leader. */
function drawElections(context, view) {
  const { leaderships } = view.history;
  leaderships.forEach((leadership, number) => {
    const before = leaderships[number - 1];
    if (
      !before ||
      leadership.isCoarse ||
      leadership.from < view.from ||
      leadership.from < before.to + GAP_MS
    )
      return;
    const text = `${duration(leadership.from - before.to)} without a leader`;
    context.font = font(11);
    const end = view.x(leadership.from) - 6;
    const start = end - context.measureText(text).width - 6;
    const isOccupied = leaderships.some(
      (item) =>
        item.node === leadership.node &&
        item !== leadership &&
        view.x(item.to) > start &&
        view.x(item.from) < end,
    );
    if (start < 0 || isOccupied) return;
    const y = view.names.indexOf(leadership.node) * LANE + LANE / 2;
    context.fillStyle = palette().background;
    context.fillRect(start, y - 7, end - start + 3, 14);
    context.fillStyle = palette().secondary;
    context.textAlign = "right";
    context.textBaseline = "middle";
    context.fillText(text, end, y + 0.5);
  });
}

function drawPointer(context, view, top) {
  const colours = palette();
  const point = view.history.at(view.pointer);
  if (!point) return;
  const x = Math.round(view.x(point.at)) + 0.5;
  const bottom = top + view.metrics.length * view.graph;
  line(context, colours.ink, 1, [x, 0], [x, bottom]);
  const isRight = x > view.width * 0.6;
  context.textBaseline = "middle";
  context.textAlign = isRight ? "right" : "left";
  const drawLabel = (text, y, weight) => {
    context.font = font(11, weight);
    const { width } = context.measureText(text);
    context.fillStyle = colours.background;
    context.globalAlpha = 0.88;
    context.fillRect(isRight ? x - width - 10 : x + 3, y - 8, width + 7, 16);
    context.globalAlpha = 1;
    context.fillStyle = colours.ink;
    context.fillText(text, x + (isRight ? -6 : 6), y);
  };
  drawLabel(timeOfDay(point.at), bottom + 10, 600);
  view.metrics.forEach((metric, index) => {
    const text = metric.perNode?.(point);
    if (text) drawLabel(text, top + index * view.graph + 12, 400);
  });
}

function line(context, colour, width, start, end) {
  context.strokeStyle = colour;
  context.lineWidth = width;
  context.beginPath();
  context.moveTo(...start);
  context.lineTo(...end);
  context.stroke();
}
