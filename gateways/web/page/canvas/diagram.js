/* The sequence diagram of a replay: one lifeline per node, with time running to the right. All
   steps have the same width, and future steps are faded. */

import { milliseconds, offset } from "../model/format.js";
import { flightSpan, hasFailed, markerKind } from "../replay/scene.js";
import { font, palette } from "./palette.js";

const [LEFT, TOP] = [76, 56];

/** The diagram's layout: `x(position)` locates a step and `y(row)` a node. */
export function diagramLayout(width, steps, rows) {
  const column = (width - LEFT) / (steps + 0.1);
  const lane = Math.max(44, Math.min(88, 180 / Math.max(1, rows - 1)));
  return {
    width,
    column,
    height: TOP + lane * (rows - 1) + 64,
    bottom: TOP + lane * (rows - 1) + 30,
    x: (position) => LEFT + (position + 0.5) * column,
    position: (x) => (x - LEFT) / column - 0.5,
    y: (row) => TOP + lane * row,
  };
}

/** `lifelines` maps each node's name to its segments. */
export function drawDiagram(context, layout, steps, lifelines, position) {
  const names = [...lifelines.keys()];
  context.clearRect(0, 0, layout.width, layout.height);
  drawColumns(context, layout, steps, position);
  names.forEach((name, row) =>
    drawLifeline(context, layout, name, layout.y(row), lifelines.get(name), position),
  );
  steps.forEach((step, number) => {
    for (const message of step.messages)
      drawMessage(context, layout, names, step, number, message, position);
  });
  drawWaits(context, layout, steps);
  drawPlayhead(context, layout, position);
}

function drawColumns(context, layout, steps, position) {
  const colours = palette();
  const origin = (steps.find((step) => step.kind === "failure") ?? steps[0]).at;
  const current = Math.round(position - 0.25);
  steps.forEach((step, number) => {
    const x = Math.round(layout.x(number)) + 0.5;
    stroke(
      context,
      colours.rule,
      1,
      [
        [x, 24],
        [x, layout.bottom],
      ],
      number > position ? [3, 4] : [],
    );
    const isCurrent = number === current;
    context.fillStyle = isCurrent ? colours.ink : colours.secondary;
    context.font = font(11.5, isCurrent ? 600 : 400);
    context.textAlign = "center";
    context.textBaseline = "middle";
    if (layout.column > 62 || isCurrent)
      context.fillText(step.name, clampX(context, step.name, x, layout), 12);
    const text = `${offset(step.at - origin)}${number ? "" : " ms"}`;
    if (layout.column > 44 || isCurrent)
      context.fillText(text, clampX(context, text, x, layout), layout.bottom + 14);
  });
}

/** Draw a node's lifeline, coloured by term: thick for a leader, dashed for a candidate, and
    dotted while it has failed or its state is unknown. */
function drawLifeline(context, layout, name, y, segments, position) {
  const colours = palette();
  context.fillStyle = colours.ink;
  context.font = font(13, 600);
  context.textAlign = "left";
  context.textBaseline = "middle";
  context.fillText(name, 0, y);
  segments.forEach((segment, number) => {
    for (const [from, to, alpha] of [
      [segment.from, Math.min(segment.to, position), 1],
      [Math.max(segment.from, position), segment.to, 0.35],
    ]) {
      if (to <= from) continue;
      context.globalAlpha = alpha;
      const isUp = segment.state === "up";
      const colour = isUp ? colours.term(segment.term) : colours.tertiary;
      const width = !isUp
        ? 1.5
        : segment.role === "leader"
          ? 8
          : segment.role === "candidate"
            ? 5
            : 2.5;
      const dash = !isUp ? [1.5, 5] : segment.role === "candidate" ? [7, 3] : [];
      stroke(
        context,
        colour,
        width,
        [
          [layout.x(from), y],
          [layout.x(to), y],
        ],
        dash,
      );
    }
    context.globalAlpha = 1;
    if (!number || !hasFailed(segment) || hasFailed(segments[number - 1])) return;
    const x = layout.x(segment.from);
    stroke(context, colours.danger, 2.2, [
      [x - 5, y - 5],
      [x + 5, y + 5],
    ]);
    stroke(context, colours.danger, 2.2, [
      [x + 5, y - 5],
      [x - 5, y + 5],
    ]);
  });
}

function drawMessage(context, layout, names, step, number, message, position) {
  const colours = palette();
  const [leaves, arrives] = flightSpan(step, number);
  const [from, to] = [layout.y(names.indexOf(message.from)), layout.y(names.indexOf(message.to))];
  const point = (progress) => [
    layout.x(leaves + progress * (arrives - leaves)),
    from + progress * (to - from),
  ];
  const progress = Math.max(0, Math.min(1, (position - leaves) / (arrives - leaves)));
  const colour = colours.term(message.term);
  const end = message.arrives ? 1 : 0.6;
  context.globalAlpha = 0.35;
  stroke(context, colour, 1.6, [point(0), point(end)]);
  context.globalAlpha = 1;
  stroke(context, colour, 1.8, [point(0), point(Math.min(progress, end))]);
  context.globalAlpha = progress < 1 ? 0.35 : 1;
  // A message that no node has reported as received is certainly lost only if one end has failed.
  const ends = step.nodes.filter((node) => [message.from, message.to].includes(node.name));
  if (message.arrives)
    drawEnd(context, point(1), colour, markerKind(step, message), colours.background);
  else if (ends.some(hasFailed)) drawCross(context, point(end), colours.danger);
  context.globalAlpha = 1;
  if (progress > 0 && progress < 1)
    drawEnd(context, point(Math.min(progress, end)), colour, "entries", colours.background);
}

function drawEnd(context, [x, y], colour, kind, background) {
  context.beginPath();
  context.arc(x, y, 4, 0, 7);
  context.strokeStyle = colour;
  context.lineWidth = 2;
  context.fillStyle = ["reply", "prevote_granted", "prevote_rejected", "vote_rejected"].includes(
    kind,
  )
    ? background
    : colour;
  context.fill();
  context.stroke();
}

function drawCross(context, [x, y], colour) {
  stroke(context, colour, 1.6, [
    [x - 4, y - 4],
    [x + 4, y + 4],
  ]);
  stroke(context, colour, 1.6, [
    [x + 4, y - 4],
    [x - 4, y + 4],
  ]);
}

/** Label long waits, since they are drawn as narrow as any other step. */
function drawWaits(context, layout, steps) {
  steps.forEach((step, number) => {
    const next = steps[number + 1];
    if (!next || next.at - step.at < 20) return;
    const text = `+${milliseconds(next.at - step.at)}`;
    context.font = font(11);
    context.fillStyle = palette().secondary;
    context.textAlign = "left";
    context.textBaseline = "middle";
    if (context.measureText(text).width < layout.column - 4)
      context.fillText(text, layout.x(number) + 4, layout.bottom - 12);
  });
}

function drawPlayhead(context, layout, position) {
  const x = layout.x(position);
  const colour = palette().ink;
  stroke(context, colour, 2, [
    [x, 26],
    [x, layout.bottom],
  ]);
  context.fillStyle = colour;
  context.beginPath();
  for (const [side, down] of [
    [-6, 22],
    [6, 22],
    [6, 28],
    [0, 34],
    [-6, 28],
  ])
    context.lineTo(x + side, down);
  context.fill();
}

function stroke(context, colour, width, points, dash = []) {
  context.strokeStyle = colour;
  context.lineWidth = width;
  context.setLineDash(dash);
  context.beginPath();
  for (const point of points) context.lineTo(...point);
  context.stroke();
  context.setLineDash([]);
}

function clampX(context, text, x, layout) {
  const half = context.measureText(text).width / 2;
  return Math.max(half, Math.min(layout.width - half, x));
}
