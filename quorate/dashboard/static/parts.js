// The pieces that several views are made of. `page` has the document, the settings, and the place: the view with its parameters.
// It also has the question that the view answers.

import { h } from "./dom.js";
import { number } from "./format.js";

export const ROWS = 25;
const COLOURS = 8;
const LEVELS = {
  ok: ["running", "joined", "started", "leads", "resumed"],
  warning: ["draining", "isolated", "moving", "starting", "waiting", "unknown", "uncertain", "stopped"],
  critical: ["lost", "failing", "failed"],
};

export const levelOf = (word) => Object.keys(LEVELS).find((level) => LEVELS[level].includes(word)) ?? "plain";
export const badge = (word) => h(`span.badge.${levelOf(word)}`, word);
export const nodeBadge = (row) => h(`span.badge.${row.level}`, row.state === "member" ? "up" : row.state); // in the manual, a member has no vote
export const short = (page, node) => page.doc.nodes[node] ?? node;
export const card = (title, ...content) => h("section.card", title && h("h2", title), content);
export const note = (...text) => h("p.note", text);

export const heading = (page, ...tools) => h("div.heading", h("h1", page.question), h("div.tools", tools));
export const search = (page, placeholder) => h("input", { type: "search", name: "filter", value: page.place.filter ?? "", placeholder, "aria-label": "Filter" });

export function colourOf(page, node) {
  const index = Object.keys(page.doc.nodes).indexOf(node);
  return index < 0 ? "--dim" : `--node-${index % COLOURS}`;
}

export function nodeName(page, node) {
  if (node == null) return h("span.dim", "nobody");
  return h("span.node", { title: node }, h("i", { style: `background: var(${colourOf(page, node)})` }), short(page, node));
}

/** The address of a place. */
export function href({ view, ...parameters }) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return `#${view}${query && "?"}${query}`;
}

/** A link to the same view with other parameters. */
export function link(page, changes, text, current = false) {
  return h("a", { href: href({ ...page.place, ...changes }), "aria-current": current && "true" }, text);
}

/** Columns are [heading, cell(row), classes]. With `opens(row)`, a row leads to that address. */
export function table(columns, rows, { opens, selected, empty } = {}) {
  if (!rows.length) return note(empty);
  const line = (row) =>
    h(
      "tr",
      { "data-href": opens?.(row), "data-id": opens && row.id, "aria-selected": selected?.(row) && "true" },
      columns.map(([, cell, classes = ""], index) =>
        h(`td.${classes}`, index || !opens ? cell(row) : h("a", { href: opens(row) }, cell(row))),
      ),
    );
  const head = columns.map(([heading, , classes = ""]) => h(`th.${classes}`, { scope: "col" }, heading));
  return h("div.scroll", h("table", h("thead", h("tr", head)), h("tbody", rows.map(line))));
}

export function orders(page, choices) {
  const current = page.place.order || Object.keys(choices)[0];
  const links = Object.entries(choices).map(([order, text]) => link(page, { order, offset: 0 }, text, order === current));
  return h("span.choice", { role: "group", "aria-label": "Order" }, links);
}

export function nodeChoice(page, label, chosen, first = []) {
  const options = [...first, ...Object.entries(page.doc.nodes)];
  const select = h("select", { name: "node" }, options.map(([value, text]) => h("option", { value, selected: value === chosen }, text)));
  return h("label", label, select);
}

/** A figure of a row. The server decides which are red, because the sentence at the top must agree. */
export const measured = (field, format) => (row) => h(row.alarms.includes(field) ? "span.alarm" : "span", format(row[field]));

export function pager(page, { total, offset, rows }, size, remark) {
  const step = (text, to, possible) => (possible ? link(page, { offset: Math.max(0, to) }, text) : h("span", text));
  const range = rows.length ? `${number(offset + 1)}–${number(offset + rows.length)} of ${number(total)}` : `0 of ${number(total)}`;
  const steps = h("span.choice", step("Previous", offset - size, offset > 0), step("Next", offset + size, offset + size < total));
  return h("span.pager", h("span.dim", range, remark), (offset > 0 || total > size) && steps);
}

export function facts(pairs) {
  return h("dl", pairs.filter(Boolean).map(([name, value]) => [h("dt", name), h("dd", value)]));
}

export function figure(label, value, level = "", more) {
  return h(`div.figure.${level}.${String(value).length > 9 ? "long" : ""}`, h("strong", value), h("span", label), more && h("small", more));
}

/** A button that opens the dialog of an action, if this viewer may act. `confirm` is the text to type. */
export function action(page, text, details) {
  return page.settings.actions && h("button", { type: "button", "data-action": JSON.stringify({ text, ...details }) }, text);
}

/** The details of a row, beside the table. */
export function panel(page, title, ...content) {
  const close = h("a.close", { href: href({ ...page.place, open: "" }), "aria-label": "Close" }, "×");
  return h("aside.card", h("h2.name", title, close), content);
}
