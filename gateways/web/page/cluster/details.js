/* The details pane, which replaces the event list. It shows one node, or the cluster's top
   clients, leases or watches. */

import { byId, el, updateChildren } from "../dom.js";
import { decode, preview } from "../keys/values.js";
import { bytes, count, pluralize, duration, joinNames, milliseconds } from "../model/format.js";
import { getJson } from "../api.js";
import { topClients } from "./top.js";

const TOP_REFRESH_MS = 1000;

export class Details {
  #shown = null;
  #close;

  /** `close()` is called to bring back the event list. */
  constructor(close) {
    this.#close = close;
  }

  get isOpen() {
    return byId("side").dataset.shows === "details";
  }

  /** Show a node or a list. Opening the same one again closes the pane. */
  async open(name, frame) {
    if (this.isOpen && this.#shown === name) return this.#close();
    this.#shown = name;
    if (name in LISTS) {
      const list = await readList(name);
      if (this.#shown !== name) return; // something else was opened meanwhile
      this.#show(LISTS[name], list);
      if (name === "top") refreshWhileShown(name, list);
    } else this.#showNode(frame.nodes.find((node) => node.name === name));
    byId("side").querySelector("button").focus({ preventScroll: true });
    if (innerWidth < 860) byId("side").scrollIntoView({ behavior: "smooth" });
  }

  /** Refresh the open node's fields. */
  update(frame) {
    const node = this.isOpen && frame.nodes.find((item) => item.name === this.#shown);
    if (node) byId("side").querySelector("dl").replaceWith(nodeFields(node));
  }

  #show(title, ...content) {
    const close = el(
      "button",
      { className: "plain", onclick: () => this.#close(), title: "Esc" },
      "Close",
    );
    byId("side").dataset.shows = "details";
    byId("side").replaceChildren(
      el("div", { className: "title" }, el("h2", {}, title), close),
      ...content,
    );
  }

  #showNode(node) {
    const links = node.web
      ? [
          el(
            "a",
            { className: "link", href: `http://${node.web}/` },
            `Open the page on ${node.name}`,
          ),
        ]
      : [];
    this.#show(node.name, nodeFields(node), ...links);
  }
}

function nodeFields(node) {
  const { log } = node;
  const fields = [
    ["Address", node.address],
    ["Zone", node.zone],
    ["PID", node.pid],
    ["Membership", node.member],
    ["Term", node.term],
    ["Voted for", node.voted_for],
    ["Log", log && `${count(log.first)} to ${count(log.last)}`],
    ["Committed", log && count(log.commit)],
    ["Applied", log && count(log.applied)],
    ["Lag", node.lag_ms == null ? null : milliseconds(node.lag_ms)],
    ["Memory", node.memory && bytes(node.memory)],
    ["Disk", node.disk && bytes(node.disk)],
    ["Disk free", node.disk_free && bytes(node.disk_free)],
    ["Reason", node.reason],
    ["Problems", node.problems.join("; ")],
  ];
  return el(
    "dl",
    { className: "node" },
    ...fields
      .filter(([, value]) => value !== null && value !== undefined && value !== "")
      .flatMap(([name, value]) => [el("dt", {}, name), el("dd", {}, String(value))]),
  );
}

const LISTS = { top: "Top clients", leases: "Leases", watches: "Watches" };

const DESCRIPTIONS = {
  top: "Estimates of who has caused the work of the last five seconds.",
  leases: "Keys attached to a lease are deleted when the lease expires.",
  watches: "Key ranges that clients are watching for changes.",
};
const FORMATTERS = {
  leases: ({ lease, ttl_s: ttl, remaining_s: remaining, key_count: total, keys }) => [
    total ? keyNames(total, keys) : "no keys",
    `${duration(remaining * 1000)} of ${duration(ttl * 1000)} left, lease ${lease}`,
  ],
  watches: ({ node, space, start, end, clients }) => [
    (space ? `${decodeName(space)}: ` : "") + describeRange(decode(start), decode(end)),
    `${pluralize(clients, "client")} on ${node}`,
  ],
};

/** Fetch and render a list. With authentication enabled, the server's error is shown instead. */
async function readList(name) {
  const description = el("p", { className: "quiet" }, DESCRIPTIONS[name]);
  const list = (...content) => el("div", { className: `${name}-list` }, description, ...content);
  let response;
  try {
    response = await getJson(name);
  } catch (error) {
    return list(el("p", { className: "failure" }, error.message));
  }
  if (name === "top") return list(...topClients(response));
  const rows = response.items.map((item) => {
    const [title, text] = FORMATTERS[name](item);
    return el("li", {}, el("code", {}, title), el("p", {}, text));
  });
  return list(el("ol", { className: "items", tabIndex: 0 }, ...rows));
}

/** This stops at an error, because each denied request is a record in the audit log. */
async function refreshWhileShown(name, list) {
  while (!list.querySelector(".failure")) {
    await new Promise((resolve) => setTimeout(resolve, TOP_REFRESH_MS));
    if (!list.isConnected) return;
    if (!list.checkVisibility()) continue;
    updateChildren(list, [...(await readList(name)).childNodes]);
  }
}

const decodeName = (base64) => preview(decode(base64));

function keyNames(total, keys) {
  const names = keys.map(decodeName);
  const more = total - names.length;
  return joinNames(more ? [...names, `${count(more)} more`] : names);
}

/** Describe the key range [start, end) as a single key, a prefix or an interval. */
function describeRange(start, end) {
  if (!start.length && !end.length) return "all keys";
  const isSingleKey = end.length === start.length + 1 && !end.at(-1) && startsWith(end, start);
  if (isSingleKey) return preview(start);
  const isPrefix = start.length && end.length === start.length && end.at(-1) === start.at(-1) + 1;
  if (isPrefix && startsWith(end, start.subarray(0, -1))) return `${preview(start)}…`;
  const from = start.length ? `from ${preview(start)}` : "all keys";
  return end.length ? `${from} up to ${preview(end)}` : from;
}

const startsWith = (key, prefix) => prefix.every((byte, index) => key[index] === byte);
