/* Draws the links between nodes, left of their circles. Requests use the outer curve and replies
   the inner one. Longer links bend further out, so that none overlap. */

import { palette } from "./palette.js";

const FADE_MS = 200;
const INNER = 0.8;

/** The outer or inner line between two rows, as the four points of a Bézier curve. */
export function curve(layout, from, to, isInner) {
  const span = Math.abs(from - to) / Math.max(2, layout.rows - 1);
  const depth = layout.lines * (0.34 + 0.56 * span) * (isInner ? INNER : 1) * (4 / 3);
  const [start, end] = [layout.y(from), layout.y(to)];
  return [
    [layout.lines, start],
    [layout.lines - depth, start],
    [layout.lines - depth, end],
    [layout.lines, end],
  ];
}

/** The point at `progress` (0 to 1) along a curve. */
export function along(points, progress) {
  const rest = 1 - progress;
  const weights = [rest ** 3, 3 * rest ** 2 * progress, 3 * rest * progress ** 2, progress ** 3];
  return [0, 1].map((axis) =>
    weights.reduce((sum, weight, i) => sum + weight * points[i][axis], 0),
  );
}

export class Links {
  #links = new Map(); // "node1>node2" -> link and its animation state

  draw(context, layout, scene, rowIndexes, elapsed) {
    const step = elapsed / FADE_MS;
    for (const link of this.#links.values()) link.target = 0;
    for (const link of scene.links) {
      const key = [link.from, link.to].sort().join(">");
      this.#links.set(key, { shown: 0, gap: 0, ...this.#links.get(key), ...link, target: 1 });
    }
    for (const [key, link] of this.#links) {
      link.shown += Math.max(-step, Math.min(step, link.target - link.shown));
      link.gap = link.state === "partitioned" ? Math.min(1, link.gap + step) : 0;
      if (link.shown <= 0 && !link.target) this.#links.delete(key);
      else if (rowIndexes.has(link.from) && rowIndexes.has(link.to))
        drawLink(context, layout, link, rowIndexes);
    }
  }
}

function drawLink(context, layout, link, rowIndexes) {
  const colours = palette();
  const [from, to] = [rowIndexes.get(link.from), rowIndexes.get(link.to)];
  const isOpen = link.state === "open";
  context.globalAlpha = link.shown;
  context.strokeStyle = colours.tertiary;
  context.setLineDash(isOpen ? [] : [1.5, 5]);
  stroke(context, curve(layout, from, to, false), isOpen ? lineWidth(link.bytes) : 1.3);
  if (isOpen) stroke(context, curve(layout, from, to, true), 0.9);
  context.setLineDash([]);
  if (link.gap) drawGap(context, along(curve(layout, from, to, false), 0.5), link.gap, colours);
  context.globalAlpha = 1;
}

/** The line width grows with the replication throughput in bytes per second. */
function lineWidth(bytes = 0) {
  if (bytes < 1e6) return 1.6;
  return bytes < 1e7 ? 2.4 : 3.4;
}

function stroke(context, [start, control1, control2, end], width) {
  context.lineWidth = width;
  context.beginPath();
  context.moveTo(...start);
  context.bezierCurveTo(...control1, ...control2, ...end);
  context.stroke();
}

/** Draw a partition as a gap between two red strokes. */
function drawGap(context, [x, y], opened, colours) {
  const half = 4 * opened;
  context.fillStyle = colours.background;
  context.fillRect(x - 6, y - half, 12, 2 * half);
  context.strokeStyle = colours.danger;
  context.lineWidth = 2;
  for (const side of [-half, half]) {
    context.beginPath();
    context.moveTo(x - 6, y + side);
    context.lineTo(x + 6, y + side);
    context.stroke();
  }
}
