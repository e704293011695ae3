/* Draws each node as a circle: filled for the leader, dashed for a candidate, and for a follower a
   ring that empties as its election timeout runs out, or a thin one if that is unknown. A cross
   marks a down node, bars a paused one. */

import { font, palette } from "./palette.js";

const FILL_MS = 250;
const TAU = 2 * Math.PI;
const DOWN_STATES = ["killed", "stopped", "unreachable", "damaged"];

export class Circles {
  #shown = new Map(); // node -> {fill, timeout}: animated values

  draw(context, layout, rows, elapsed) {
    rows.forEach((row, index) => {
      const target = { fill: row.role === "leader" ? 1 : 0, timeout: row.timeout ?? 1 };
      const shown = this.#shown.get(row.name) ?? target;
      shown.fill += clamp(target.fill - shown.fill, elapsed / FILL_MS);
      shown.timeout += (target.timeout - shown.timeout) * Math.min(1, elapsed / 120);
      this.#shown.set(row.name, shown);
      drawCircle(context, [layout.circle, layout.y(index)], layout.radius, row, shown);
    });
  }
}

function drawCircle(context, [x, y], radius, row, shown) {
  const colours = palette();
  if (DOWN_STATES.includes(row.state)) return drawDown(context, x, y, radius, row.state);
  if (row.role === null) {
    ring(context, x, y, radius - 1.5, colours.rule, 3);
    if (row.state === "paused") drawBars(context, x, y, radius, colours.tertiary);
    return;
  }
  const colour = colours.term(row.term);
  if (["candidate", "pre-candidate"].includes(row.role)) {
    drawCandidate(context, x, y, radius, row.role === "candidate", colour);
  } else if (row.role === "learner") {
    context.setLineDash([2, 3]);
    ring(context, x, y, radius - 1.5, colour, 1.5);
    context.setLineDash([]);
  } else if (row.timeout === null) {
    ring(context, x, y, radius - 1.5, colour, 1.5);
  } else {
    ring(context, x, y, radius - 1.5, colours.rule, 3);
    ring(context, x, y, radius - 1.5, colour, 3, shown.fill === 1 ? 1 : shown.timeout);
  }
  disc(context, x, y, radius * shown.fill, colour);
  if (row.state === "paused") return drawBars(context, x, y, radius, colour);
  context.fillStyle = shown.fill > 0.5 ? colours.background : colours.ink;
  context.font = font(row.term > 999 ? 13 : Math.round(radius * 0.66), 600);
  drawCentredText(context, String(row.term), x, y);
}

function drawCandidate(context, x, y, radius, isCandidate, colour) {
  context.globalAlpha = isCandidate ? 0.2 : 0.08;
  disc(context, x, y, radius, colour);
  context.globalAlpha = 1;
  const dash = (TAU * (radius - 1.5)) / 16;
  context.setLineDash([dash * 0.6, dash * 0.4]);
  ring(context, x, y, radius - 1.5, colour, isCandidate ? 3.5 : 2);
  context.setLineDash([]);
}

function drawDown(context, x, y, radius, state) {
  const colour = palette().danger;
  if (state === "unreachable") context.setLineDash([3, 4]);
  ring(context, x, y, radius - 1, colour, 2);
  context.setLineDash([]);
  const arm = radius * 0.3;
  context.lineWidth = 2.5;
  context.beginPath();
  for (const side of [-arm, arm]) {
    context.moveTo(x - arm, y + side);
    context.lineTo(x + arm, y - side);
  }
  context.stroke();
}

function drawBars(context, x, y, radius, colour) {
  context.fillStyle = colour;
  const [width, height] = [radius * 0.17, radius * 0.7];
  for (const side of [-1, 1]) {
    context.fillRect(x + side * radius * 0.2 - width / 2, y - height / 2, width, height);
  }
}

/** Draw a fraction of a ring, clockwise from the top. */
function ring(context, x, y, radius, colour, width, progress = 1) {
  if (progress <= 0) return;
  context.strokeStyle = colour;
  context.lineWidth = width;
  context.beginPath();
  context.arc(x, y, radius, -TAU / 4, -TAU / 4 + TAU * progress);
  context.stroke();
}

function disc(context, x, y, radius, colour) {
  if (radius <= 0) return;
  context.fillStyle = colour;
  context.beginPath();
  context.arc(x, y, radius, 0, TAU);
  context.fill();
}

/** Draw text with its digits centred on (x, y). */
export function drawCentredText(context, text, x, y) {
  context.textAlign = "center";
  context.textBaseline = "alphabetic";
  context.fillText(text, x, y + halfDigit(context));
}

/** Half the height of a digit. Cached per font, because every cell needs it. */
function halfDigit(context) {
  if (!digitHeights.has(context.font)) {
    const size = context.measureText("5");
    digitHeights.set(
      context.font,
      (size.actualBoundingBoxAscent - size.actualBoundingBoxDescent) / 2,
    );
  }
  return digitHeights.get(context.font);
}

const digitHeights = new Map();
const clamp = (value, limit) => Math.max(-limit, Math.min(limit, value));
