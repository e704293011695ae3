/* Draws the last minutes on one axis of time: the leaders, then each figure, so that a dip and its
   cause stand below one another. A line has the colour of the term in which it was measured. */

import { duration, timeOfDay } from "../model/numbers.js";
import { font, palette } from "./palette.js";

export const LANE = 17.5;
const AXIS = 22;
const GAP_MS = 1000; // a shorter time without a leader is ordinary, and frames do not tell it well
const STEPS = { 30000: 10000, 300000: 60000, 600000: 120000 };

/** A graph is higher on a phone, where its value stands below its name. */
export const graphHeight = () => (innerWidth < 700 ? 50 : 40);

export const heightOf = (lanes, graphs) => 10 + lanes * LANE + graphs * graphHeight() + AXIS;

/** Draw a view: {width, names, figures, history, now, range, pointer}. */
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
  context.clearRect(0, 0, view.width, heightOf(view.names.length, view.figures.length));
  view.names.forEach((name, lane) => drawLane(context, shown, name, lane * LANE + LANE / 2));
  const top = 10 + view.names.length * LANE;
  view.figures.forEach((figure, place) => {
    drawGraph(context, shown, figure, top + (place + 1) * graph - 6);
  });
  drawAxis(context, shown, top + view.figures.length * graph + 10);
  drawElections(context, shown);
  if (view.pointer !== null) drawPointer(context, shown, top);
}

function drawLane(context, view, name, y) {
  const colours = palette();
  const since = Math.max(0, view.x(view.points[0]?.at ?? view.now));
  line(context, colours.rule, 1.5, [since, y], [view.width, y]);
  for (const absence of view.history.absences.filter((one) => one.node === name)) {
    drawAbsence(context, view, absence, y);
  }
  for (const reign of view.history.reigns.filter(
    (one) => one.node === name && one.to >= view.from,
  )) {
    const [left, right] = [Math.max(0, view.x(reign.from)), endOf(view, reign)];
    context.fillStyle = colours.term(reign.term);
    context.beginPath();
    context.roundRect(left, y - 6.5, Math.max(2, right - left), 13, 2.5);
    context.fill();
    const text = `term ${reign.term}`;
    context.font = font(11, 600);
    if (context.measureText(text).width + 10 > right - left) continue;
    context.fillStyle = colours.ground;
    context.textAlign = "left";
    context.textBaseline = "middle";
    context.fillText(text, left + 5, y + 0.5);
  }
}

/** The newest frame is a little old: its leader leads until now. */
const endOf = (view, reign) => (view.now - reign.to < 1000 ? view.width : view.x(reign.to));

function drawAbsence(context, view, absence, y) {
  const colours = palette();
  const [left, right] = [Math.max(0, view.x(absence.from)), endOf(view, absence)];
  if (right < 0) return;
  line(context, colours.ground, 4, [left, y], [right, y]);
  context.setLineDash([2, 4]);
  line(context, colours.trouble, 2, [left, y], [right, y]);
  context.setLineDash([]);
  context.fillStyle = colours.trouble;
  if (absence.from >= view.from) context.fillRect(left, y - 6.5, 3, 13);
}

function drawGraph(context, view, figure, bottom) {
  const colours = palette();
  line(context, colours.rule, 1, [0, bottom + 0.5], [view.width, bottom + 0.5]);
  const values = view.points.map((point) => figure.read(point));
  const most = Math.max(figure.least, ...values.map((value) => value ?? 0));
  const y = (value) => bottom - (value / most) * (view.graph - 14);
  for (const run of runsOf(view.points, values)) {
    const places = run.map(({ point, value }) => [view.x(point.at), y(value)]);
    const [last] = places.slice(-1);
    if (view.now - run.at(-1).point.at < 1500) places.push([view.width, last[1]]);
    const colour = colours.term(run[0].point.term);
    context.beginPath();
    for (const place of places) context.lineTo(...place);
    context.strokeStyle = context.fillStyle = colour;
    context.lineWidth = 1.5;
    context.lineJoin = "round";
    context.stroke();
    if (!figure.isArea) continue;
    context.lineTo(places.at(-1)[0], bottom);
    context.lineTo(places[0][0], bottom);
    context.globalAlpha = 0.14;
    context.fill();
    context.globalAlpha = 1;
  }
}

/** Points in a row with a value and one term: each run is a line, with nothing between two. */
function runsOf(points, values) {
  const runs = [];
  let last = null;
  points.forEach((point, place) => {
    const value = values[place];
    const goesOn = last && value !== null && point.term === last.term && point.at - last.at < 3000;
    if (value !== null && !goesOn) runs.push([]);
    if (value !== null) runs.at(-1).push({ point, value });
    last = value === null ? null : point;
  });
  return runs;
}

function drawAxis(context, view, y) {
  const colours = palette();
  context.font = font(11);
  context.fillStyle = colours.third;
  context.textBaseline = "middle";
  const step = STEPS[view.range] * (view.width < 400 ? 2 : 1);
  for (let ago = 0; ago <= view.range; ago += step) {
    const x = view.width - (ago / view.range) * view.width;
    context.textAlign = ago === 0 ? "right" : ago === view.range ? "left" : "center";
    context.fillText(ago ? `${duration(ago)} ago` : "now", x, y);
  }
}

/** The only label: how long nobody led, beside the bar of the leader that ended it. */
function drawElections(context, view) {
  const { reigns } = view.history;
  reigns.forEach((reign, number) => {
    const before = reigns[number - 1];
    if (!before || reign.isCoarse || reign.from < view.from || reign.from < before.to + GAP_MS)
      return;
    const text = `${duration(reign.from - before.to)} without a leader`;
    context.font = font(11);
    const end = view.x(reign.from) - 6;
    const start = end - context.measureText(text).width - 6;
    const isTaken = reigns.some(
      (one) =>
        one.node === reign.node &&
        one !== reign &&
        view.x(one.to) > start &&
        view.x(one.from) < end,
    );
    if (start < 0 || isTaken) return;
    const y = view.names.indexOf(reign.node) * LANE + LANE / 2;
    context.fillStyle = palette().ground;
    context.fillRect(start, y - 7, end - start + 3, 14);
    context.fillStyle = palette().second;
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
  const bottom = top + view.figures.length * view.graph;
  line(context, colours.ink, 1, [x, 0], [x, bottom]);
  const isRight = x > view.width * 0.6;
  context.textBaseline = "middle";
  context.textAlign = isRight ? "right" : "left";
  const write = (text, y, weight) => {
    context.font = font(11, weight);
    const { width } = context.measureText(text);
    context.fillStyle = colours.ground;
    context.globalAlpha = 0.88;
    context.fillRect(isRight ? x - width - 10 : x + 3, y - 8, width + 7, 16);
    context.globalAlpha = 1;
    context.fillStyle = colours.ink;
    context.fillText(text, x + (isRight ? -6 : 6), y);
  };
  write(timeOfDay(point.at), bottom + 10, 600);
  view.figures.forEach((figure, place) => {
    const text = figure.each?.(point);
    if (text) write(text, top + place * view.graph + 12, 400);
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
