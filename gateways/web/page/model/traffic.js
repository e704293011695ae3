/* Decides which messages are drawn, and when each leaves and arrives. A busy leader sends thousands
   per second, so one marker represents all messages since the previous marker. */

import { Elections } from "./elections.js";

export const DELAY_MS = 500; // the view lags real time by this much, to animate smoothly
export const TRAVEL_MS = 450;
const SPACING_MS = TRAVEL_MS / 2; // at most two markers in flight per direction
const MARKERS_MAX = 200;

export class Traffic {
  elections = new Elections();
  entryBytes = 0; // average entry size in the last AppendEntries
  #markers = [];
  #last = new Map(); // "node1>node2" -> marker of the last request

  /** Add the messages of a new frame. `before` has each node's state in the previous frame. */
  add(messages, now, before) {
    for (const message of [...messages].sort((a, b) => a.at - b.at)) {
      if (message.rpc === "PreVote" || message.rpc === "RequestVote") {
        this.#push(this.elections.add(message, now, before));
      } else if (message.reply) this.#addReply(message);
      else this.#addRequest(message);
    }
  }

  /** The markers in flight at `now`, each with its `progress` from 0 to 1. */
  at(now) {
    this.#markers = this.#markers.filter((marker) => now < marker.start + marker.travel);
    return this.#markers
      .filter((marker) => now >= marker.start)
      .map((marker) => ({ ...marker, progress: (now - marker.start) / marker.travel }));
  }

  #addRequest(message) {
    const { entries } = message.fields;
    if (entries && message.bytes) this.entryBytes = message.bytes / entries;
    const key = `${message.from}>${message.to}`;
    const last = this.#last.get(key);
    const start = message.at + DELAY_MS;
    if (this.elections.isAnimating(start)) return;
    const kind = KINDS[message.rpc] ?? "heartbeat";
    if (last && start < last.start + SPACING_MS) {
      if (kind === "entries" && last.kind === "heartbeat") last.kind = kind; // represents both
      return;
    }
    const marker = {
      from: message.from,
      to: message.to,
      kind,
      term: message.term,
      start,
      travel: TRAVEL_MS,
      lost: message.lost,
      reply: false,
      at: message.at,
    };
    this.#last.set(key, marker);
    this.#push(marker);
  }

  /** A reply leaves when its request's marker arrives. Replies to undrawn requests are skipped. */
  #addReply(message) {
    const request = this.#last.get(`${message.to}>${message.from}`);
    if (!request || request.hasReply || request.lost || message.at < request.at) return;
    request.hasReply = true;
    this.#push({
      from: message.from,
      to: message.to,
      kind: "reply",
      term: message.term,
      start: request.start + request.travel,
      travel: TRAVEL_MS,
      lost: message.lost,
      reply: true,
    });
  }

  #push(marker) {
    if (marker && this.#markers.length < MARKERS_MAX) this.#markers.push(marker);
  }
}

const KINDS = { AppendEntries: "entries", InstallSnapshot: "snapshot", TimeoutNow: "request" };
