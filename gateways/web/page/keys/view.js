/* The keys view: the key list on the left, the selected key on the right. */

import { byId } from "../dom.js";
import { KeyList } from "./list.js";
import { KeyDetail } from "./detail.js";
import { SpaceSelector } from "./spaces.js";

export class KeysView {
  #spaces = new SpaceSelector(() => this.#onSpace());
  #value = new KeyDetail(this.#spaces);
  #list;

  /** `term()` returns the current term. */
  constructor(term) {
    this.#list = new KeyList((key) => this.#select(key), term, this.#spaces);
    this.#list.onchange = (change) => {
      if (change.key === this.#value.key) this.#value.open(change.key);
    };
    byId("keys").append(this.#list.element, this.#value.element);
    document.addEventListener("visibilitychange", () => {
      if (document.hidden) this.#list.close();
      else if (!byId("keys").hidden) this.#list.open(null);
    });
  }

  async open(prefix = null) {
    await this.#spaces.load();
    if (!byId("keys").hidden) await this.#list.open(prefix);
  }

  close() {
    this.#list.close();
  }

  focus() {
    this.#list.focus();
  }

  #onSpace() {
    this.#value.clear();
    this.#list.reset();
  }

  async #select(key) {
    this.#list.select(key);
    await this.#value.open(key);
    if (innerWidth < 860) this.#value.element.scrollIntoView({ block: "start" });
  }
}
