/* Slow motion: replays an election or a write step by step, on the canvas and in a sequence
   diagram, using the Raft paper's terms. */

import { byId, el, setText } from "../dom.js";
import { count, milliseconds, offset, timeOfDay } from "../model/format.js";
import { drawDiagram, diagramLayout } from "../canvas/diagram.js";
import { initialStates, sceneAt } from "./scene.js";
import { buildSteps } from "./steps.js";

const STEP_MS = 1200;
const PAUSE_OFFSET = 0.28; // pause at this offset into a step, with its messages in flight
const FAILURE_TEXT = {
  killed: "was killed",
  stopped: "was stopped",
  paused: "was paused",
  partitioned: "was partitioned",
  unreachable: "became unreachable",
};

export class SlowMotion {
  steps;
  #start;
  #failure;
  #size;
  #position = 0;
  #until = 0; // playback stops at this position
  #drawnAt = 0;
  #lifelines = new Map();
  #elements;

  /** `failure` is the old leader's state, such as killed or partitioned, or null if unknown. */
  constructor(trace, event, nodes, failure) {
    const voters = nodes.filter((node) => node.member === "voter").length;
    this.steps = buildSteps(trace.messages, event, voters);
    const failed = this.steps.find((step) => step.kind === "fails")?.node;
    const now = nodes.find((node) => node.name === failed)?.state ?? "up";
    this.#failure = failure ?? (now in FAILURE_TEXT ? now : "unreachable");
    this.#size = cellSize(this.steps);
    if (!this.steps.length) return;
    this.#start = initialStates(this.steps, trace.states, nodes);
    for (const node of nodes) this.#lifelines.set(node.name, this.#buildLifeline(node.name));
    this.#until = this.steps.length - 1 + 0.8;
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
        el("span", { className: "quiet" }, "time runs left to right; idle periods are compressed"),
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
    return this.#scene(this.#position);
  }

  /** The status line for the current step. */
  get summary() {
    const step = this.steps[this.#number];
    const [headline, sign] = ["Slow motion.", "replay"];
    return { sign, headline, rest: `${this.#caption(step)}.`, warning: "" };
  }

  /** The text below the status line: the step number and how long writes were unavailable. */
  get line() {
    const step = this.steps[this.#number];
    const fails = this.steps.find((item) => item.kind === "fails");
    const end = this.steps.findLast((item) => item.kind === "committed" || item.kind === "leader");
    const downtime =
      fails && end ? ` Writes were unavailable for ${milliseconds(end.at - fails.at)}.` : "";
    return `Step ${this.#number + 1} of ${this.steps.length}, ${timeOfDay(step.at, 3)}.${downtime}`;
  }

  get #number() {
    return Math.max(0, Math.min(this.steps.length - 1, Math.floor(this.#position + 0.2)));
  }

  #caption(step) {
    const fails = this.steps.findIndex((item) => item.kind === "fails");
    const position = this.steps.indexOf(step);
    const failed = fails < 0 ? "" : `${this.steps[fails].node} ${FAILURE_TEXT[this.#failure]}`;
    if (position === fails) return failed;
    return (position > fails && failed ? `${failed}; ` : "") + CAPTIONS[step.kind](step);
  }

  #scene(position) {
    return sceneAt(this.steps, this.#start, position, this.#failure, this.#size);
  }

  #buildLifeline(name) {
    const segments = [];
    for (let position = -0.5; position < this.steps.length; position += 0.05) {
      const { role, term, state } = this.#scene(position).rows.find((row) => row.name === name);
      const last = segments.at(-1);
      const shown = role === "pre-candidate" ? "follower" : role;
      if (last && last.role === shown && last.term === term && last.state === state)
        last.to = position + 0.05;
      else segments.push({ role: shown, term, state, from: position, to: position + 0.05 });
    }
    return segments;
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
    drawDiagram(context, layout, this.steps, [...this.#lifelines.keys()], this.#position, (name) =>
      this.#lifelines.get(name),
    );
  }

  #showSteps() {
    const number = this.#number;
    if (this.#elements.shown === number) return;
    this.#elements.shown = number;
    const origin = (this.steps.find((item) => item.kind === "fails") ?? this.steps[0]).at;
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

/** The cell size at which one message's entries take at most nine cells. */
function cellSize(steps) {
  const counts = steps.flatMap((step) => step.messages.map((item) => item.fields.entries ?? 1));
  return 10 ** Math.floor(Math.log10(Math.max(1, ...counts)));
}

const CAPTIONS = {
  heartbeat: (step) => `${step.node} is the leader in term ${step.term}`,
  fails: (step) => `${step.node} fails`,
  timeout: (step) => `${step.node}’s election timeout expires`,
  prevote: (step) => `${step.node} requests pre-votes`,
  prevote_granted: (step) => `${step.node} receives pre-votes`,
  request: (step) => `${step.node} requests votes`,
  vote: (step) => `${step.node} receives votes`,
  leader: (step) => `${step.node} becomes the leader in term ${step.term}`,
  entries: (step) => `${step.node} replicates entries`,
  reply: () => "followers acknowledge the entries",
  committed: () => "the entries are committed",
};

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
