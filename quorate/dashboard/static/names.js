// The view of the names: registered processes, locks and groups.

import { h } from "./dom.js";
import { age, counted, number } from "./format.js";
import { ROWS, card, facts, figure, heading, href, measured, nodeName, note, pager, panel, search, table } from "./parts.js";

const KINDS = { lock: "locks", process: "processes", available: "available names", group: "groups" };
const COUNTS = { strong: "Strong names", available: "Available names", members: "Group members", replaced: "Replaced", lost: "Lost" };

export function names(page, data) {
  const { filter = "", open } = page.place;
  const count = ([kind, label]) =>
    h("a", { href: href({ view: "names", filter: filter !== kind && kind }), "aria-current": filter === kind && "true" }, figure(label, number(data.counts[kind])));
  const place = [
    ["Host", (row) => row.holder?.hostname ?? "–", "host"],
    ["Process id", (row) => row.holder?.process_id ?? "–", "num"],
  ];
  const columns = [
    ["Name", (row) => row.name, "name"],
    ["Kind", (row) => row.kind],
    ["Node", (row) => (row.holder ? nodeName(page, row.holder.node) : counted(row.count, "member"))],
    ...(open ? [] : place), // the panel needs their room, and shows them
    ["Fence", (row) => row.fence || "–", "num"],
    ["Age", (row) => age(row.holder?.age_s), "num"],
    ["Waiters", (row) => (row.fence ? number(row.count) : "–"), "num"],
    ["Longest wait", measured("waited_s", age), "num"],
  ];
  const none = filter ? "No name contains this. Singletons have their own view." : "No name is registered. Singletons have their own view.";
  const list = table(columns, data.rows, {
    opens: (row) => href({ ...page.place, open: row.id }),
    selected: (row) => row.id === open,
    empty: !data.problem && (data.counts ? none : "Looking…"),
  });
  const problem = data.problem && h("p.problem", `The names cannot be read now: ${data.problem}`);
  return [
    heading(page, search(page, "A part of a name, or a kind")),
    data.counts && h("div.figures.classes", Object.entries(KINDS).map(count)),
    h(open ? "div.split.open" : "div", card(null, problem, list, data.counts && pager(page, data, ROWS)), open && details(page, data)),
    byNode(page, data),
  ];
}

function byNode(page, { nodes, more_nodes: more }) {
  const columns = [
    ["Node", (row) => nodeName(page, row.node)],
    ...Object.entries(COUNTS).map(([field, label]) => [label, (row) => number(row[field]), "num"]),
  ];
  return card(
    "By node",
    table(columns, nodes, { empty: "No node is running." }),
    more > 0 && note(`and ${counted(more, "more node")}`),
    nodes.some((row) => row.strong == null) && note("A dash: the node does not answer, or its version of Quorate does not count these."),
    note("Replaced and lost claims are counted since the start of each node."),
  );
}

function details(page, { open: one, is_free: isFree }) {
  if (!one) return isFree ? panel(page, "Free", note("No process has this name now.")) : panel(page, "Not known", note("There is no answer about this name yet."));
  const { holder, others } = one;
  const columns = [
    ["Host", (party) => h("span", { title: party.pid }, party.hostname ?? nodeName(page, party.node)), "host"],
    ["Process id", (party) => party.process_id ?? "–", "num"],
    holder ? ["Waited", (party) => age(party.age_s), "num"] : ["Pid", (party) => party.pid.split("/").at(-1).replace(">", ""), "num"],
  ];
  const hidden = note("Hidden, because it may hold private data. The page shows it with ", h("code", "--show-states"), ".");
  return panel(
    page,
    one.name,
    holder &&
      facts([
        ["Kind", one.kind],
        ["Node", nodeName(page, holder.node)],
        ["Host", holder.hostname ?? "–"],
        ["Process id", holder.process_id ?? "–"],
        ["Pid", holder.pid],
        ["Fence", one.fence || "–"],
        ["Age", age(holder.age_s)],
      ]),
    one.kind !== "available" && [h("h3", holder ? "Waiters, the next one first" : "Members"), table(columns, others, { empty: "None." })],
    one.count > others.length && note(`and ${number(one.count - others.length)} more`),
    one.has_metadata && [h("h3", "Metadata"), one.metadata == null ? hidden : h("pre.text", one.metadata)],
    one.command && [h("h3", "To end this claim"), h("pre.text", one.command)],
  );
}
