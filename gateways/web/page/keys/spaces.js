/* The space selector of the keys and the jobs. It appears once a named space exists. */

import { el } from "../dom.js";
import { getJson } from "../api.js";

export class SpaceSelector {
  element = el("select", { ariaLabel: "Space", hidden: true });
  #spaces = [];

  /** `onChange()` is called when another space has been selected. */
  constructor(onChange) {
    this.element.onchange = onChange;
  }

  /** The selected space, as {name, sharded}. The default space has an empty name. */
  get selected() {
    const fallback = { name: "", sharded: false };
    return this.#spaces.find(({ name }) => name === this.element.value) ?? fallback;
  }

  /** Read the list of spaces. If the selected one has been dropped, select the default space. */
  async load() {
    const { items } = await getJson("spaces").catch(() => ({ items: this.#spaces }));
    const before = this.selected.name;
    this.#spaces = items;
    this.element.hidden = !this.#spaces.length;
    this.element.replaceChildren(
      el("option", { value: "" }, "default space"),
      ...this.#spaces.map(({ name }) =>
        el("option", { value: name, selected: name === before }, name),
      ),
    );
    if (this.selected.name !== before) this.element.onchange();
  }
}
