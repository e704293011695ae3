/* The list of keys under a prefix. Changes highlight their row, but rows are added or removed only
   on request, so that nothing moves under the pointer. */

import { el, setText } from "../dom.js";
import { count, pluralize } from "../model/format.js";
import { getJson, subscribe } from "../api.js";
import { decode, encode, preview, decodeText, markInvisible } from "./values.js";

const PAGE_SIZE = 100;
const DEBOUNCE_MS = 150;
const HIGHLIGHT_MS = 2000;
const GROUPS = 6;
const SLASH = 47;

export class KeyList {
  element;
  #onSelect;
  #spaces;
  #elements;
  #rows = new Map(); // base64 of a key -> its row
  #prefix = null;
  #revision = 0; // revision at which the list was read
  #newKeys = new Set(); // keys created since then
  #stream = null;
  #debounce = 0;

  /** `onSelect(key)` opens a key. `term()` returns the current term, which colours highlights.
      `spaces` is the space selector. */
  constructor(onSelect, term, spaces) {
    this.#spaces = spaces;
    this.#onSelect = onSelect;
    this.term = term;
    const input = el("input", {
      type: "text",
      ariaLabel: "Key prefix",
      placeholder: "prefix",
      spellcheck: false,
      autocomplete: "off",
      oninput: () => this.#onInput(),
    });
    this.#elements = {
      input,
      count: el("span"),
      groups: el("p", { className: "groups" }),
      fresh: el("button", { className: "link fresh", hidden: true, onclick: () => this.load() }),
      body: el("ol", { className: "keys" }),
      none: el("p", { className: "none" }),
      more: el("button", { onclick: () => this.#loadMore(), hidden: true }, "More"),
    };
    this.#elements.body.onkeydown = (event) => this.#onKey(event);
    const { count: total, groups, fresh, body, none, more } = this.#elements;
    this.element = el(
      "section",
      { ariaLabel: "Keys" },
      el(
        "div",
        { className: "filter" },
        spaces.element,
        el("label", { className: "prefix" }, input, total),
      ),
      groups,
      el(
        "div",
        { className: "columns" },
        el("span", {}, "Key"),
        el("span", {}, "Value"),
        el("span", {}, "Revision"),
      ),
      fresh,
      body,
      none,
      more,
    );
  }

  focus() {
    this.#elements.input.focus();
    this.#elements.input.select();
  }

  /** Load the list and start watching. A null prefix keeps the current filter. */
  async open(prefix) {
    if (prefix !== null) this.#elements.input.value = prefix;
    await this.load();
    // The groups are only shortcuts, and need permission to read all keys.
    if (!this.#elements.groups.children.length) this.#loadGroups().catch(() => {});
  }

  close() {
    this.#stream?.close();
    this.#stream = null;
  }

  /** Start over in the space that has just been selected. */
  reset() {
    this.#clear();
    this.open("");
  }

  #clear() {
    this.close();
    this.#rows.clear();
    const { groups, body, count: total, more } = this.#elements;
    for (const element of [groups, body, total]) element.replaceChildren();
    more.hidden = true;
  }

  #showError(error) {
    const advice = error.isDenied ? " You can list only a prefix that your user may read." : "";
    this.#clear();
    setText(this.#elements.none, `Cannot list these keys: ${error.message}.${advice}`);
  }

  async load() {
    const [prefix, space] = [this.#elements.input.value, this.#spaces.selected];
    const response = await this.#list({ prefix, limit: PAGE_SIZE }).catch((error) => ({ error }));
    const isCurrent = prefix === this.#elements.input.value && this.#space === space.name;
    if (!isCurrent) return; // the filter changed meanwhile
    if (response.error) return this.#showError(response.error);
    this.#revision = space.sharded ? 0 : response.revision; // each region has its own revisions
    this.element.classList.toggle("sharded", space.sharded);
    this.#newKeys.clear();
    this.#rows.clear();
    this.#elements.body.replaceChildren();
    this.#elements.fresh.hidden = true;
    setText(this.#elements.count, pluralize(response.count, "key"));
    setText(this.#elements.none, response.count ? "" : emptyText(prefix, space.name));
    this.#add(response);
    if (prefix !== this.#prefix || !this.#stream) this.#watch(prefix);
  }

  /** Highlight the row of the selected key. */
  select(key) {
    for (const [rowKey, row] of this.#rows) row.ariaCurrent = rowKey === key ? "true" : "false";
  }

  get #space() {
    return this.#spaces.selected.name;
  }

  #list(parameters) {
    return getJson("keys", { space: this.#space, ...parameters });
  }

  #onInput() {
    clearTimeout(this.#debounce);
    this.#debounce = setTimeout(() => this.load(), DEBOUNCE_MS);
  }

  async #loadMore() {
    const after = [...this.#rows.keys()].at(-1);
    const prefix = this.#elements.input.value;
    try {
      this.#add(await this.#list({ prefix, after64: after, limit: PAGE_SIZE }));
    } catch (error) {
      this.#showError(error);
    }
  }

  #add({ items, more }) {
    for (const item of items) this.#rows.set(item.key, this.#row(item));
    this.#elements.body.append(...items.map((item) => this.#rows.get(item.key)));
    this.#elements.more.hidden = !more;
  }

  #row(item) {
    const key = preview(decode(item.key));
    const value = preview(decode(item.value), item.size);
    const button = el(
      "button",
      { onclick: () => this.#onSelect(item.key), title: key },
      el("span", {}, key),
      el("span", { className: "value" }, value),
      el("span", { className: "changed" }, count(item.mod_revision)),
    );
    return Object.assign(el("li", {}, button), { revision: item.mod_revision });
  }

  #watch(prefix) {
    this.close();
    this.#prefix = prefix;
    this.#stream = subscribe("watch", { space: this.#space, prefix }, (change) =>
      this.#onChange(change),
    );
  }

  #onChange(change) {
    if (change.revision <= this.#revision) return; // already in the list
    const row = this.#rows.get(change.key);
    if (!row) return this.#onNew(change);
    if (change.revision <= row.revision) return;
    const changed = row.querySelector(".changed");
    const now = performance.now();
    row.dataset.term = this.term() % 4;
    row.classList.add("fresh");
    row.classList.toggle("deleted", change.deleted);
    setText(changed, change.deleted ? "deleted" : count(change.revision));
    if (!change.deleted)
      setText(row.querySelector(".value"), preview(decode(change.value), change.size));
    row.changedAt = now;
    setTimeout(() => {
      if (row.changedAt === now) row.classList.remove("fresh");
    }, HIGHLIGHT_MS);
    this.onchange?.(change);
  }

  #onNew(change) {
    if (change.deleted) this.#newKeys.delete(change.key);
    else if (change.created) this.#newKeys.add(change.key); // updates of keys on later pages are not new
    this.#elements.fresh.hidden = !this.#newKeys.size;
    setText(this.#elements.fresh, pluralize(this.#newKeys.size, "new key"));
  }

  /** Load the top-level prefixes, such as config/ or users/, with their key counts. */
  async #loadGroups() {
    const [groups, space] = [[], this.#space];
    let after = {};
    for (let requests = 0; requests < 2 * GROUPS && groups.length < GROUPS; requests += 1) {
      const { items } = await this.#list({ prefix: "", ...after, limit: 1 });
      if (!items.length) break;
      const key = decode(items[0].key);
      const end = key.indexOf(SLASH) + 1;
      const group = end ? decodeText(key.subarray(0, end)) : null;
      if (group) groups.push(group);
      // Skip the rest of this prefix: "0" is the byte after "/".
      after = { after64: end ? encode([...key.subarray(0, end - 1), SLASH + 1]) : items[0].key };
    }
    const counts = await Promise.all(groups.map((prefix) => this.#list({ prefix, limit: 0 })));
    if (space !== this.#space) return;
    this.#elements.groups.replaceChildren(
      ...groups.map((prefix, index) =>
        el(
          "button",
          { className: "plain", onclick: () => this.open(prefix) },
          el("code", {}, markInvisible(prefix)),
          ` ${count(counts[index].count)}`,
        ),
      ),
    );
  }

  #onKey(event) {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    const buttons = [...this.#elements.body.querySelectorAll("button")];
    const index = buttons.indexOf(document.activeElement);
    if (!step || index < 0) return;
    event.preventDefault();
    buttons[Math.max(0, Math.min(buttons.length - 1, index + step))].focus();
  }
}

function emptyText(prefix, space) {
  if (prefix) return `No keys start with ${markInvisible(prefix)}`;
  return space ? "No keys yet." : "No keys yet. Try: clerk put greeting hello";
}
