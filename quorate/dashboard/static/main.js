// Follows the view that the address names, draws it, and handles the keyboard.

import { confirmAction } from "./actions.js";
import { drawCharts } from "./charts.js";
import { h, update } from "./dom.js";
import { time } from "./format.js";
import { ROWS, href, short } from "./parts.js";
import { Refused, follow, logIn, request } from "./stream.js";
import { VIEWS } from "./views.js";

const THEME = "quorate-theme";
const TYPING_MS = 150;
const VIEW_KEYS = "1234567890r"; // r for the registry
const KEYS = "views · r names · / filter · j k rows · Enter opens · Esc closes · s order · p pause";

const $ = (selector) => document.querySelector(selector);
const page = { place: { view: "now" }, settings: null, doc: null };
let problem = ""; // why there are no updates
let paused = false;
let following = new AbortController();
let typing;

/** Follow the place in the address. A tab that is hidden or paused has no stream. */
async function connect() {
  following.abort();
  const { signal } = (following = new AbortController());
  if (location.hash.startsWith("#token=")) await useToken();
  const [view, query] = location.hash.slice(1).split("?");
  page.place = { ...Object.fromEntries(new URLSearchParams(query)), view: Object.hasOwn(VIEWS, view) ? view : "now" };
  page.question = VIEWS[page.place.view].question;
  drawFrame();
  if (document.hidden || paused) return;
  const broken = (error) => {
    problem = error instanceof Refused ? error.message : "The connection to the server is lost. Trying again…";
    drawFrame();
  };
  try {
    page.settings ??= await (await request("settings")).json();
  } catch (error) {
    broken(error);
    if (!(error instanceof Refused)) setTimeout(() => signal.aborted || connect(), 1000);
    return;
  }
  const show = (doc) => {
    [page.doc, problem] = [doc, ""];
    draw();
  };
  const parameters = { ...page.place, limit: ROWS, utc_offset_s: -60 * new Date().getTimezoneOffset() };
  await follow(new URLSearchParams(parameters), show, broken, signal);
}

async function useToken() {
  const token = location.hash.slice("#token=".length);
  history.replaceState(null, "", "#now");
  page.settings = page.doc = null;
  update($("main"));
  await logIn(token).catch(() => {}); // this browser may still have a session; if not, the next request says what to do
}

function draw() {
  drawFrame();
  const { view, data } = page.doc;
  const row = () => document.activeElement.closest("tr[data-id]")?.dataset.id;
  const focused = row();
  if (data && view === page.place.view) update($("main"), h("div", { id: `view-${view}` }, VIEWS[view].draw(page, data)));
  if (focused && row() !== focused) { // the rows have changed places
    document.activeElement.blur();
    $(`tr[data-id="${CSS.escape(focused)}"] a`)?.focus({ preventScroll: true });
  }
  drawCharts();
}

function drawFrame() {
  const { doc, place, settings } = page;
  const tab = ([view, { title }]) => h("a", { href: href({ view }), "aria-current": view === place.view && "page" }, title);
  const withPools = doc?.pools > 0 || place.view === "pools";
  update($("nav"), Object.entries(VIEWS).filter(([view]) => view !== "pools" || withPools).map(tab));
  update(
    $("#tools"),
    settings?.label && h("span.label", settings.label),
    h("button", { type: "button", id: "pause", "aria-pressed": String(paused) }, paused ? "Continue" : "Pause"),
    h("button", { type: "button", id: "theme", "aria-label": "Switch between light and dark" }, "◐"),
  );
  const stale = problem || (paused && "Paused.");
  const last = doc && `As of ${time(doc.at)}: ${doc.status.text}`;
  $("#status").className = stale ? "stale" : (doc?.status.level ?? "");
  update($("#status"), h("p", stale || (doc?.status.text ?? "Connecting…")), stale && last && h("small", last));
  $("main").className = problem || !doc?.data || doc.view !== place.view ? "stale" : "";
  const from = doc?.source && (doc.source === "store" ? "Read from the store" : `Reported by node ${short(page, doc.source)}`);
  const source = from && `${from} at ${time(doc.at)}${settings.actions ? "" : " · read-only"}`;
  update($("footer"), h("span", source), h("span.keys", `${withPools ? 0 : 1}–9 ${KEYS}`));
  const mark = !stale && doc && doc.status.level !== "ok" ? "⚠ " : "";
  document.title = `${mark}${VIEWS[place.view].title} · ${settings?.label || "Quorate"}`;
}

function go(changes) {
  location.hash = href({ ...page.place, ...changes });
}

function filter(text) {
  history.replaceState(null, "", href({ ...page.place, filter: text, offset: 0, after: "" })); // no entry in the history for each letter
  setPaused(false);
}

function setPaused(value) {
  paused = value;
  connect();
}

function switchTheme() {
  const dark = (localStorage.getItem(THEME) ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light")) === "dark";
  localStorage.setItem(THEME, (document.documentElement.dataset.theme = dark ? "light" : "dark"));
  drawCharts();
}

function focusRow(step) {
  const rows = [...document.querySelectorAll("tr[data-href] a")];
  rows[Math.max(0, Math.min(rows.length - 1, rows.indexOf(document.activeElement) + step))]?.focus();
}

function nextOrder() {
  const current = $(".tools .choice [aria-current]");
  (current?.nextElementSibling ?? current?.parentElement.firstElementChild)?.click();
}

const SHORTCUTS = {
  ...Object.fromEntries(Object.keys(VIEWS).map((view, index) => [VIEW_KEYS[index], () => (location.hash = href({ view }))])),
  "/": () => $("input[name=filter]")?.focus(),
  j: () => focusRow(1),
  k: () => focusRow(-1),
  s: nextOrder,
  p: () => setPaused(!paused),
  Escape: () => go({ open: "" }),
};

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || $("dialog").open) return;
  if (event.target.matches("input, select")) {
    if (event.key === "Escape" || event.key === "Enter") event.target.blur();
  } else if (Object.hasOwn(SHORTCUTS, event.key)) {
    event.preventDefault();
    SHORTCUTS[event.key]();
  }
});

document.addEventListener("click", ({ target }) => {
  const { action, href } = target.closest("[data-action], [data-href]")?.dataset ?? {};
  if (action) confirmAction(JSON.parse(action), page.settings.user);
  else if (href && !target.closest("a") && getSelection().isCollapsed) location.hash = href;
  else if (target.id === "pause") setPaused(!paused);
  else if (target.id === "theme") switchTheme();
});

$("main").addEventListener("input", ({ target: { name, value } }) => {
  clearTimeout(typing);
  const { view } = page.place;
  if (name === "node") go({ node: value, open: "" });
  else typing = setTimeout(() => page.place.view === view && filter(value), TYPING_MS);
});

addEventListener("hashchange", () => setPaused(false));
addEventListener("resize", drawCharts);
document.addEventListener("visibilitychange", connect);
if (localStorage.getItem(THEME)) document.documentElement.dataset.theme = localStorage.getItem(THEME);
connect();
