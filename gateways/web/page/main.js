/* Entry point: routing between views, the colour theme and keyboard shortcuts. */

import { ClusterView } from "./cluster/view.js";
import { byId, el, setText } from "./dom.js";
import { JobsView } from "./jobs/view.js";
import { KeysView } from "./keys/view.js";
import { RegionsView } from "./regions/view.js";
import { resetPalette } from "./canvas/palette.js";

const regions = new RegionsView();
const cluster = new ClusterView((map, nodes) => {
  byId("to-regions").hidden = !map;
  regions.update(map, nodes);
});
const keys = new KeysView(() => cluster.term);
const jobs = new JobsView();
const prefersDark = matchMedia("(prefers-color-scheme: dark)");

const HELP = [
  ["C", "Show the cluster"],
  ["R", "Show the regions"],
  ["K", "Browse keys"],
  ["J", "Show queues and schedules"],
  ["/", "Filter keys by prefix"],
  ["S", "Toggle slow motion"],
  ["Space", "Play or pause slow motion"],
  ["← →", "Previous or next step"],
  ["↑ ↓", "Previous or next node or key"],
  ["Enter", "Show node details"],
  ["Esc", "Go back"],
  ["T", "Toggle dark mode"],
  ["?", "Show this help"],
];
const SHORTCUTS = {
  c: () => navigate("#cluster"),
  r: () => hasRegions() && navigate("#regions"),
  k: () => navigate("#keys"),
  j: () => navigate("#jobs"),
  s: () => {
    if (byId("cluster").hidden) navigate("#cluster");
    cluster.toggleReplay();
  },
  t: toggleTheme,
  "?": showHelp,
  "/": () => {
    navigate("#keys");
    route();
    keys.focus();
  },
  ArrowUp: () => cluster.step(-1),
  ArrowDown: () => cluster.step(1),
  Escape: () => (cluster.canLeaveRegion ? navigate("#regions") : cluster.back()),
};
const REPLAY_SHORTCUTS = {
  " ": (replay) => replay.play(),
  ArrowLeft: (replay) => replay.step(-1),
  ArrowRight: (replay) => replay.step(1),
};

function onKey(event) {
  const isTyping =
    event.target.matches?.("input, textarea, select") ||
    event.ctrlKey ||
    event.metaKey ||
    event.altKey;
  if (event.key === "Escape" && isTyping) event.target.blur();
  if (isTyping || byId("help").open || event.defaultPrevented) return;
  const isButtonPress = event.key === " " && event.target.matches?.("button");
  const replayShortcut = cluster.replay && !isButtonPress && REPLAY_SHORTCUTS[event.key];
  const shortcut = SHORTCUTS[event.key] ?? SHORTCUTS[event.key.toLowerCase()];
  const isLongView = !byId("regions").hidden || !byId("jobs").hidden;
  const isScrolling = event.key.startsWith("Arrow") && isLongView;
  if ((!replayShortcut && !shortcut) || isScrolling) return;
  event.preventDefault();
  if (replayShortcut) replayShortcut(cluster.replay);
  else shortcut();
}

const navigate = (view) => {
  if (location.hash !== view) location.hash = view;
};

const hasRegions = () => !byId("to-regions").hidden;

/** Show the view named in the URL fragment: #cluster, #regions, #region/ID, #jobs or #keys[/PREFIX]. */
function route() {
  const view = /^#(jobs|keys|regions)/.exec(location.hash)?.[1] ?? "cluster";
  const region = Number(/^#region\/(\d{1,9})$/.exec(location.hash)?.[1] ?? 0);
  const wasKeys = !byId("keys").hidden;
  for (const name of ["cluster", "regions", "keys", "jobs"]) {
    byId(name).hidden = name !== view;
    byId(`to-${name}`).ariaCurrent = name === (region ? "regions" : view) ? "page" : null;
  }
  byId("summary").hidden = view === "keys" || view === "jobs";
  byId("slow").hidden = view !== "cluster";
  cluster.select(region);
  if (view === "regions") cluster.back();
  regions.draw();
  if (view === "jobs") jobs.open();
  if (view !== "keys") keys.close();
  else if (!wasKeys) keys.open(decodeURIComponent(location.hash.slice("#keys/".length)) || null);
}

function showHelp() {
  const rows = HELP.filter(([key]) => key !== "R" || hasRegions());
  byId("help").replaceChildren(
    el("h2", {}, "Keyboard shortcuts"),
    el("dl", {}, ...rows.flatMap(([key, text]) => [el("dt", {}, key), el("dd", {}, text)])),
  );
  byId("help").showModal();
}

function applyTheme() {
  const theme = localStorage.getItem("kvorum-theme") ?? (prefersDark.matches ? "dark" : "light");
  document.documentElement.dataset.theme = theme;
  setText(byId("theme"), theme === "dark" ? "Light" : "Dark");
  resetPalette();
}

function toggleTheme() {
  const isDark = document.documentElement.dataset.theme === "dark";
  localStorage.setItem("kvorum-theme", isDark ? "light" : "dark");
  applyTheme();
}

byId("help").onclick = () => byId("help").close();
byId("theme").onclick = toggleTheme;
prefersDark.addEventListener("change", applyTheme);
addEventListener("hashchange", route);
document.addEventListener("keydown", onKey);
applyTheme();
route();
cluster.start();
