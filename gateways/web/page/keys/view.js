/* The keys view: the key list on the left, the selected key on the right. */

import { byId } from "../dom.js";
import { KeyList } from "./list.js";
import { KeyDetail } from "./detail.js";

export class KeysView {
  #value = new KeyDetail();
  #list;

  /** `term()` returns the current term. */
  constructor(term) {
    this.#list = new KeyList((key) => this.#select(key), term);
    this.#list.onchange = (change) => {
      if (change.key === this.#value.key) this.#value.open(change.key);
    };
    byId("keys").append(this.#list.element, this.#value.element);
    document.addEventListener("visibilitychange", () => {
      if (document.hidden) this.#list.close();
      else if (!byId("keys").hidden) this.#list.open(null);
    });
  }

  open(prefix = null) {
    return this.#list.open(prefix);
  }

  close() {
    this.#list.close();
  }

  focus() {
    this.#list.focus();
  }

  async #select(key) {
    this.#list.select(key);
    await this.#value.open(key);
    if (innerWidth < 860) this.#value.element.scrollIntoView({ block: "start" });
  }
}
