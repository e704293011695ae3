/* The key detail pane: metadata, revisions, and the value with a diff against the previous one. */

import { el } from "../dom.js";
import { bytes as size, count } from "../model/format.js";
import { getJson } from "../api.js";
import { availableFormats, decode, markChanges, preview } from "./values.js";

const LONG_NAME = 60; // longer key names get a smaller font
const LINES_MAX = 5000;
const FULL_LINES_MAX = 100_000; // after "Show all"; many more would freeze the page
const FORMAT_LABELS = { json: "JSON", text: "Text", bytes: "Bytes" };

export class KeyDetail {
  element = el("section", { className: "key", ariaLabel: "Value" });
  #key = null;
  #format = null; // the format the user chose; null means automatic
  #generation = 0; // responses to the requests of earlier generations are ignored
  #spaces;

  constructor(spaces) {
    this.#spaces = spaces;
  }

  clear() {
    this.#key = null;
    this.#generation += 1;
    this.element.replaceChildren();
  }

  get key() {
    return this.#key;
  }

  /** Show a key at `revision`, or at its latest revision. */
  async open(key, revision = null, full = false) {
    if (key !== this.#key) this.#format = null;
    this.#key = key;
    this.#generation += 1;
    const generation = this.#generation;
    const at = revision === null ? {} : { revision };
    const space = this.#spaces.selected.name;
    let item;
    try {
      item = await getJson("key", { space, key, ...at, ...(full ? { full: 1 } : {}) });
    } catch (error) {
      if (generation !== this.#generation) return;
      return this.element.replaceChildren(
        heading(key),
        el("p", { className: "none" }, error.message),
      );
    }
    const selected = revision ?? item.mod_revision;
    const before = item.revisions.filter(([number]) => number < selected).at(-1);
    const old =
      before && before[1] !== null
        ? await getJson("key", { space, key, revision: before[0] }).catch(() => null)
        : null;
    if (generation === this.#generation) this.#show(item, selected, old, full);
  }

  #show(item, selected, old, full) {
    const value = decode(item.value);
    const formats = availableFormats(value, item.size);
    const format = formats.includes(this.#format) ? this.#format : formats[0];
    const choices = ["text", "json", "bytes"]
      .filter((option) => formats.includes(option))
      .map((option) =>
        el(
          "button",
          {
            ariaPressed: String(option === format),
            onclick: () => this.#setFormat(option, item, selected, old, full),
          },
          FORMAT_LABELS[option],
        ),
      );
    const { lines, caption } = markChanges(item, old, format);
    const shown = lines.slice(0, full ? FULL_LINES_MAX : LINES_MAX);
    const omission = describeOmission(item, value, lines, shown);
    this.element.replaceChildren(
      heading(item.key),
      metadata(item),
      this.#revisions(item, selected),
      el(
        "div",
        { className: "head" },
        el("h2", {}, "Value"),
        el("span", { className: "quiet" }, caption),
        el("div", { className: "choice" }, ...choices),
      ),
      omission && el("p", { className: "none" }, omission),
      item.size ? "" : el("p", { className: "none" }, "(empty)"),
      shown.length ? renderLines(shown) : "",
      omission && !full
        ? el(
            "button",
            { onclick: () => this.open(item.key, selected, true) },
            `Show all ${size(item.size)}`,
          )
        : "",
    );
    const cells = this.element.querySelector(".cells");
    const cell = cells.querySelector("[aria-pressed=true]");
    if (cell) cells.scrollLeft = cell.offsetLeft - cells.offsetLeft - cells.clientWidth / 2;
  }

  #setFormat(format, ...rest) {
    this.#format = format;
    this.#show(...rest);
  }

  #revisions(item, selected) {
    const cells = item.revisions.map(([revision, length]) =>
      el(
        "button",
        {
          ariaPressed: String(revision === selected),
          disabled: length === null,
          onclick: () => this.open(item.key, revision),
        },
        el("i", {}, length === null ? "deleted" : size(length)),
        el("span", {}, count(revision)),
      ),
    );
    const note = "oldest first; select one to see its changes";
    return el(
      "div",
      { className: "revisions" },
      el(
        "div",
        { className: "head" },
        el("h2", {}, "Revisions"),
        el("span", { className: "quiet" }, note),
      ),
      el("div", { className: "cells" }, ...cells),
    );
  }
}

function heading(key) {
  const name = preview(decode(key));
  return el("h1", { className: name.length > LONG_NAME ? "long" : "" }, name);
}

function metadata(item) {
  const fields = [
    ["Revision", count(item.mod_revision)],
    ["Version", count(item.version)],
    ["Created", count(item.create_revision)],
    ["Lease", item.lease ? String(item.lease) : "none"],
    ...(item.has_ttl ? [["TTL", describeTtl(item.remaining_s)]] : []),
    ["Size", size(item.size)],
  ];
  return el(
    "dl",
    { className: "facts" },
    ...fields.map(([name, text]) => el("div", {}, el("dt", {}, name), el("dd", {}, text))),
  );
}

/** The pane is not updated as time passes, so it states a bound, which stays true. */
function describeTtl(seconds) {
  return seconds === null ? "set at this revision" : `at most ${count(Math.ceil(seconds))} s left`;
}

/** Say what is left out of a value, or return "" if nothing is. */
function describeOmission(item, value, lines, shown) {
  const isWhole = value.length === item.size;
  if (shown.length < lines.length) {
    const total = isWhole ? ` of ${count(lines.length)}` : "";
    return `Showing only the first ${count(shown.length)}${total} lines.`;
  }
  return isWhole ? "" : `Showing only the first ${count(value.length)} bytes.`;
}

function renderLines(lines) {
  const block = el("pre", { tabIndex: 0 });
  for (const [sign, line] of lines) {
    const className = { "+": "new", "−": "removed" }[sign] ?? "";
    block.append(el("div", { className }, sign && el("i", {}, sign), line || " "));
  }
  return block;
}
