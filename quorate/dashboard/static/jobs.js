// The view of the jobs.

import { h } from "./dom.js";
import { age, number, seconds, time } from "./format.js";
import { ROWS, action, card, facts, heading, href, nodeName, note, orders, pager, panel, search, table } from "./parts.js";

const LEVELS = { scheduled: "ok", running: "ok", retrying: "warning", late: "critical", failed: "critical", paused: "plain" };

const state = (row) => h(`span.badge.${LEVELS[row.state] ?? "plain"}`, row.state);
const result = (row) => row.last_result && h(row.trouble === "failed" ? "span.alarm" : "span", row.last_result);
const duration = (s) => (s >= 120 ? age(s) : seconds(s));

function next(page, row) {
  if (row.next_at == null) return "–";
  const left = row.next_at - page.doc.at;
  const when = left >= 0 ? `in ${age(Math.ceil(left))}` : row.trouble === "late" ? `${age(-left)} late` : "due";
  return [time(row.next_at, page.doc.at), " ", h(row.trouble === "late" ? "span.alarm" : "span.dim", when)];
}

export function jobs(page, data) {
  const { filter = "", open } = page.place;
  const more = open ? "hidden" : "wide"; // the panel has these
  const columns = [
    ["Job", (row) => row.name, "name"],
    ["Schedule", (row) => row.schedule, `${more}.cut`],
    ["State", state],
    ["Last run", (row) => time(row.last_at, page.doc.at), "num.wide"],
    ["Result", (row) => result(row) ?? "–"],
    ["Took", (row) => duration(row.last_duration_s), "num.wide"],
    ["Next run", (row) => next(page, row), "wide"],
    ["Attempts", (row) => row.attempts || "–", `num.${more}`],
    ["Node", (row) => nodeName(page, row.node), more],
  ];
  const none = filter ? "No job matches the filter." : "There are no jobs. Declare one with @quorate.cron or @quorate.every.";
  const list = table(columns, data.rows, {
    opens: (row) => href({ ...page.place, open: row.id }),
    selected: (row) => row.id === open,
    empty: data.census ? none : !data.problem && "Looking…",
  });
  return [
    heading(page, search(page, "Name, node or state"), orders(page, { state: "Trouble first", next: "Next run", name: "Name" })),
    h(
      open ? "div.split.open" : "div",
      card(null, list, data.problem && h("p.problem", `The jobs cannot be read now: ${data.problem}`), data.total > 0 && pager(page, data, ROWS)),
      open && data.census && (data.open ? job(page, data.open) : panel(page, "Gone", note("This job does not exist any more."))),
    ),
  ];
}

function job(page, one) {
  const act = (text, name, warning) => action(page, text, { action: `${name}-job`, id: one.id, confirm: one.name, warning });
  return panel(
    page,
    one.name,
    one.problem && h("p.problem", one.problem),
    facts([
      ["Schedule", one.schedule],
      ["State", state(one)],
      ["Node", nodeName(page, one.node)],
      one.running_since != null && ["Running since", time(one.running_since, page.doc.at)],
      one.attempts > 0 && ["Attempts", number(one.attempts)],
      ["Next run", next(page, one)],
    ]),
    h(
      "div.actions",
      act("Run now", "run", "It runs once more, besides its usual times."),
      one.state === "paused"
        ? act("Resume", "resume", "It runs again from its next time on.")
        : act("Pause", "pause", "A run in progress goes on. No other begins until the job is resumed."),
      act("Reset", "reset", "It begins with its next time, as a new job does. Missed times, a failure and a run that waits to be repeated are forgotten."),
    ),
    h("h3", "Last run"),
    one.last_result ? facts([["For", time(one.last_at, page.doc.at)], ["Result", result(one)], ["Took", duration(one.last_duration_s)]]) : note("None yet."),
    one.last_error && h("pre.text", one.last_error),
  );
}
