/* The region map. Each sharded space has an overview, with one column per region, and a table,
   with one row per region. Both have one mark per replica. Only changed rows are rebuilt. */

import { byId, el, setText } from "../dom.js";
import { decode, preview } from "../keys/values.js";
import { bytes, count, pluralize, timeOfDay } from "../model/format.js";
import {
  activity,
  bySpace,
  isDown,
  isServing,
  knownSum,
  nodeTotals,
  notes,
  peerOn,
  zoneOutage,
} from "../model/regions.js";

const FILTERS = [
  ["All", () => true],
  ["Changing", (region) => activity(region) !== ""],
  ["Problems", (region) => region.problem !== null || region.indivisible],
];
const MARKS = ["leader", "follower", "joining", "leaving", "down", "damaged"];
const RESTRICTED = "Authentication is enabled, so spaces and key ranges are hidden.";

export class RegionsView {
  #spaces = new Map(); // name -> SpaceMap
  #filter = FILTERS[0];
  #latest = null;
  #buttons = FILTERS.map((filter) => el("button", { onclick: () => this.#setFilter(filter) }));
  #maps = el("div");
  #outage = el("p", { className: "outage", role: "status" });
  #note = el("p", { className: "quiet" });
  #changes = el("div");

  constructor() {
    byId("regions").append(
      el(
        "div",
        {},
        el(
          "div",
          { className: "head" },
          el("div", { className: "choice" }, ...this.#buttons),
          ...legend(),
        ),
        this.#outage,
        this.#note,
        this.#maps,
      ),
      el("aside", { className: "side" }, el("h2", {}, "Changes"), this.#changes),
    );
  }

  /** Show a map, which is null if there is no sharded space. `nodes` are those of a frame. */
  update(map, nodes) {
    this.#latest = { map, nodes };
    this.draw();
  }

  draw() {
    if (byId("regions").hidden || !this.#latest) return;
    const { map, nodes } = this.#latest;
    const spaces = map ? bySpace(map) : [];
    const all = spaces.flatMap(({ regions }) => regions).filter(isServing);
    FILTERS.forEach((filter, index) => {
      setText(this.#buttons[index], `${filter[0]} ${count(all.filter(filter[1]).length)}`);
      this.#buttons[index].ariaPressed = String(filter === this.#filter);
    });
    setText(this.#outage, zoneOutage(nodes));
    setText(this.#note, map ? (map.restricted ? RESTRICTED : "") : "There is no sharded space.");
    this.#spaces = new Map(
      spaces.map(({ space }) => [space, this.#spaces.get(space) ?? new SpaceMap(space)]),
    );
    for (const { space, regions } of spaces)
      this.#spaces.get(space).draw(regions, nodes, this.#filter[1]);
    setChildren(
      this.#maps,
      [...this.#spaces.values()].map(({ element }) => element),
    );
    const changes = map?.changes ?? [];
    rebuild(this.#changes, changes, () => [
      changes.length
        ? el("ol", { className: "events" }, ...changes.map(changeItem))
        : el("p", { className: "quiet" }, "No changes since this page was opened."),
    ]);
  }

  #setFilter(filter) {
    this.#filter = filter;
    this.draw();
  }
}

class SpaceMap {
  element;
  #space;
  #rows = new Map(); // region ID -> RegionRow
  #totals = el("span", { className: "quiet" });
  #lanes = el("div", { className: "lanes" });
  #columns = el("div", { className: "ranges" });
  #head = el("tr");
  #body = el("tbody");

  constructor(space) {
    this.#space = space;
    this.element = el(
      "section",
      { className: "space-map", ariaLabel: space || "Regions" },
      el("div", { className: "title" }, el("h2", {}, space || "Regions"), this.#totals),
      el("div", { className: "overview", ariaHidden: "true" }, this.#lanes, this.#columns),
      el("div", { className: "scroll" }, el("table", {}, el("thead", {}, this.#head), this.#body)),
    );
  }

  draw(regions, nodes, isShown) {
    const names = nodes.map((node) => node.name);
    const serving = regions.filter(isServing);
    const [keys, size, load] = ["keys", "size", "load"].map((field) => knownSum(serving, field));
    const figures = [
      pluralize(serving.length, "region"),
      ...(keys === null ? [] : [pluralize(keys, "key"), bytes(size)]),
      `${count(load)} ops/s`,
    ];
    setText(this.#totals, figures.join(", "));
    const stores = nodes.map(({ name, zone, state }) => ({
      name,
      zone,
      state,
      ...nodeTotals(regions, name),
    }));
    const hasZones = nodes.some((node) => node.zone);
    this.#lanes.classList.toggle("zoned", hasZones);
    rebuild(this.#lanes, stores, () => stores.map(lane));
    const hasRanges = this.#space !== "";
    rebuild(this.#head, names, () => headings(names, hasRanges));
    const isFirst = !this.#rows.size;
    this.#rows = new Map(
      regions.map(({ id }) => [id, this.#rows.get(id) ?? new RegionRow(id, !isFirst)]),
    );
    const most = (field) => Math.max(1, ...serving.map((region) => region[field]));
    const scale = { size: most("size"), load: most("load") };
    for (const region of regions) this.#rows.get(region.id).draw(region, names, scale);
    const elements = (list, part) => list.map(({ id }) => this.#rows.get(id)[part]);
    setChildren(this.#columns, elements(regions, "column"));
    setChildren(this.#body, elements(regions.filter(isShown), "row"));
  }
}

/** One region's row in the table, and its column in the overview. */
class RegionRow {
  row;
  column;
  #link;
  #size = gauge();
  #load = gauge();

  constructor(id, isNew) {
    const href = `#region/${id}`;
    this.#link = el("a", { href, ariaLabel: `Region ${id}` }, String(id));
    this.row = el("tr", { onclick: () => (location.hash = href) });
    this.row.dataset.region = id;
    this.row.classList.toggle("new", isNew);
    this.row.onanimationend = () => this.row.classList.remove("new");
    this.column = el("a", { href, tabIndex: -1 });
  }

  draw(region, names, scale) {
    const kinds = names.map((name) => peerKind(region, name));
    const text = notes(region).join("; ");
    rebuild(this.row, [kinds, text, names], () => [
      el("th", { scope: "row" }, this.#link),
      el("td", { className: "range" }, ...describeRange(region)),
      ...kinds.map((kind, index) =>
        el("td", { className: "peer", title: kind ? `${names[index]}: ${kind}` : "" }, mark(kind)),
      ),
      this.#size,
      this.#load,
      el("td", { className: "notes" }, text),
    ]);
    rebuild(this.column, [kinds, text], () => {
      this.column.title = `Region ${region.id}${text ? `: ${text}` : ""}`;
      return kinds.map((kind) => el("i", { className: kind }));
    });
    for (const element of [this.row, this.column]) {
      if (element.dataset.term !== String(region.term % 4)) element.dataset.term = region.term % 4;
      element.classList.toggle("problem", region.problem !== null);
      element.classList.toggle("pending", !isServing(region));
      element.classList.toggle("changing", activity(region) !== "");
    }
    const hasData = isServing(region) && region.size !== null;
    setGauge(this.#size, hasData ? bytes(region.size) : "", region.size / scale.size);
    setGauge(this.#load, hasData ? count(region.load) : "", region.load / scale.load);
  }
}

/** A region's bounds as elements, or nothing if they are hidden. */
export function describeRange({ space, start, end }) {
  if (!space) return [];
  const key = (bound) => el("code", { title: preview(decode(bound)) }, preview(decode(bound)));
  if (!start && !end) return ["all keys"];
  return [start ? key(start) : "start", " – ", end ? key(end) : "end"];
}

function peerKind(region, name) {
  const peer = peerOn(region, name);
  if (!peer) return "";
  if (peer.state === "starting") return "joining";
  if (peer.state !== "voter") return peer.state;
  return region.leader === name ? "leader" : "follower";
}

const mark = (kind) =>
  kind ? el("i", { className: `mark ${kind}`, role: "img", ariaLabel: kind }) : "";

/** Two rows: a replica's symbols in the table and in the overview, and the colours of a region. */
function legend() {
  const row = (...items) => el("div", { className: "marks", ariaHidden: "true" }, ...items);
  const swatch = (kind) => el("i", { className: `swatch ${kind}` });
  const terms = [1, 2, 3, 4].map((term) => {
    const colour = swatch("leader");
    colour.dataset.term = term % 4;
    return el("span", {}, colour, `${term}, ${term + 4}, …`);
  });
  const states = ["changing", "problem"].map((kind) => el("span", {}, swatch(kind), kind));
  return [
    row(...MARKS.map((kind) => el("span", {}, mark(kind), swatch(kind), kind))),
    row(el("span", {}, "Colour is the region's Raft term:"), ...terms, ...states),
  ];
}

const gauge = () => el("td", { className: "gauge" }, el("span"), el("i"));

function setGauge(cell, text, share) {
  setText(cell.firstChild, text);
  const width = `${Math.round(100 * Math.min(1, share))}%`;
  if (cell.lastChild.style.width !== width) cell.lastChild.style.width = width;
}

function headings(names, hasRanges) {
  const heading = (className, ...text) => el("th", { scope: "col", className }, ...text);
  return [
    heading("id", "ID"),
    heading("range", hasRanges ? "Keys" : ""),
    ...names.map((name) => heading("peer", el("span", {}, name))),
    heading("gauge", "Size"),
    heading("gauge", "Ops/s"),
    heading("notes", el("span", { className: "sr-only" }, "Status")),
  ];
}

function lane({ name, zone, state, peers, leaders, size }) {
  const hasFailed = isDown({ state });
  const stored = size === null ? "" : `, ${bytes(size)}`;
  const held = peers ? `leads ${leaders} of ${peers}${stored}` : "no replicas";
  const totals = hasFailed ? state : held;
  const label = zone ? el("small", { className: "zone", title: `Zone ${zone}` }, zone) : "";
  return el("div", { className: hasFailed ? "danger" : "" }, name, label, el("span", {}, totals));
}

function changeItem({ at, region, text }) {
  const link = el("a", { className: "link", href: `#region/${region}` }, `Region ${region}`);
  return el("li", {}, el("time", {}, timeOfDay(at)), el("div", {}, link, ` ${text}`));
}

/** Replace an element's children with `build()`, unless `data` is the same as last time. */
export function rebuild(element, data, build) {
  const key = JSON.stringify(data);
  if (element.builtFrom === key) return;
  element.builtFrom = key;
  const focused = element.contains(document.activeElement) ? document.activeElement : null;
  element.replaceChildren(...build());
  focused?.focus({ preventScroll: true });
}

/** Set an element's children without moving those that stay, which would lose the focus. */
function setChildren(parent, children) {
  const kept = new Set(children);
  for (const child of [...parent.children]) if (!kept.has(child)) child.remove();
  let next = parent.firstChild;
  for (const child of children) {
    if (child === next) next = next.nextSibling;
    else parent.insertBefore(child, next);
  }
}
