/* Entry point: routing between views, the colour theme and keyboard shortcuts. */

import { ClusterView } from "./cluster/view.js";
import { byId, el, setText } from "./dom.js";
import { KeysView } from "./keys/view.js";
import { resetPalette } from "./canvas/palette.js";

const cluster = new ClusterView();
const keys = new KeysView(() => cluster.term);
const prefersDark = matchMedia("(prefers-color-scheme: dark)");

const HELP = [
  ["C", "Show the cluster"],
  ["K", "Browse keys"],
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
  k: () => navigate("#keys"),
  s: () => {
    navigate("#cluster");
    cluster.toggleReplay();
  },
  t: toggleTheme,
  "?": () => byId("help").showModal(),
  "/": () => {
    navigate("#keys");
    route();
    keys.focus();
  },
  ArrowUp: () => cluster.step(-1),
  ArrowDown: () => cluster.step(1),
  Escape: () => cluster.back(),
};
const REPLAY_SHORTCUTS = {
  " ": (replay) => replay.play(),
  ArrowLeft: (replay) => replay.step(-1),
  ArrowRight: (replay) => replay.step(1),
};

function onKey(event) {
  const isTyping =
    event.target.matches?.("input, textarea") || event.ctrlKey || event.metaKey || event.altKey;
  if (event.key === "Escape" && isTyping) event.target.blur();
  if (isTyping || byId("help").open || event.defaultPrevented) return;
  const isButtonPress = event.key === " " && event.target.matches?.("button");
  const replayShortcut = cluster.replay && !isButtonPress && REPLAY_SHORTCUTS[event.key];
  const shortcut = SHORTCUTS[event.key] ?? SHORTCUTS[event.key.toLowerCase()];
  if (!replayShortcut && !shortcut) return;
  event.preventDefault();
  if (replayShortcut) replayShortcut(cluster.replay);
  else shortcut();
}

const navigate = (view) => {
  if (location.hash !== view) location.hash = view;
};

/** Show the view named in the URL fragment: #cluster, #keys, or #keys/PREFIX. */
function route() {
  const isKeys = location.hash.startsWith("#keys");
  if (byId("keys").hidden !== isKeys) return;
  byId("keys").hidden = !isKeys;
  byId("cluster").hidden = isKeys;
  byId(isKeys ? "to-keys" : "to-cluster").ariaCurrent = "page";
  byId(isKeys ? "to-cluster" : "to-keys").removeAttribute("aria-current");
  if (isKeys) keys.open(decodeURIComponent(location.hash.slice("#keys/".length)) || null);
  else keys.close();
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

byId("help").append(
  el("h2", {}, "Keyboard shortcuts"),
  el("dl", {}, ...HELP.flatMap(([key, text]) => [el("dt", {}, key), el("dd", {}, text)])),
);
byId("help").onclick = () => byId("help").close();
byId("theme").onclick = toggleTheme;
prefersDark.addEventListener("change", applyTheme);
addEventListener("hashchange", route);
document.addEventListener("keydown", onKey);
applyTheme();
route();
cluster.start();
