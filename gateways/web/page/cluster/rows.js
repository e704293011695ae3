/* The HTML row of each node, laid over the canvas: name, zone, role, votes and fault buttons. */

import { byId, el, setText } from "../dom.js";
import { hue } from "../canvas/palette.js";
import { pluralize } from "../model/format.js";

const BUTTONS = [
  {
    action: "kill",
    label: "Kill",
    undoAction: "start",
    undoLabel: "Start",
    isActive: (node) => ["killed", "stopped"].includes(node.state),
  },
  {
    action: "pause",
    label: "Pause",
    undoAction: "resume",
    undoLabel: "Resume",
    isActive: (node) => node.state === "paused",
  },
  {
    action: "partition",
    label: "Partition",
    undoAction: "heal",
    undoLabel: "Heal",
    isActive: (node) => node.state === "partitioned",
  },
];
const STATE_LABELS = {
  killed: "killed",
  stopped: "stopped",
  unreachable: "unreachable",
  paused: "paused",
  partitioned: "partitioned",
  starting: "starting",
  damaged: "damaged",
};

export class Rows {
  #rows = new Map();
  #open;
  #runAction;

  /** `open(name)` shows a node's details. `runAction(name, action)` injects or clears a fault. */
  constructor(open, runAction) {
    [this.#open, this.#runAction] = [open, runAction];
    document.addEventListener("click", (event) => this.#closeMenus(event.target));
  }

  /** Render the scene's rows. `frame` has the current state, for the zones and the buttons.
      `critical` has the names of the nodes that a quorum depends on. */
  show(scene, frame, layout, critical) {
    const names = scene.rows.map((row) => row.name);
    if (names.join() !== [...this.#rows.keys()].join()) this.#createRows(names);
    scene.rows.forEach((row, index) => {
      const elements = this.#rows.get(row.name);
      const node = frame.nodes.find((other) => other.name === row.name);
      positionRow(elements, layout, index);
      showRole(elements, row, node);
      showZone(elements.zone, node?.zone ?? ""); // a replay can show a node that has been removed
      if (frame.cluster.controls && !row.persistentState) showButtons(elements, node, critical);
      elements.actions.hidden = !frame.cluster.controls || Boolean(row.persistentState);
      elements.more.hidden = elements.actions.hidden && !layout.isPhone;
      elements.persistentState.hidden = !row.persistentState;
      if (row.persistentState) setText(elements.persistentState, row.persistentState);
    });
  }

  /** Move the focus to the row above or below. */
  step(by) {
    const names = [...this.#rows.values()].map((elements) => elements.name);
    const current = names.indexOf(document.activeElement);
    names[Math.max(0, Math.min(names.length - 1, current < 0 ? 0 : current + by))]?.focus();
  }

  #createRows(names) {
    this.#rows = new Map(names.map((name) => [name, this.#createRow(name)]));
    byId("rows").replaceChildren(...[...this.#rows.values()].map((elements) => elements.row));
  }

  #createRow(name) {
    const elements = {
      name: el("button", { className: "name", onclick: () => this.#open(name) }, name),
      zone: el("span", { className: "zone", hidden: true }),
      role: el("span", { className: "role" }),
      state: el("span", { className: "sr-only" }),
      votes: el("span", { className: "votes", hidden: true }),
      persistentState: el("span", { className: "persistent", hidden: true }),
      more: el("button", { className: "more", ariaLabel: `Actions for ${name}` }, "•••"),
      shown: "",
    };
    elements.identity = el(
      "div",
      { className: "identity" },
      elements.name,
      elements.zone,
      el("div", {}, elements.role),
      elements.votes,
    );
    elements.buttons = BUTTONS.map((button) =>
      el("button", { onclick: () => this.#onClick(elements, name, button) }),
    );
    elements.actions = el("div", { className: "actions" }, ...elements.buttons);
    elements.row = el(
      "li",
      { className: "row" },
      elements.identity,
      elements.state,
      elements.persistentState,
      elements.actions,
      elements.more,
    );
    elements.row.dataset.node = name;
    elements.more.onclick = () => elements.row.classList.toggle("open");
    return elements;
  }

  /** Run a button's action, but ask for confirmation if the cluster would lose its quorum. */
  #onClick(elements, name, button) {
    const isUndo = button.isActive(elements.node);
    const action = isUndo ? button.undoAction : button.action;
    if (isUndo || !elements.isNeededForQuorum) return this.#run(elements, name, action);
    const confirm = el(
      "button",
      { className: "filled", onclick: () => this.#run(elements, name, action) },
      button.label,
    );
    const cancel = el("button", { onclick: () => resetActions(elements) }, "Cancel");
    elements.actions.classList.add("confirming");
    elements.actions.replaceChildren(
      el("span", { className: "prompt" }, `Writes will stop. ${button.label} ${name}?`),
      confirm,
      cancel,
    );
    confirm.focus();
  }

  #run(elements, name, action) {
    resetActions(elements);
    elements.row.classList.remove("open");
    this.#runAction(name, action);
  }

  #closeMenus(target) {
    for (const { row } of this.#rows.values()) {
      if (!row.contains(target) && target.isConnected) row.classList.remove("open");
    }
  }
}

function resetActions(elements) {
  const hadFocus = elements.actions.contains(document.activeElement);
  elements.actions.classList.remove("confirming");
  elements.actions.replaceChildren(...elements.buttons);
  if (hadFocus) elements.buttons[0].focus();
}

function positionRow(elements, layout, index) {
  const key = `${layout.width} ${layout.rowHeight} ${index}`;
  if (elements.key === key) return;
  elements.key = key;
  elements.row.style.top = `${layout.header + layout.rowHeight * index}px`;
  elements.row.style.height = `${layout.rowHeight}px`;
  elements.identity.style.left = `${layout.name}px`;
  elements.more.style.top = `${layout.isPhone ? -6 : layout.rowHeight / 2 - 14}px`;
}

function showZone(element, zone) {
  if (element.textContent === zone) return;
  setText(element, zone);
  element.title = `Zone ${zone}`;
  element.hidden = !zone;
}

function showRole(elements, row, node) {
  const [text, kind] = roleLabel(row);
  elements.node = node;
  const key = `${text} ${kind} ${row.term} ${row.votes} ${row.quorum}`;
  if (elements.shown !== key) {
    elements.shown = key;
    setText(elements.role, text);
    elements.role.className = `role ${kind}`;
    elements.row.dataset.term = hue(row.term);
    showVotes(elements.votes, row);
  }
  const { term, log } = row.persistentState ? row : node; // the live view's rows are interpolated
  const indexes = log ? `, last index ${log.last}, commit index ${log.commit}` : "";
  setText(elements.state, `term ${term ?? "unknown"}${indexes}`);
}

/** The text below a node's name, and its CSS class. */
function roleLabel(row) {
  if (row.state === "unknown") return ["state unknown", ""];
  if (STATE_LABELS[row.state])
    return [STATE_LABELS[row.state], row.state === "starting" ? "" : "danger"];
  if (row.member === "learner" || row.role === "learner") return ["learner", ""];
  if (row.member === "joining" || row.member === "leaving") return [row.member, ""];
  if (row.role === "leader") return [`leader, term ${row.term}`, "in-term"];
  if (row.role === "candidate") return [`candidate, term ${row.term}`, "in-term"];
  if (row.role === "pre-candidate") return ["pre-candidate", "in-term"];
  if (row.role === null) return ["", ""];
  return [row.leader ? `follower of ${row.leader}` : "follower, no leader", ""];
}

/** The text next to a candidate's votes. A quorum of 0 is unknown, or not a single number. */
function votesLabel({ votes, quorum = Math.floor(votes.length / 2) + 1 }) {
  const granted = pluralize(votes.filter((vote) => vote === "granted").length, "vote");
  return quorum ? `${granted}, needs ${quorum}` : granted;
}

function showVotes(container, row) {
  const { votes } = row;
  container.hidden = !votes;
  if (!votes) return;
  while (container.querySelectorAll("i").length < votes.length) container.prepend(el("i"));
  const boxes = [...container.querySelectorAll("i")];
  boxes.slice(votes.length).forEach((box) => box.remove());
  votes.forEach((vote, number) => {
    boxes[number].className = vote;
  });
  if (!container.querySelector("span")) container.append(el("span"));
  setText(container.querySelector("span"), votesLabel(row));
}

function showButtons(elements, node, critical) {
  elements.isNeededForQuorum = critical.has(node.name);
  const isDown = BUTTONS[0].isActive(node);
  BUTTONS.forEach((button, number) => {
    const isActive = button.isActive(node);
    const element = elements.buttons[number];
    setText(element, isActive ? button.undoLabel : button.label);
    element.className = isActive ? "filled" : "";
    element.disabled = number > 0 && isDown;
    element.ariaLabel = `${element.textContent} ${node.name}`;
  });
}
