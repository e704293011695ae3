/* Draws a scene on the canvas behind the node rows, once per animation frame. */

import { Circles } from "./circles.js";
import { Logs } from "./logs.js";
import { drawMarkers } from "./markers.js";
import { computeLayout } from "./layout.js";
import { Links } from "./links.js";

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

export class Renderer {
  /** The current layout, which also positions the HTML rows. */
  layout = null;
  #canvas;
  #context;
  #layers = { links: new Links(), circles: new Circles(), logs: new Logs() };
  #drawnAt = 0;

  constructor(canvas) {
    this.#canvas = canvas;
    this.#context = canvas.getContext("2d");
  }

  /** Compute the layout for a number of rows, and resize the canvas to match. */
  arrange(rows, hasActions) {
    const width = this.#canvas.parentElement.clientWidth;
    const layout = computeLayout(width, rows, hasActions, innerWidth < 700);
    this.layout = { ...layout, rows };
    const scale = Math.min(3, devicePixelRatio);
    const [pixelWidth, pixelHeight] = [
      Math.round(width * scale),
      Math.round(layout.height * scale),
    ];
    if (this.#canvas.width !== pixelWidth || this.#canvas.height !== pixelHeight) {
      this.#canvas.parentElement.style.height = `${layout.height}px`;
      [this.#canvas.width, this.#canvas.height] = [pixelWidth, pixelHeight];
    }
    this.#context.setTransform(scale, 0, 0, scale, 0, 0);
    return this.layout;
  }

  draw(scene, now) {
    const elapsed = Math.min(100, now - this.#drawnAt);
    this.#drawnAt = now;
    const [context, layout] = [this.#context, this.layout];
    const rowIndexes = new Map(scene.rows.map((row, index) => [row.name, index]));
    const isReducedMotion = reducedMotion.matches;
    context.clearRect(0, 0, layout.width, layout.height);
    this.#layers.links.draw(context, layout, scene, rowIndexes, elapsed);
    this.#layers.logs.draw(context, layout, scene, elapsed, isReducedMotion);
    this.#layers.circles.draw(context, layout, scene.rows, elapsed);
    drawMarkers(context, layout, scene.markers, rowIndexes, isReducedMotion);
  }
}
