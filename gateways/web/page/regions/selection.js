/* The selected region, whose Raft group replaces the system region's in the cluster view. */

import { byId, el } from "../dom.js";
import { subscribe } from "../api.js";
import { Events } from "../cluster/events.js";
import { bytes, count, joinNames } from "../model/format.js";
import { normalizeFrame } from "../model/frames.js";
import { findLeader, summary } from "../model/health.js";
import { activity, isServing, notes, peersOnly } from "../model/regions.js";
import { LiveScene } from "../model/scene.js";
import { describeRange, rebuild } from "./view.js";

const WAITING_MS = 1000; // for the first response of each node

export class Selection {
  id;
  live = new LiveScene();
  events;
  #stream = null;
  #map = null;
  #firstAt = null;
  #leaderSeenAt = 0;

  /** `onReplay(event)` starts slow motion for an event. */
  constructor(id, onReplay) {
    this.id = id;
    this.events = new Events(onReplay);
  }

  connect() {
    this.close();
    this.#firstAt = null;
    this.#stream = subscribe("live", { region: this.id }, (frame) => this.#onFrame(frame));
  }

  close() {
    this.#stream?.close();
    this.#stream = null;
  }

  /** The status line for the region; see model/health.js. */
  get status() {
    const [region, frame] = [this.#region, this.live.buffer.latest];
    const status = (headline, rest) => ({ sign: "starting", headline, rest, warning: "" });
    if (this.#map && !region) return status("No such region.", "It may have been replaced.");
    if (region?.state === "sealed") {
      const successors = region.children.length ? `Its keys are in ${names(region.children)}.` : "";
      return status("Sealed.", successors);
    }
    if (region && !isServing(region)) return status("Not started.", `It is ${activity(region)}.`);
    if (!frame?.nodes.length) return status("Connecting.", "");
    return summary(frame, frame.now - this.#leaderSeenAt);
  }

  /** Show the region's name and figures from the latest map. */
  update(map) {
    this.#map = map;
    const region = this.#region;
    rebuild(byId("selected"), [this.id, region?.space], () => [
      `Region ${this.id}`,
      region?.space ? el("span", {}, ` of ${region.space}`) : "",
    ]);
    const facts = byId("region-facts");
    const fields = region ? regionFields(region) : [];
    if (facts.dataset.region !== `${this.id} ${fields.length}`) {
      facts.dataset.region = `${this.id} ${fields.length}`;
      facts.replaceChildren(...fields.flatMap(() => [el("dt"), el("dd")]));
    }
    fields.forEach(([name, value, build = () => [value]], index) => {
      rebuild(facts.children[2 * index], name, () => [name]);
      rebuild(facts.children[2 * index + 1], [name, value], build);
    });
  }

  get #region() {
    return this.#map?.items.find((region) => region.id === this.id) ?? null;
  }

  #onFrame(rawFrame) {
    const frame = peersOnly(normalizeFrame(rawFrame), this.#region);
    this.events.add(frame.events);
    if (frame.waiting) return;
    if (this.#firstAt === null) this.#firstAt = this.#leaderSeenAt = frame.now;
    if (findLeader(frame)) this.#leaderSeenAt = frame.now;
    const isIncomplete = frame.nodes.some((node) => !node.log);
    if (!isIncomplete || frame.now >= this.#firstAt + WAITING_MS)
      this.live.add(frame, performance.now());
  }
}

const names = (ids) => `region${ids.length === 1 ? "" : "s"} ${joinNames(ids)}`;

/** Each field is [name, value], and optionally a function that renders the value. */
function regionFields(region) {
  const link = (id) => el("a", { className: "link", href: `#region/${id}` }, `Region ${id}`);
  const status = region.state === "sealed" ? "sealed; it serves only its history" : "";
  return [
    region.space && ["Range", region.id, () => describeRange(region)],
    ["Status", status || notes(region).join("; ") || "active"],
    ["Keys", region.keys === null ? "unknown" : count(region.keys)],
    ["Size", region.size === null ? "unknown" : bytes(region.size)],
    ["Load", `${count(region.load)} ops/s`],
    region.parents.length && ["Parents", region.parents, () => region.parents.map(link)],
    region.children.length && ["Children", region.children, () => region.children.map(link)],
  ].filter(Boolean);
}
