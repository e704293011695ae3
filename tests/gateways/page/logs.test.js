/* The notes that are drawn beside the logs. */

import assert from "node:assert/strict";
import test from "node:test";
import { Logs } from "../../../gateways/web/page/canvas/logs.js";

globalThis.document = { createElement: () => ({ style: {}, remove() {} }), body: { append() {} } };
globalThis.getComputedStyle = () => ({ color: "" });

const LAYOUT = {
  log: 0,
  logEnd: 600,
  height: 100,
  earlierTermsMax: 4,
  cell: { pitch: 20, width: 18, height: 20, low: 10 },
  logY: () => 50,
};

/** Whether a log with these indexes is called far behind, if the longest one ends at 100. */
function isFarBehind(first, last) {
  const texts = [];
  const methods = { fillText: (text) => texts.push(text), measureText: () => ({ width: 0 }) };
  const context = new Proxy({}, { get: (_, name) => methods[name] ?? (() => {}), set: () => true });
  const log = { first, last, commit: last, applied: last, terms: [[5, first]] };
  const scene = { rows: [{ name: "node1", state: "up", log }], size: 1, edge: 100 };
  new Logs().draw(context, LAYOUT, scene, 0, true);
  return texts.includes("far behind the leader");
}

test("a log is far behind by its last index, even if a snapshot has left it empty", () => {
  assert.equal(isFarBehind(101, 100), false);
  assert.equal(isFarBehind(11, 10), true);
  assert.equal(isFarBehind(1, 10), true);
});
