// The view of the pools.

import { h } from "./dom.js";
import { number } from "./format.js";
import { ROWS, card, facts, heading, href, nodeName, note, pager, panel, table } from "./parts.js";

const ERROR_LINES = 8; // below the table; the panel has all
const LEVELS = { ok: "ok", ready: "ok", starting: "warning", unknown: "warning", failing: "critical" };

const badge = (word) => h(`span.badge.${LEVELS[word] ?? "plain"}`, word);
const known = (cell) => (row) => (row.manager ? cell(row) : "–");
const busy = known((row) => `${number(row.busy)} of ${number(row.slots)}`);
const limits = known((row) => `${number(row.min)}–${number(row.max)}`);
const group = (one) => h("div", `${number(one.count)} ${one.stage}`, one.version && h("span.dim", ` ${one.version}`));
const why = (row) => (row.manager ? "The last runner did not boot" : "The manager does not answer");

/** The reason, and the end of the output. */
function shortened(error) {
  const lines = error.trimEnd().split("\n");
  return lines.length > ERROR_LINES ? [lines[0], "…", ...lines.slice(2 - ERROR_LINES)].join("\n") : error;
}

export function pools(page, data) {
  const { open } = page.place;
  const more = open ? "hidden" : "wide"; // the panel has these
  const columns = [
    ["Pool", (row) => row.name, "name"],
    ["State", (row) => badge(row.state)],
    ["Runners", known((row) => number(row.count)), "num"],
    ["Min–max", limits, "num.wide"],
    ["Stage and version", (row) => (row.groups.length ? row.groups.map(group) : "–"), "wide.cut"],
    ["Busy slots", busy, "num.wide"],
    ["Waiting", known((row) => number(row.waiting)), "num"],
    ["Failed boots", known((row) => h(row.state === "failing" ? "span.alarm" : "span", number(row.failed_boots))), `num.${more}`],
    ["Manager", known((row) => nodeName(page, row.manager)), more],
  ];
  const list = table(columns, data.rows, {
    opens: (row) => href({ ...page.place, open: row.id }),
    selected: (row) => row.id === open,
    empty: data.census ? "There are no pools." : !data.problem && "Looking…",
  });
  const troubled = open ? [] : data.rows.filter((row) => row.last_error);
  return [
    heading(page),
    h(
      open ? "div.split.open" : "div",
      card(null, list, data.problem && h("p.problem", `The pools cannot be read now: ${data.problem}`), data.total > ROWS && pager(page, data, ROWS)),
      open && data.census && (data.open ? pool(page, data.open) : panel(page, "Gone", note("This pool does not exist any more."))),
    ),
    troubled.map((row) => card(null, h("p.problem", h("strong", row.name), ` · ${why(row)}`), h("pre.text", shortened(row.last_error)))),
  ];
}

function pool(page, one) {
  const runner = (each) =>
    h(
      "li",
      h("div.line", h("span.names", each.id), h("span.end", badge(each.stage))),
      h("div.dim", `${number(each.busy)} of ${number(one.max_concurrency)} busy`, each.version && ` · version ${each.version}`),
      each.node && h("div.names", each.node),
    );
  return panel(
    page,
    one.name,
    one.last_error && [h("p.problem", why(one)), h("pre.text", one.last_error)],
    one.manager && [
      facts([
        ["Manager", nodeName(page, one.manager)],
        ["Min–max", limits(one)],
        ["Busy slots", busy(one)],
        ["Waiting", number(one.waiting)],
        ["Failed boots", number(one.failed_boots)],
      ]),
      h("h3", "Runners"),
      one.count ? h("ul.nodes", one.runners.map(runner)) : note("None now."),
      one.count > one.runners.length && note(`And ${number(one.count - one.runners.length)} more.`),
    ],
  );
}
