/* The jobs view: queues and schedules on the left, the selected one on the right. */

import { getJson } from "../api.js";
import { byId, el, updateChildren } from "../dom.js";
import { SpaceSelector } from "../keys/spaces.js";
import { Trends, defaultSelection, headline, queueKey, scheduleKey } from "../model/jobs.js";
import { queueDetail, scheduleDetail } from "./detail.js";
import { queueList, scheduleList } from "./lists.js";
import { note } from "./parts.js";

const REFRESH_MS = 2000;
const TYPING_MS = 300;
const ONE_COLUMN = matchMedia("(max-width: 1099px)");

const INCOMPLETE = "The search of this large space is not finished. A prefix shortens it.";
const DENIED = "If you may read only some keys, type their prefix, such as mails// or scheduler//.";

export class JobsView {
  #spaces = new SpaceSelector(() => this.#onFilter());
  #prefix = el("input", { ariaLabel: "Filter jobs", placeholder: "Prefix", spellcheck: false });
  #status = el("h1", { ariaLive: "polite" }, el("strong", {}, "Loading."));
  #lists = el("div");
  #detail = el("section", { className: "chosen", ariaLabel: "Selected queue or schedule" });
  #trends = new Trends();
  #selected = null;
  #cursor = ""; // where the page of dead letters starts
  #timer = 0;
  #generation = 0; // responses to the requests of earlier generations are ignored

  constructor() {
    this.#prefix.oninput = () => this.#onFilter();
    this.#lists.onclick = (event) => this.#select(event.target.closest("[data-select]"));
    this.#detail.onclick = (event) => this.#turnPage(event.target.closest("[data-cursor]"));
    document.addEventListener("visibilitychange", () => this.#refreshIn(0));
  }

  async open() {
    const input = el("label", { className: "prefix" }, this.#prefix);
    const filter = el("div", { className: "filter" }, this.#spaces.element, input);
    byId("jobs").replaceChildren(
      el("div", { className: "summary" }, this.#status),
      el("section", { ariaLabel: "Queues and schedules" }, filter, this.#lists),
      this.#detail,
    );
    await this.#spaces.load();
    this.#refreshIn(0);
  }

  #onFilter() {
    this.#trends = new Trends();
    this.#refreshIn(TYPING_MS);
  }

  #select(row) {
    if (!row) return;
    this.#selected = row.dataset.select;
    this.#cursor = "";
    this.#refreshIn(0);
    if (ONE_COLUMN.matches) this.#detail.scrollIntoView({ block: "start" });
  }

  #turnPage(button) {
    if (!button) return;
    this.#cursor = button.dataset.cursor;
    this.#refreshIn(0);
  }

  #refreshIn(ms) {
    clearTimeout(this.#timer);
    this.#generation += 1;
    this.#timer = setTimeout(() => this.#refresh(this.#generation), ms);
  }

  async #refresh(generation) {
    if (document.hidden || byId("jobs").hidden) return;
    const isOutdated = () => generation !== this.#generation;
    const space = this.#spaces.selected.name;
    try {
      const overview = await getJson("jobs", { space, prefix: this.#prefix.value });
      if (isOutdated()) return;
      this.#keepSelectionValid(overview);
      const queue = overview.queues.find((each) => queueKey(each) === this.#selected);
      const jobs = queue && (await getJson("queue", { space, id: queue.id, cursor: this.#cursor }));
      if (isOutdated()) return;
      this.#trends.add(overview);
      this.#show(overview, queue, jobs);
    } catch (error) {
      if (isOutdated()) return;
      this.#showError(error);
      if (error.isDenied) return; // each retry would add to the audit log
    }
    this.#refreshIn(REFRESH_MS);
  }

  #keepSelectionValid(overview) {
    const keys = [...overview.queues.map(queueKey), ...overview.schedules.map(scheduleKey)];
    if (keys.includes(this.#selected)) return;
    this.#selected = defaultSelection(overview);
    this.#cursor = "";
  }

  #show(overview, queue, jobs) {
    const { verdict, text } = headline(overview);
    updateChildren(this.#status, [el("strong", {}, verdict), new Text(` ${text}`)]);
    updateChildren(this.#lists, [
      ...queueList(overview, this.#trends, this.#selected),
      ...scheduleList(overview, this.#selected),
      ...(overview.complete ? [] : [note(INCOMPLETE)]),
    ]);
    const schedule = overview.schedules.find((each) => scheduleKey(each) === this.#selected);
    let detail = [];
    if (queue) detail = queueDetail(queue, jobs, this.#trends.of(queue), !this.#cursor);
    if (schedule) detail = scheduleDetail(schedule, overview.now);
    updateChildren(this.#detail, detail);
  }

  #showError({ isDenied, message }) {
    const verdict = isDenied ? "Permission denied." : "Cannot read the jobs.";
    updateChildren(this.#status, [el("strong", {}, verdict)]);
    updateChildren(this.#lists, [note(message), note(isDenied ? DENIED : "Trying again.")]);
    updateChildren(this.#detail, []);
  }
}
