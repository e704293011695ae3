/* Slow motion: replays an election or a write step by step, on the canvas and in a sequence
   diagram, using the Raft paper's terms. */

import { byId, el, setText } from "../dom.js";
import { count, offset, timeOfDay } from "../model/format.js";
import { drawDiagram, diagramLayout } from "../canvas/diagram.js";
import { lifelines, sceneAt, stepAt } from "./scene.js";
import { caption, describe, outcome } from "./texts.js";

const STEP_MS = 1200;
const PAUSE_OFFSET = 0.28; // pause at this offset into a step, with its messages in flight

export class SlowMotion {
  steps;
  #position = 0;
  #until; // playback stops at this position
  #drawnAt = 0;
  #lifelines;
  #elements;

  /** `steps` is not empty, and comes from gateways/web/model/replay. */
  constructor(steps) {
    this.steps = steps.map((step) => ({ ...step, ...describe(step) }));
    this.#lifelines = lifelines(steps);
    this.#until = steps.length - 1 + 0.8;
  }

  /** Replace the metrics and events panels with the diagram and the list of steps. */
  show() {
    const button = (label, onclick) => el("button", { onclick }, label);
    const canvas = el("canvas");
    const play = button("Play", () => this.play());
    const list = el("ol", { className: "steps" });
    this.#elements = { canvas, play, list, context: canvas.getContext("2d"), shown: -1 };
    byId("sequence").replaceChildren(
      el(
        "div",
        { className: "head" },
        el("h2", {}, "Messages"),
        el("span", { className: "quiet" }, "time runs left to right; long waits are compressed"),
        el(
          "div",
          { className: "player" },
          button("Previous", () => this.step(-1)),
          play,
          button("Next", () => this.step(1)),
        ),
      ),
      canvas,
    );
    byId("side").replaceChildren(list);
    byId("side").dataset.shows = "steps";
    canvas.onpointerdown = (event) => canvas.setPointerCapture(event.pointerId);
    canvas.onpointermove = (event) => {
      if (event.buttons) this.#drag(event.offsetX);
    };
    canvas.onclick = (event) => this.#drag(event.offsetX);
  }

  get isPlaying() {
    return this.#position < this.#until;
  }

  play() {
    const end = this.steps.length - 0.2;
    if (this.isPlaying) this.#until = this.#position;
    else {
      if (this.#position >= end - 0.05) this.#position = -0.4;
      this.#until = end;
    }
  }

  step(by) {
    const now = Math.round(this.#position - PAUSE_OFFSET);
    const next = Math.max(0, Math.min(this.steps.length - 1, now + by));
    this.#until = next + PAUSE_OFFSET;
    if (by < 0 || this.#until < this.#position) this.#position = this.#until;
  }

  goTo(number) {
    this.#position = this.#until = number + PAUSE_OFFSET;
  }

  /** Advance to `now`, draw the diagram and the steps, and return the scene for the canvas. */
  draw(now) {
    const elapsed = Math.min(100, now - this.#drawnAt);
    this.#drawnAt = now;
    this.#position = Math.min(this.#until, this.#position + elapsed / STEP_MS);
    setText(this.#elements.play, this.isPlaying ? "Pause" : "Play");
    this.#drawDiagram();
    this.#showSteps();
    return sceneAt(this.steps, this.#position);
  }

  /** The status line for the current step. */
  get summary() {
    const [headline, sign] = ["Slow motion.", "replay"];
    return { sign, headline, rest: `${caption(this.steps, this.#number)}.`, warning: "" };
  }

  /** The text below the status line: the step number, and how long the election took. */
  get line() {
    const time = timeOfDay(this.steps[this.#number].at, 3);
    return `Step ${this.#number + 1} of ${this.steps.length}, ${time}. ${outcome(this.steps)}`;
  }

  get #number() {
    return stepAt(this.steps, this.#position);
  }

  #drag(x) {
    const position = diagramLayout(this.#width, this.steps.length, this.#lifelines.size).position(
      x,
    );
    this.#position = this.#until = Math.max(-0.4, Math.min(this.steps.length - 0.2, position));
  }

  get #width() {
    return byId("sequence").clientWidth;
  }

  #drawDiagram() {
    const { canvas, context } = this.#elements;
    const layout = diagramLayout(this.#width, this.steps.length, this.#lifelines.size);
    const scale = Math.min(3, devicePixelRatio);
    const [pixelWidth, pixelHeight] = [
      Math.round(layout.width * scale),
      Math.round(layout.height * scale),
    ];
    if (canvas.width !== pixelWidth || canvas.height !== pixelHeight) {
      [canvas.width, canvas.height] = [pixelWidth, pixelHeight];
      canvas.style.cssText = `width: ${layout.width}px; height: ${layout.height}px`;
    }
    context.setTransform(scale, 0, 0, scale, 0, 0);
    drawDiagram(context, layout, this.steps, this.#lifelines, this.#position);
  }

  #showSteps() {
    const number = this.#number;
    if (this.#elements.shown === number) return;
    this.#elements.shown = number;
    const origin = (this.steps.find((item) => item.kind === "failure") ?? this.steps[0]).at;
    this.#elements.list.replaceChildren(
      ...this.steps.map((step, position) => {
        const time = step.at - origin;
        const head = el(
          "button",
          { className: "step-name", onclick: () => this.goTo(position) },
          el("span", {}, String(position + 1)),
          el("b", {}, step.name),
          el("time", {}, `${offset(time)} ms`),
        );
        const item = el(
          "li",
          { className: position === number ? "now" : position > number ? "later" : "" },
          head,
        );
        if (position === number)
          item.append(
            el("p", {}, step.explanation),
            el("small", {}, step.reference),
            renderFields(step),
          );
        return item;
      }),
    );
  }
}

/** Render the fields of the step's first message, named as in the Raft paper. */
function renderFields(step) {
  const fields = Object.entries(step.messages[0]?.fields ?? {});
  return el(
    "small",
    { className: "fields" },
    ...fields.map(([name, value]) =>
      el("span", {}, `${name} ${typeof value === "number" ? count(value) : value}`),
    ),
  );
}
