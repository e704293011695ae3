/* The event list, newest first. Elections have a link that replays them. */

import { byId, el } from "../dom.js";
import { timeOfDay } from "../model/format.js";

const EVENTS_MAX = 100;
const VISIBLE_MAX = 9;

let shown = null; // the system region and a selected region each have a list

export class Events {
  #events = [];
  #onReplay;

  /** `onReplay(event)` starts slow motion for an event. */
  constructor(onReplay) {
    this.#onReplay = onReplay;
  }

  add(events) {
    const seenIds = new Set(this.#events.map((event) => event.id));
    const added = events.filter((event) => !seenIds.has(event.id));
    if (!added.length) return;
    this.#events = [...this.#events, ...added].sort((a, b) => b.at - a.at).slice(0, EVENTS_MAX);
    if (byId("side").dataset.shows === "events" && shown === this) this.show();
  }

  /** The latest event that can be replayed, or null. */
  get latestReplay() {
    return this.#events.find((event) => event.replay) ?? null;
  }

  show() {
    const side = byId("side");
    side.dataset.shows = "events";
    shown = this;
    const items = this.#events.slice(0, VISIBLE_MAX).map((event) => this.#item(event));
    const empty = items.length ? null : el("p", { className: "quiet" }, "No events yet.");
    side.replaceChildren(
      el("h2", {}, "Events"),
      empty ?? el("ol", { className: "events" }, ...items),
    );
  }

  #item(event) {
    const [, headline, detail] = /^(.*?)(?:[:;] (.*))?$/s.exec(event.text);
    const link = event.replay
      ? el("button", { className: "link", onclick: () => this.#onReplay(event) }, "replay")
      : null;
    const text = el(event.kind === "leader" ? "strong" : "span", {}, headline);
    const date = new Date(event.at).toLocaleString();
    const title = event.is_dated ? date : `While the page was closed, before ${date}`;
    return el(
      "li",
      {},
      el("time", { title }, event.is_dated ? timeOfDay(event.at) : "earlier"),
      el("div", {}, text, link, detail ? el("p", {}, detail) : null),
    );
  }
}
