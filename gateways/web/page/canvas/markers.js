/* Draws messages in flight. The shape shows the message type and the colour its term. */

import { font, palette } from "./palette.js";
import { drawCentredText } from "./circles.js";
import { along, curve } from "./links.js";

/** Draw each marker on its link. With reduced motion, highlight the link instead. */
export function drawMarkers(context, layout, markers, rowIndexes, isReducedMotion) {
  for (const marker of markers) {
    const [from, to] = [rowIndexes.get(marker.from), rowIndexes.get(marker.to)];
    if (from === undefined || to === undefined) continue;
    const line = curve(layout, from, to, marker.reply && marker.kind === "reply");
    if (isReducedMotion) highlightLink(context, line, marker);
    else
      drawMarker(context, along(line, eased(distance(marker))), marker, layout.isPhone ? 0.8 : 1);
  }
  context.globalAlpha = 1;
}

/** A lost message stops halfway. */
const distance = (marker) => (marker.lost ? marker.progress * 0.5 : marker.progress);
const eased = (progress) => progress + 0.35 * (progress * progress * (3 - 2 * progress) - progress);

function drawMarker(context, [x, y], marker, scale) {
  const colours = palette();
  const colour = colours.term(marker.term);
  const edge = Math.min(marker.progress, 1 - marker.progress); // fade in and out at the nodes
  context.globalAlpha = Math.min(1, edge * 12) * (marker.lost ? 1 - marker.progress : 1);
  context.save();
  context.translate(x, y);
  context.scale(scale, scale);
  SHAPES[marker.kind]?.(context, colour, colours.background);
  context.restore();
}

function highlightLink(context, [start, control1, control2, end], marker) {
  context.globalAlpha = Math.sin(Math.PI * marker.progress);
  context.strokeStyle = palette().term(marker.term);
  context.lineWidth = 3;
  context.beginPath();
  context.moveTo(...start);
  context.bezierCurveTo(...control1, ...control2, ...end);
  context.stroke();
}

const SHAPES = {
  heartbeat: (context, colour, background) => dot(context, colour, colour, background, 4),
  reply: (context, colour, background) => dot(context, background, colour, background, 4),
  entries: (context, colour, background) => sheet(context, colour, background, 14, 12),
  snapshot(context, colour, background) {
    sheet(context, colour, background, 22, 16);
    context.strokeStyle = background;
    context.lineWidth = 1.3;
    for (const line of [-4, 0, 4])
      path(context, [
        [-7, line],
        [7, line],
      ]);
  },
  prevote: (context, colour, background) => diamond(context, background, colour, background, "?"),
  request: (context, colour, background) => diamond(context, colour, colour, background, "?"),
  vote: (context, colour, background) => diamond(context, colour, colour, background, "yes"),
  vote_rejected: (context, colour, background) =>
    diamond(context, colour, colour, background, "no"),
  prevote_granted: (context, colour, background) =>
    diamond(context, background, colour, background, "yes"),
  prevote_rejected: (context, colour, background) =>
    diamond(context, background, colour, background, "no"),
};

function dot(context, fill, colour, background, radius) {
  context.fillStyle = background;
  context.beginPath();
  context.arc(0, 0, radius + 2.5, 0, 7);
  context.fill();
  context.fillStyle = fill;
  context.strokeStyle = colour;
  context.lineWidth = 2;
  context.beginPath();
  context.arc(0, 0, radius, 0, 7);
  context.fill();
  context.stroke();
}

function sheet(context, colour, background, width, height) {
  context.fillStyle = background;
  context.beginPath();
  context.roundRect(-width / 2 - 2, -height / 2 - 2, width + 4, height + 4, 3);
  context.fill();
  context.fillStyle = colour;
  context.beginPath();
  context.roundRect(-width / 2, -height / 2, width, height, 2);
  context.fill();
}

function diamond(context, fill, colour, background, sign) {
  const ink = fill === background ? colour : background;
  for (const [reach, paint] of [
    [14, background],
    [11, colour],
    [fill === background ? 9 : 11, fill],
  ]) {
    context.fillStyle = paint;
    context.beginPath();
    for (const [x, y] of [
      [0, -reach],
      [reach, 0],
      [0, reach],
      [-reach, 0],
    ])
      context.lineTo(x, y);
    context.fill();
  }
  context.strokeStyle = context.fillStyle = ink;
  context.lineWidth = 2;
  if (sign === "?") {
    context.font = font(13, 600);
    drawCentredText(context, sign, 0, 0);
  } else if (sign === "yes")
    path(context, [
      [-4, 0],
      [-1, 3],
      [4, -3],
    ]);
  else
    for (const side of [-3, 3])
      path(context, [
        [-3, side],
        [3, -side],
      ]);
}

function path(context, points) {
  context.beginPath();
  for (const point of points) context.lineTo(...point);
  context.stroke();
}
