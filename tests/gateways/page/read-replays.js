/* Reads a list of replays from standard input, and prints what the page shows at each of their
   steps. tests/gateways/web/test_replay.py compares that with the truth. */

import { json } from "node:stream/consumers";
import { logCells } from "../../../gateways/web/page/model/cells.js";
import { lifelines, sceneAt, stepAt } from "../../../gateways/web/page/replay/scene.js";
import { caption, describe, outcome } from "../../../gateways/web/page/replay/texts.js";

const OFFSETS = [0.28, 0.7]; // while the step's messages are in flight, and after they arrive

function readRow(row) {
  const [, term, vote] = /^currentTerm (.*)\nvotedFor (.*)$/.exec(row.persistentState);
  const cells = row.log ? logCells(row.log, 1, 0) : [];
  const entries = cells.map((cell) => [cell.number + 1, cell.term]);
  return { ...row, termText: term, voteText: vote, entries };
}

function readReplay({ steps }) {
  lifelines(steps);
  outcome(steps);
  return steps.flatMap((step, number) =>
    OFFSETS.map((offset) => ({
      step: stepAt(steps, number + offset),
      name: describe(step).name,
      caption: caption(steps, number),
      rows: sceneAt(steps, number + offset).rows.map(readRow),
    })),
  );
}

console.log(JSON.stringify((await json(process.stdin)).map(readReplay)));
