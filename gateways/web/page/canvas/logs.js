/* Draws the logs as cells coloured by term. All rows share one scale, so a lagging log is shorter.
   Appended cells are outlined, committed cells are translucent and applied cells are solid.
   A cell whose term is unknown is grey. */

import { cellCount, logCells, termsBefore } from "../model/cells.js";
import { bytes, count, duration } from "../model/format.js";
import { drawCentredText } from "./circles.js";
import { font, palette } from "./palette.js";

const APPEAR_MS = 120;
const SLIDE_MS = 200;
const FADED_STATES = ["killed", "stopped", "unreachable", "damaged", "unknown"];

export class Logs {
  #edge = null; // right end of the longest log, in cells; animated
  #size = 1;
  #opacity = 1; // cells fade in after the cell size changes
  #earlierWidth = 0; // width reserved for earlier terms on the left
  #animations = new Map(); // node -> animation state

  draw(context, layout, scene, elapsed, isReducedMotion) {
    this.#move(scene, elapsed, isReducedMotion);
    const right = layout.logEnd - layout.cell.pitch * (layout.isPhone ? 0.4 : 1); // space for the next cell
    const edge = Math.max(this.#edge, (right - layout.log) / layout.cell.pitch); // left-align short logs
    const x = (cell) => right - (edge - cell) * layout.cell.pitch;
    const from = edge - (right - layout.log - this.#earlierWidth) / layout.cell.pitch;
    const view = { layout, x, from, left: layout.log + this.#earlierWidth, size: this.#size };
    if (!layout.isPhone) drawIndexes(context, view, right);
    let low = 0;
    scene.rows.forEach((row, index) => {
      if (row.note) drawNote(context, view, [], layout.logY(index), row.note);
      if (!row.log) return;
      context.globalAlpha = this.#opacity * (FADED_STATES.includes(row.state) ? 0.35 : 1);
      const motion = this.#animation(row.name);
      if (row.snapshot) drawSnapshot(context, view, row, layout.logY(index), right, motion);
      else {
        motion.since = null;
        const terms = termsBefore(row.log, this.#size, from).slice(-layout.earlierTermsMax);
        low = Math.max(low, terms.length);
        this.#drawEarlierTerms(context, view, terms, layout.logY(index));
        this.#drawRow(context, view, row, layout.logY(index), elapsed);
      }
      context.globalAlpha = 1;
    });
    const target = low ? low * (layout.cell.low + 2.5) + 9 : 0;
    this.#earlierWidth +=
      (target - this.#earlierWidth) * (isReducedMotion ? 1 : Math.min(1, elapsed / 100));
  }

  #move(scene, elapsed, isReducedMotion) {
    if (scene.size !== this.#size || this.#edge === null) {
      [this.#size, this.#edge, this.#opacity] = [scene.size, scene.edge, isReducedMotion ? 1 : 0];
      this.#animations.clear();
    }
    const isFar = Math.abs(scene.edge - this.#edge) > 60 || isReducedMotion;
    this.#edge += (scene.edge - this.#edge) * (isFar ? 1 : 1 - Math.exp(-elapsed / 180));
    this.#edge = Math.max(this.#edge, scene.edge - 1); // keep cells clear of the buttons
    this.#opacity = Math.min(1, this.#opacity + elapsed / 300);
  }

  #animation(name) {
    if (!this.#animations.has(name)) {
      this.#animations.set(name, { cells: new Map(), commit: null, applied: null, since: null });
    }
    return this.#animations.get(name);
  }

  #drawEarlierTerms(context, view, terms, y) {
    const { cell, log } = view.layout;
    terms.forEach((term, index) => {
      const left = log + index * (cell.low + 2.5);
      drawCell(context, left, y, cell.low, cell.low, term, "applied", view.layout);
    });
  }

  #drawRow(context, view, row, y, elapsed) {
    const { cell } = view.layout;
    const alpha = context.globalAlpha;
    const motion = this.#animation(row.name);
    const cells = logCells(row.log, view.size, Math.floor(view.from));
    const conflict = row.conflict ? Math.floor((row.conflict - 1) / view.size) : Infinity;
    const ages = new Map();
    for (const { number, term, state } of cells) {
      const age = Math.min(
        1,
        (motion.cells.get(number) ?? (motion.cells.size ? 0 : 1)) + elapsed / APPEAR_MS,
      );
      ages.set(number, age);
      const left = view.x(number);
      if (left < view.left - 4) continue;
      context.globalAlpha = alpha * age * edgeOpacity(left, view);
      drawCell(context, left, y, cell.width, cell.height, term, state, view.layout);
      if (number >= conflict) drawStrike(context, left, y, cell, term);
    }
    motion.cells = ages;
    context.globalAlpha = alpha;
    if (!view.layout.isPhone) drawIndexMarks(context, view, row.log, y, motion, elapsed);
    if (row.conflict && cells.length)
      drawNote(context, view, cells, y, "uncommitted, will be overwritten");
    else if (row.log.last && cellCount(row.log.last, view.size) <= Math.floor(view.from))
      drawNote(context, view, cells, y, "far behind the leader");
  }
}

/** Cells fade out at the left edge, unless the whole log fits. */
const edgeOpacity = (left, view) =>
  view.from < 0.01 ? 1 : Math.min(1, Math.max(0.15, (left - view.left + 8) / 16));

function drawCell(context, x, y, width, height, term, state, layout) {
  const colours = palette();
  const colour = term === null ? colours.tertiary : colours.term(term);
  const top = y - height / 2;
  context.beginPath();
  if (state === "appended") context.roundRect(x + 0.75, top + 0.75, width - 1.5, height - 1.5, 2.5);
  else context.roundRect(x, top, width, height, 2.5);
  if (state === "appended") {
    context.strokeStyle = colour;
    context.lineWidth = 1.5;
    context.stroke();
  } else {
    const alpha = context.globalAlpha;
    context.fillStyle = colour;
    if (state === "committed") context.globalAlpha = alpha * 0.5;
    context.fill();
    context.globalAlpha = alpha;
  }
  context.fillStyle = state === "applied" ? colours.background : colours.ink;
  const label = String(term ?? "?");
  context.font = font((layout.isPhone ? 11 : 12) - Math.max(0, label.length - 2) * 2.5, 600);
  drawCentredText(context, label, x + width / 2, y);
}

function drawStrike(context, x, y, cell, term) {
  context.strokeStyle = palette().term(term);
  context.lineWidth = 1;
  context.beginPath();
  context.moveTo(x + 2, y + cell.height / 2 - 2);
  context.lineTo(x + cell.width - 2, y - cell.height / 2 + 2);
  context.stroke();
}

/** Draw grid lines across all rows at round indexes. */
function drawIndexes(context, view, right) {
  const colours = palette();
  const { layout } = view;
  const step = 10;
  context.font = font(11);
  for (let cell = Math.ceil(view.from / step) * step; cell <= view.from + 200; cell += step) {
    const x = Math.round(view.x(cell - 1) + layout.cell.width / 2) + 0.5;
    if (x > right) break;
    if (cell <= 0 || x < view.left + 10) continue;
    context.globalAlpha = Math.min(1, (x - view.left) / 40);
    context.strokeStyle = colours.rule;
    context.lineWidth = 1;
    context.beginPath();
    context.moveTo(x, 20);
    context.lineTo(x, layout.height - 8);
    context.stroke();
    context.fillStyle = colours.tertiary;
    context.textAlign = "center";
    context.textBaseline = "alphabetic";
    context.fillText(count(cell * view.size), x, 12);
  }
  context.globalAlpha = 1;
}

/** ▼ above the last committed entry, △ below the last applied one. */
function drawIndexMarks(context, view, log, y, motion, elapsed) {
  const { cell } = view.layout;
  const colours = palette();
  const ease = Math.min(1, elapsed / (SLIDE_MS / 3));
  for (const [name, index, side] of [
    ["commit", log.commit, -1],
    ["applied", log.applied, 1],
  ]) {
    if (index < 1) continue;
    const target = cellCount(index, view.size) - 1;
    const isFar = motion[name] === null || Math.abs(target - motion[name]) > 40;
    motion[name] = isFar ? target : motion[name] + (target - motion[name]) * ease;
    const x = view.x(motion[name]) + cell.width / 2;
    if (x < view.left) continue;
    const tip = y + side * (cell.height / 2 + 3);
    context.beginPath();
    context.moveTo(x, tip);
    context.lineTo(x - 4.5, tip + side * 7);
    context.lineTo(x + 4.5, tip + side * 7);
    context.closePath();
    context.fillStyle = context.strokeStyle = colours.ink;
    context.lineWidth = 1.3;
    if (side < 0) context.fill();
    else context.stroke();
  }
}

function drawNote(context, view, cells, y, text) {
  const end = cells.length
    ? view.x(cells.at(-1).number) + view.layout.cell.pitch + 6
    : view.left + 4;
  context.fillStyle = palette().secondary;
  context.font = font(12);
  context.textAlign = "left";
  context.textBaseline = "middle";
  const available = view.layout.logEnd - end;
  if (context.measureText(text).width < available) context.fillText(text, end, y);
}

/** Draw a progress bar for a snapshot transfer in place of the log. */
function drawSnapshot(context, view, row, y, right, motion) {
  const { layout } = view;
  const colours = palette();
  const { sent, total } = row.snapshot;
  const [width, top] = [right - layout.log, y - layout.cell.height / 2];
  motion.since ??= { time: performance.now(), sent };
  context.fillStyle = colours.background;
  context.fillRect(layout.log, top, width, layout.cell.height);
  context.fillStyle = context.strokeStyle = colours.term(row.term);
  context.globalAlpha = 0.28;
  if (total)
    context.fillRect(layout.log, top, width * Math.min(1, sent / total), layout.cell.height);
  context.globalAlpha = 0.6;
  context.lineWidth = 1.5;
  context.strokeRect(layout.log, top, width, layout.cell.height);
  context.globalAlpha = 1;
  context.fillStyle = colours.ink;
  context.textBaseline = "middle";
  context.textAlign = "left";
  context.font = font(12, 600);
  context.fillText("Snapshot", layout.log + 10, y);
  context.textAlign = "right";
  context.font = font(12);
  const label = total ? `${bytes(sent)} of ${bytes(total)}` : bytes(sent);
  context.fillText(`${label}${total ? timeLeft(motion.since, sent, total) : ""}`, right - 10, y);
}

function timeLeft(since, sent, total) {
  const elapsed = performance.now() - since.time;
  if (elapsed < 1000 || sent <= since.sent) return "";
  return `, ${duration(((total - sent) * elapsed) / (sent - since.sent))} left`;
}
