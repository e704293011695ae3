/* The cluster view. Receives frames from the server and redraws while the tab is visible. */

import { byId, el, setText } from "../dom.js";
import { normalizeFrame } from "../model/frames.js";
import { History } from "../model/history.js";
import { duration } from "../model/format.js";
import { LiveScene } from "../model/scene.js";
import { findLeader, summary } from "../model/health.js";
import { criticalNodes } from "../model/regions.js";
import { Selection } from "../regions/selection.js";
import { Renderer } from "../canvas/renderer.js";
import { SlowMotion } from "../replay/slowmotion.js";
import { postAction, getJson, subscribe } from "../api.js";
import { Details } from "./details.js";
import { Events } from "./events.js";
import { Graphs } from "./graphs.js";
import { showLegend } from "./legend.js";
import { Rows } from "./rows.js";
import { showMetrics, showStatus, showReplayStep } from "./summary.js";

const METRICS_MS = 500; // numbers flicker if they update more often
const SILENCE_MS = 1500; // without a frame for this long, the serving node is unreachable
const SLOW_FACTOR = 3; // ... unless it is slow: then it may be silent this much longer than before
const SLOW_MS_MAX = 5000; // a longer silence was an outage
const SLOW_MEMORY_MS = 30_000;
const WAITING_MS = 2000;
const REPLAY_FRAGMENT = "#replay"; // URL fragment that replays the current election
const FRESH_MS = 10_000;
const POLLED_MS = 600; // by then, the nodes and the supervisor have reported on an election
const GAP_MS = 3000; // after a gap this long between frames, reload the history
const OWN_FAULT_MS = 1000; // a node that has paused itself may never respond

const wait = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export class ClusterView {
  #live = new LiveScene();
  #renderer = new Renderer(byId("canvas"));
  #rows = new Rows(
    (name) => this.#open(name),
    (name, action) => this.#runAction(name, action),
  );
  #history = new History();
  #graphs = new Graphs(this.#history);
  #events = new Events((event) => this.#startReplay(event));
  #details = new Details(() => this.back());
  #buttons = document.querySelectorAll("button.slow"); // one for phones, one for larger screens
  #replay = null; // the replay in progress, if any
  #stream = null;
  #lastFrameAt = performance.now();
  #silences = []; // {at, allowed} for each recent long one
  #firstAt = 0; // time of the first frame, which may arrive before the members are known
  #historyRequests = 0; // the history is requested on connecting, and again once rates are known
  #hasHistory = false;
  #leaderSeenAt = 0; // server time
  #metricsAt = 0;
  #map = null; // the region map, or null if there is no sharded space
  #selection = null; // the region that is shown instead of the system region, if any
  #critical = new Set(); // the nodes that some quorum depends on
  #onMap;

  /** `onMap(map, nodes)` is called with the region map, or null, when it may have changed. */
  constructor(onMap) {
    this.#onMap = onMap;
  }

  start() {
    this.#group.events.show();
    for (const button of this.#buttons) button.onclick = () => this.toggleReplay();
    document.addEventListener("visibilitychange", () => this.#connect());
    this.#connect();
    const draw = (now) => {
      requestAnimationFrame(draw);
      if (!byId("cluster").hidden) this.#draw(now);
    };
    requestAnimationFrame(draw);
    setInterval(() => this.#checkSilence(), METRICS_MS);
  }

  get term() {
    return Math.max(0, ...(this.#live.buffer.latest?.nodes ?? []).map((node) => node.term ?? 0));
  }

  /** The replay in progress, or null. */
  get replay() {
    return this.#replay;
  }

  /** Whether a region is selected, and neither a replay nor the details pane is open. */
  get canLeaveRegion() {
    return this.#selection !== null && !this.#replay && !this.#details.isOpen;
  }

  /** The scene and the events of the Raft group that is shown. */
  get #group() {
    return this.#selection ?? { live: this.#live, events: this.#events };
  }

  /** Show the Raft group of a region, or of the system region if `id` is 0. */
  select(id) {
    if (id === (this.#selection?.id ?? 0)) return;
    this.#selection?.close();
    this.#selection = id ? new Selection(id, (event) => this.#startReplay(event)) : null;
    this.#selection?.update(this.#map);
    if (!document.hidden) this.#selection?.connect();
    this.#renderer = new Renderer(byId("canvas"));
    byId("selection").hidden = !id;
    this.back();
    scrollTo(0, 0);
  }

  /** Leave slow motion, or replay the last election. */
  toggleReplay() {
    if (this.#replay) this.back();
    else this.#startReplay(this.#group.events.latestReplay);
  }

  /** Close the replay or the details pane and return to the live view. */
  back() {
    this.#replay = null;
    this.#metricsAt = 0;
    this.#group.events.show();
    this.#showMode();
  }

  /** Move the focus to the node above or below. */
  step(by) {
    this.#rows.step(by);
  }

  /** Stream frames only while the tab is visible. The history fills the gap afterwards. */
  #connect() {
    this.#stream?.close();
    this.#stream = null;
    this.#selection?.close();
    if (document.hidden) return;
    this.#selection?.connect();
    this.#lastFrameAt = performance.now();
    this.#stream = subscribe("live", {}, (frame) => this.#onFrame(frame));
  }

  #resetHistory(now) {
    this.#firstAt = now;
    this.#historyRequests = 0;
    this.#hasHistory = false;
  }

  /** Seed the graphs from the nodes' history. Rates become available after two seconds. */
  async #updateHistory(frame) {
    if (this.#hasHistory) return this.#history.add(frame);
    const hasRates = frame.nodes.some((node) => node.writes_per_s !== null);
    const isLast = hasRates || frame.now > this.#firstAt + GAP_MS;
    const times = isLast ? 2 : 1;
    if (this.#historyRequests >= times) return;
    this.#historyRequests = times;
    const { rows } = await getJson("history").catch(() => ({ rows: [] }));
    this.#history.load(rows);
    this.#hasHistory = isLast;
  }

  #onFrame(rawFrame) {
    const frame = normalizeFrame(rawFrame);
    const at = performance.now();
    const silence = at - this.#lastFrameAt;
    this.#silences = this.#silences.filter((each) => each.at > at - SLOW_MEMORY_MS);
    if (silence <= SLOW_MS_MAX && SLOW_FACTOR * silence > SILENCE_MS)
      this.#silences.push({ at, allowed: SLOW_FACTOR * silence });
    this.#lastFrameAt = at;
    this.#events.add(frame.events);
    if (frame.waiting) return; // nodes that have yet to respond would be shown as down
    if (frame.now > (this.#live.buffer.latest?.now ?? 0) + GAP_MS) this.#resetHistory(frame.now);
    byId("picture").classList.remove("stale");
    this.#live.add(frame, this.#lastFrameAt);
    this.#updateRegions(frame);
    this.#replayAfterRedirect(frame.now);
    if (findLeader(frame)) this.#leaderSeenAt = frame.now;
    const isIncomplete = frame.nodes.some((node) => node.member === "unknown");
    if (isIncomplete && frame.now < this.#firstAt + WAITING_MS) return;
    this.#updateHistory(frame);
    if (this.#replay || frame.nodes.every((node) => node.last_seen_ms === null)) return;
    const status =
      this.#selection?.status ?? summary(frame, frame.now - this.#leaderSeenAt, this.#map);
    showStatus(status);
    if (frame.now < this.#metricsAt + METRICS_MS) return;
    this.#metricsAt = frame.now;
    setText(byId("source"), `served by ${frame.node}`);
    if (this.#selection) setText(byId("figures"), status.warning);
    else showMetrics(frame, this.#map, status.warning, (name) => this.#open(name));
    this.#details.update(this.#group.live.buffer.latest ?? frame);
  }

  /** Update the region map from a frame, which includes the map only if it has changed. */
  #updateRegions(frame) {
    const before = this.#map;
    this.#map = frame.sharded ? (frame.regions ?? before) : null;
    this.#critical = criticalNodes(frame, this.#map);
    if (this.#map === before && frame.now < this.#metricsAt + METRICS_MS) return;
    if (frame.sharded && !this.#map) return; // the first map is on its way
    this.#selection?.update(this.#map ?? { items: [] });
    this.#onMap(this.#map, frame.nodes);
  }

  #draw(now) {
    const { live } = this.#group;
    const frame = live.buffer.latest;
    byId("picture").classList.toggle("empty", !frame);
    if (!frame || (!this.#replay && byId("picture").classList.contains("stale"))) return;
    const scene = this.#replay ? this.#replay.draw(now) : live.at(now);
    const hasRightColumn = frame.cluster.controls || this.#replay !== null;
    const layout = this.#renderer.arrange(scene.rows.length, hasRightColumn);
    this.#renderer.draw(scene, now);
    this.#rows.show(scene, frame, layout, this.#critical);
    showLegend(scene, layout);
    if (this.#replay) showReplayStep(this.#replay);
    else if (!this.#selection)
      this.#graphs.draw(
        this.#live.buffer.serverTime(now),
        frame.nodes.map((node) => node.name),
      );
  }

  /** Freeze the view while the serving node is unreachable, and link to the other nodes. */
  #checkSilence() {
    const silence = performance.now() - this.#lastFrameAt;
    const allowed = Math.max(SILENCE_MS, ...this.#silences.map((each) => each.allowed));
    if (document.hidden || this.#replay || silence < allowed) return;
    const frame = this.#live.buffer.latest;
    if (!frame) {
      if (silence > WAITING_MS)
        showStatus({ sign: "starting", headline: "Waiting for the node.", rest: "" });
      return;
    }
    byId("picture").classList.add("stale");
    const rest = "The view is frozen until it responds.";
    showStatus({ sign: "degraded", headline: `${frame.node} is unreachable.`, rest });
    const others = frame.nodes.filter((node) => node.web && node.name !== frame.node);
    byId("figures").replaceChildren(
      `last seen ${duration(silence)} ago`,
      ...others.map((node) =>
        el("a", { className: "link", href: `http://${node.web}/` }, `switch to ${node.name}`),
      ),
    );
  }

  #open(name) {
    if (this.#replay) this.back();
    if (byId("cluster").hidden) location.hash = "#cluster";
    this.#details.open(name, this.#group.live.buffer.latest);
  }

  async #runAction(name, action) {
    const frame = this.#live.buffer.latest;
    const isServingNode = name === frame.node && ["kill", "pause"].includes(action);
    const next = frame.nodes.find((node) => node.state === "up" && node.web && node.name !== name);
    try {
      const done = postAction(name, action);
      await (isServingNode ? Promise.race([done, wait(OWN_FAULT_MS)]) : done);
    } catch (error) {
      if (!isServingNode) return this.#showError(error.message); // our node may die before it responds
    }
    if (isServingNode && next) location.href = `http://${next.web}/${REPLAY_FRAGMENT}`; // continue on another node
  }

  #showError(message) {
    setText(byId("figures"), message);
    this.#metricsAt = this.#live.buffer.latest.now + 3000; // long enough to read it
  }

  /** Replay the election after a redirect from the page of a node that the user killed. */
  #replayAfterRedirect(now) {
    const election = this.#events.latestReplay;
    if (location.hash !== REPLAY_FRAGMENT || !election || now - election.at > FRESH_MS) return;
    if (now < Math.max(election.at, this.#firstAt) + POLLED_MS) return;
    location.hash = "#cluster";
    this.#startReplay(election);
  }

  /** Replay an election. If there is none, or it is no longer buffered, replay the last write. */
  async #startReplay(event) {
    const selection = this.#selection;
    const query = { ...(event && { event: event.id }), ...(selection && { region: selection.id }) };
    const { steps } = await getJson("replay", query).catch(() => ({ steps: [] }));
    if (selection !== this.#selection || !this.#group.live.buffer.latest) return;
    if (!steps.length && event) return this.#startReplay(null);
    if (!steps.length) return this.#showError("No recent messages to replay.");
    this.#replay = new SlowMotion(steps);
    this.#replay.show();
    this.#showMode();
  }

  #showMode() {
    const isReplaying = this.#replay !== null;
    byId("sequence").hidden = !isReplaying;
    byId("time").hidden = isReplaying || this.#selection !== null;
    byId("region-facts").hidden = isReplaying || this.#selection === null;
    for (const button of this.#buttons)
      setText(button, isReplaying ? "Back to live" : "Slow motion");
  }
}
