// The views. Each turns the `data` of its document into elements, and answers one question.

import { chart } from "./charts.js";
import { h } from "./dom.js";
import { entities, matchingEntities } from "./entities.js";
import { age, bytes, counted, number, percent, placed, seconds, time } from "./format.js";
import { jobs } from "./jobs.js";
import { names } from "./names.js";
import {
  ROWS, action, badge, card, colourOf, facts, figure, heading, href, levelOf, link, measured, nodeBadge, nodeChoice, nodeName, note,
  orders, pager, panel, search, short, table,
} from "./parts.js";
import { pools } from "./pools.js";
import { parked } from "./parked.js";
import { story } from "./story.js";
import { troubles } from "./troubles.js";

export const VIEWS = {
  now: { title: "Now", question: "Is it broken, and since when?", draw: now },
  singletons: { title: "Singletons", question: "Where is it, who had it, and why did it move?", draw: singletons },
  jobs: { title: "Jobs", question: "Did it run, and when will it run again?", draw: jobs },
  entities: { title: "Entities", question: "Where is this key, and what does it hold?", draw: entities },
  nodes: { title: "Nodes", question: "Which one is sick?", draw: nodes },
  processes: { title: "Processes", question: "What is stuck?", draw: processes },
  ring: { title: "Ring", question: "Is the load even, and what would move?", draw: ring },
  store: { title: "Store", question: "Can it write, and is there room?", draw: store },
  drain: { title: "Before you drain", question: "What would happen without this node?", draw: drain },
  pools: { title: "Pools", question: "Are there enough runners, and do they boot?", draw: pools },
  names: { title: "Names", question: "Who holds it, and who waits?", draw: names },
};

function now(page, { census, nodes, events, troubles: failures, jobs: ofJobs, pools: ofPools, entities: classes }) {
  const count = (state, label, level) => {
    const [all, partitions] = [census.states[state], census.partition_states?.[state] ?? 0];
    const shown =
      partitions && partitions === all
        ? figure(label, number(all), level, `partition${all === 1 ? "" : "s"} of entities`)
        : figure(label, number(all - partitions), all ? level : "zero", partitions > 0 && `singletons, and ${counted(partitions, "partition")} of entities`);
    return h("a", { href: href({ view: "singletons", filter: state }) }, shown);
  };
  const event = (one) =>
    h(
      `li.${one.level ?? levelOf(one.kind)}`,
      h("time", time(one.at, page.doc.at)),
      h(
        "div",
        h("strong", one.text),
        h("span.dim", ` — ${one.reason}`),
        one.names.length > 0 && h("div.names", one.names.join(", "), one.count > one.names.length && ", …"),
      ),
    );
  const node = (row) =>
    h(
      "li",
      h("div.line", nodeName(page, row.node), h("span.dim", row.role), h("span.end", nodeBadge(row))),
      h("div.dim", placed(row.owned, row.partitions)),
      row.problem && h("div.problem", row.problem),
    );
  const sum = (field) => classes.reduce((all, one) => all + one[field], 0);
  const badJobs = ["failed", "late"].filter((trouble) => ofJobs?.[trouble]).map((trouble) => `${number(ofJobs[trouble])} ${trouble}`);
  const failing = ofPools?.failing.length;
  const least = classes?.some((one) => one.missing.length) ? "≥ " : "";
  return [
    heading(page),
    h(
      "div.figures",
      count("running", "running", ""),
      count("moving", "moving", "warning"),
      count("waiting", "without an owner", "warning"),
      count("failing", "failing to start", "critical"),
      count("paused", "paused", ""),
      ofJobs?.jobs > 0 && h("a", { href: "#jobs" }, figure("jobs", number(ofJobs.jobs), badJobs.length ? "critical" : "", badJobs.join(", "))),
      ofPools?.pools > 0 && h("a", { href: "#pools" }, figure("runners", number(ofPools.runners), failing ? "critical" : "", failing ? `${counted(failing, "pool")} failing` : `in ${counted(ofPools.pools, "pool")}`)),
      classes?.length > 0 && h("a", { href: "#entities" }, figure("entities", least + number(sum("count")), "", `${least}${number(sum("running"))} running`)),
    ),
    troubles(page, failures),
    h(
      "div.split",
      card("Events", events.length ? h("ol.events", events.map(event)) : note("Nothing has happened since this history began.")),
      card("Nodes", h("ul.nodes", nodes.map(node))),
    ),
  ];
}

function singletons(page, data) {
  const since = (row) => (row.since == null ? h("span.dim", "earlier") : time(row.since, page.doc.at));
  const columns = [
    ["Name", (row) => (row.partition ? h("span.dim", { title: "A share of the entities of this class. They have one owner, and move together." }, row.name) : row.name), "name"],
    ["Owner", (row) => nodeName(page, row.owner)],
    ["Fence", (row) => row.fence || "–", "num.wide"],
    ["Phase", (row) => h("span", { title: row.problem }, badge(row.phase))],
    ["Since", since, "num.wide"],
    ["Restarts", (row) => number(row.restarts), "num.wide"],
    ["Mailbox", measured("mailbox", number), "num.wide"],
    ["Checkpoint age", (row) => age(row.checkpoint_age_s), "num.wide"],
  ];
  const { filter = "", open } = page.place;
  const list = table(columns, data.rows, {
    opens: (row) => href({ ...page.place, open: row.id }),
    selected: (row) => row.id === open,
    empty: filter ? "No singleton matches the filter." : "There are no singletons here.",
  });
  return [
    heading(page, search(page, "Name, key, node or state"), orders(page, { changed: "Last changed", name: "Name", state: "Trouble first" })),
    h(
      open ? "div.split.open" : "div",
      h("div.beside", parked(page, data.parked), story(page, data.story), card(null, list, pager(page, data, ROWS, data.partitions > 0 && `: ${placed(data.total, data.partitions)}`))),
      open && (data.open ? singleton(page, data.open) : panel(page, "Gone", note("This singleton does not exist any more."))),
    ),
    matchingEntities(page, data.entities),
  ];
}

function singleton(page, one) {
  const target = { id: one.id, confirm: one.name };
  const change = (each) =>
    h(
      `li.${each.owner ? "plain" : "warning"}`,
      h("time", each.at == null ? "earlier" : time(each.at, page.doc.at)),
      h("div", nodeName(page, each.owner), each.owner && h("span.dim", ` fence ${each.fence}`), h("div.dim", each.reason)),
    );
  const process = one.process != null && h("a", { href: href({ view: "processes", node: one.owner, open: one.process }) }, "Show the process");
  return panel(
    page,
    one.name,
    one.problem && h("p.problem", one.problem),
    facts([
      ["Class", one.class],
      ["Phase", badge(one.phase)],
      ["Owner", [nodeName(page, one.owner), " ", process]],
      one.assigned !== one.owner && ["Assigned to", nodeName(page, one.assigned)],
      one.pin && ["Pinned to", nodeName(page, one.pin)],
      ["Restarts", number(one.restarts)],
      ["Mailbox", number(one.mailbox)],
      ["Checkpoint", one.checkpoint_age_s == null ? "none by this owner" : `${age(one.checkpoint_age_s)} ago`],
    ]),
    h(
      "div.actions",
      action(page, "Move", { action: "move", ...target, nodes: page.doc.nodes, warning: "It moves with its state, and stays pinned to that node." }),
      one.pin && action(page, "Unpin", { action: "unpin", ...target, warning: "The cluster chooses its node again." }),
      !one.partition &&
        (one.phase === "paused"
          ? action(page, "Resume", { action: "resume", ...target, warning: "It starts again from its saved state." })
          : action(page, "Pause", { action: "pause", ...target, warning: "It stops until it is resumed. Its state is kept, and messages wait." })),
    ),
    h("h3", "Owners over time"),
    owners(page, one.changes),
    h("ol.events", one.changes.toReversed().map(change)),
  );
}

/** A bar for each ownership, in the lane of its node. */
function owners(page, changes) {
  const end = page.doc.at;
  const first = changes.find((each) => each.at != null)?.at ?? end - 60;
  const start = changes[0]?.at == null ? first - Math.max(end - first, 1) / 8 : first;
  const place = (at) => (100 * ((at ?? start) - start)) / Math.max(end - start, 0.001);
  const bar = (each, index) => {
    const [from, to] = [place(each.at), index + 1 < changes.length ? place(changes[index + 1].at) : 100];
    const colour = each.owner ? colourOf(page, each.owner) : "--warning";
    return h("i", { style: `left: ${from}%; width: ${to - from}%; background: var(${colour})`, title: each.reason });
  };
  const lane = (node) => [nodeName(page, node), h("div.lane", changes.map((each, index) => each.owner === node && bar(each, index)))];
  const scale = h("div.scale", h("span", time(start, end)), h("span", "now"));
  return changes.length > 0 && h("div.lanes", [...new Set(changes.map((each) => each.owner))].map(lane), h("span"), scale);
}

function nodes(page, data) {
  const cordon = (row) => {
    const [text, warning] = row.state === "cordoned" ? ["Uncordon", "It gets singletons again."] : ["Cordon", "It keeps its singletons, and gets no others."];
    return row.state !== "lost" && !row.unreached && action(page, text, { action: text.toLowerCase(), node: row.node, confirm: short(page, row.node), warning });
  };
  const columns = [
    ["Node", (row) => nodeName(page, row.node)],
    ["State", nodeBadge],
    ["Role", (row) => row.role],
    ["Host", (row) => row.hostname ?? "–", "host"],
    ["PID", (row) => String(row.process_id ?? "–"), "num"],
    ["Version", (row) => row.version ?? "–", "wide"],
    ["Singletons", (row) => number(row.owned - row.partitions), "num"],
    ...(data.rows.some((row) => row.partitions) ? [["Partitions", (row) => number(row.partitions), "num"]] : []),
    ["Loop delay", measured("loop_delay_s", seconds), "num"],
    ["Fsync p99", measured("fsync_p99_s", seconds), "num"],
    ["Behind", measured("behind", number), "num"],
    ["Unsaved", measured("oldest_unsaved_s", age), "num"],
    ["Clock skew", measured("skew_s", seconds), "num"],
    ["Session left", (row) => seconds(row.session_left_s), "num"],
    ...(new Set(data.rows.map((row) => row.grace_s).filter((grace) => grace != null)).size > 1 ? [["Grace", (row) => (row.grace_s ? `${row.grace_s} s` : "–"), "num"]] : []),
    ["Memory", (row) => bytes(row.memory_bytes), "num"],
    ...(page.settings.actions ? [["", cordon, "num"]] : []),
  ];
  const problems = data.rows.filter((row) => row.problem).map((row) => h("p.problem", `${short(page, row.node)}: ${row.problem}`));
  const unreached = data.rows.filter((row) => row.unreached).map((row) => note(`${short(page, row.node)}: ${row.unreached}`));
  return [
    heading(page),
    card(null, table(columns, data.rows, { empty: "There are no nodes on this page." }), problems, unreached, data.total > ROWS && pager(page, data, ROWS)),
    h(data.rows.length > HALF_GRID ? "div" : "div.halves", card("Who hears whom", hears(page, data)), card("Loop delay", perNode(page, data.rows, "loop_delay_s"))),
  ];
}

function perNode(page, rows, field) {
  const lines = rows.slice(0, 8).map((row) => ({ label: short(page, row.node), colour: colourOf(page, row.node), value: row[field] }));
  return chart(field, page.doc.at, lines, seconds);
}

const HALF_GRID = 10; // nodes whose grid fits into half of the page
const HEARD = {
  yes: ["✓", "ok", "hears it"],
  relayed: ["↷", "warning", "only through another node"],
  silent: ["✕", "critical", "silence"],
  closed: ["!", "warning", "link closed, cannot reconnect"],
  "no link": ["·", "plain", "no link"],
  unknown: ["?", "plain", "no answer from this node"],
};

function hears(page, { hears: grid, rows: nodes }) {
  const names = Object.keys(grid);
  const gone = nodes.filter((row) => row.state === "lost" && row.level === "plain").map((row) => row.node); // their silence is no trouble
  const numbered = names.some((node) => short(page, node).length > 2);
  const column = (peer, index) => h("th", { scope: "col", title: peer }, numbered ? index + 1 : nodeName(page, peer));
  const row = (node, index) => h("th", { scope: "row" }, numbered && h("span.ordinal", index + 1), nodeName(page, node));
  const cell = (node, peer) => {
    if (node === peer) return h("td");
    const [mark, level, meaning] = HEARD[grid[node]?.[peer] ?? "unknown"];
    return h("td", h(`span.mark.${gone.includes(node) || gone.includes(peer) ? "plain" : level}`, { title: `${short(page, node)} about ${short(page, peer)}: ${meaning}` }, mark));
  };
  const head = h("tr", h("th.dim", "row hears column"), names.map(column));
  const rows = names.map((node, index) => h("tr", row(node, index), names.map((peer) => cell(node, peer))));
  const legend = Object.values(HEARD).map(([mark, level, meaning]) => h("span", h(`span.mark.${level}`, mark), meaning));
  return [h("div.scroll", h("table.grid", h("thead", head), h("tbody", rows))), h("div.legend", legend)];
}

function processes(page, data) {
  const columns = [
    ["Process", (row) => [row.name ?? row.class, h("span.dim", ` ${row.id}`)], "name"],
    ["Class", (row) => row.class, "wide"],
    ["Status", (row) => row.status, "wide"],
    ["Mailbox", measured("mailbox", number), "num"],
    ["On the loop", measured("loop_share", percent), "num"],
    ["Memory, about", (row) => bytes(row.memory_bytes), "num"],
  ];
  const place = { ...page.place, node: data.node };
  const list = table(columns, data.rows, {
    opens: (row) => href({ ...place, open: row.id }),
    selected: (row) => String(row.id) === place.open,
    empty: data.problem ? `${short(page, data.node)} does not answer: ${data.problem}` : "Measuring…",
  });
  return [
    heading(page, nodeChoice(page, "Node", data.node), orders(page, { mailbox: "Mailbox", time: "Time on the loop", memory: "Memory" })),
    h(
      place.open ? "div.split.open" : "div",
      card(null, list, data.rows.length > 0 && h("span.pager.dim", `The top ${data.rows.length} of ${number(data.total)}`)),
      place.open && (data.open ? process({ ...page, place }, data.open) : panel(page, "Gone", note("This process has exited, or its node does not answer."))),
    ),
  ];
}

function process(page, one) {
  const relative = (other) => (other.id == null ? other.pid : link(page, { open: other.id }, `${other.name ?? other.class} ${other.id}`));
  const more = (shown, all) => all > shown.length && h("li.dim", `and ${number(all - shown.length)} more`);
  const below = h("li", h("strong", one.name ?? one.class), h("ul", one.children.map((child) => h("li", relative(child))), more(one.children, one.child_count)));
  const tree = one.supervisors.reduceRight((inner, parent) => h("li", relative(parent), h("ul", inner)), below);
  const warning = `${one.name ?? one.class} on ${short(page, page.place.node)} is killed, and loses what it has not saved. Its supervisor or the cluster may start it again.`;
  return panel(
    page,
    one.name ?? one.class,
    facts([["Pid", one.pid], ["Class", one.class], ["Status", one.status], ["Mailbox", number(one.mailbox)], one.handling && ["Handling", one.handling]]),
    h("div.actions", action(page, "Kill", { action: "kill", node: page.place.node, id: one.pid, confirm: String(one.id), warning })),
    h("h3", "Stack"),
    one.stack.length ? h("pre", one.stack.join("\n")) : note("It is not in the middle of any code."),
    h("h3", "Supervision"),
    one.supervisors.length || one.child_count ? h("ul.tree", tree) : note("It has no supervisor."),
    h("h3", "Links"),
    one.link_count ? h("ul.tree", one.links.map((other) => h("li", relative(other))), more(one.links, one.link_count)) : note("None."),
    h("h3", "State"),
    one.state ? facts(Object.entries(one.state)) : note("Hidden. The page shows only what the format_status method of a class allows."),
  );
}

function ring(page, data) {
  const all = data.arcs.reduce((sum, [, length]) => sum + length, 0);
  let turned = 0;
  const arc = ([node, length]) => {
    const style = `stroke: var(${colourOf(page, node)}); stroke-dasharray: ${length} ${all}; stroke-dashoffset: ${-turned}`;
    turned += length;
    return h(node === data.leaving ? "circle.leaving" : "circle", { r: 80, pathLength: all, transform: "rotate(-90)", style });
  };
  const owned = data.rows.reduce((sum, row) => sum + row.owned, 0);
  const label = { viewBox: "-100 -100 200 200", role: "img", "aria-label": "The hash ring, coloured by node" };
  const drawing = h("svg.ring", label, data.arcs.map(arc), h("text.big", { y: 2 }, number(owned)), h("text", { y: 20 }, "placed"));
  const most = 1.1 * Math.max(0.01, ...data.rows.flatMap((row) => [row.share, row.fair_share]));
  const bar = (row) =>
    h(
      "div.share",
      h("i", { style: `width: ${(100 * row.share) / most}%; background: var(${colourOf(page, row.node)})` }),
      h("b", { style: `left: ${(100 * row.fair_share) / most}%` }),
    );
  const columns = [
    ["Node", (row) => nodeName(page, row.node)],
    ["Weight", (row) => row.weight, "num"],
    ["Owned", (row) => number(row.owned), "num"],
    ["Share", (row) => percent(row.share), "num"],
    ["By weight", (row) => percent(row.fair_share), "num"],
    ["", bar, "fill.wide"],
  ];
  const choice = nodeChoice({ ...page, doc: { nodes: Object.fromEntries(data.rows.map(({ node }) => [node, `${short(page, node)} leaves`])) } }, "What if", data.leaving ?? "", [["", "a node joins"]]);
  return [
    heading(page),
    h(
      "div.split.reverse",
      card("Hash ring", drawing, note("A name goes to the node of its place on the ring, unless that node has more than its share.")),
      h("div", card("Share against weight", table(columns, data.rows, { empty: "No node takes singletons." })), card(choice, moves(page, data.moves))),
    ),
  ];
}

function moves(page, found) {
  if (!found) return note("Working it out…");
  const columns = [
    ["From", (move) => nodeName(page, move.from)],
    ["To", (move) => (move.to ? nodeName(page, move.to) : h("span.alarm", "nowhere"))],
    ["About", (move) => placed(move.count, move.partitions), "num"],
    ["Such as", (move) => move.names.join(", ") + (move.count > move.names.length ? ", …" : ""), "names.fill.wide"],
  ];
  return table(columns, found, { empty: "Nothing would move." });
}

function store(page, data) {
  const columns = [
    ["Node", (row) => nodeName(page, row.node)],
    ["State", nodeBadge],
    ["Role", (row) => row.role],
    ["Behind", measured("behind", number), "num"],
    ["Fsync p99", measured("fsync_p99_s", seconds), "num"],
    ["Log", (row) => bytes(row.log_bytes), "num"],
    ["Snapshot", (row) => (row.snapshot_index ? `${bytes(row.snapshot_bytes)} at ${number(row.snapshot_index)}` : row.log_bytes == null ? "–" : "none yet"), "num"],
    ["Free disk", measured("free_disk_bytes", bytes), "num"],
  ];
  const leader = data.leader && short(page, data.leader);
  const warning = "Another voter becomes the leader. Writes wait for a moment.";
  const commits = chart("commits", page.doc.at, [{ label: "commits/s", colour: "--accent", value: data.commits_per_s }], (rate) => String(+rate.toFixed(1)));
  return [
    heading(page, data.rows.length > 1 && leader && action(page, "Pass leadership on", { action: "step-down", node: data.leader, confirm: leader, warning })),
    h(
      "div.figures",
      data.term == null
        ? figure("database", data.engine)
        : [figure(`leader (${data.engine})`, leader ?? "none", leader ? "" : "critical"), figure("term", number(data.term))],
      figure("commits/s", number(data.commits_per_s)),
      figure("revision", number(data.revision)),
      figure("keys", number(data.keys)),
    ),
    card(null, table(columns, data.rows, { empty: `No node keeps a log, because the store is ${data.engine}.` })),
    h("div.halves", card("Commits per second", commits), data.rows.length > 0 && card("Fsync p99", perNode(page, data.rows, "fsync_p99_s"))),
  ];
}

function drain(page, data) {
  if (!data.node) return [heading(page, nodeChoice(page, "Node", "", [["", ""]])), card(data.verdict)];
  const name = short(page, data.node);
  const mark = { ok: "✓", warning: "!", critical: "✕" };
  const checks = data.checks.map((check) => h("li", h(`span.mark.${check.level}`, mark[check.level]), check.text));
  const warning = `${data.checks.map((check) => check.text).join(" ")} Only a restart undoes a drain.`;
  return [
    heading(page, nodeChoice(page, "Node", data.node)),
    h(
      `section.card.verdict.${data.level}`,
      h("h2", data.verdict),
      h("ul.checks", checks),
      !data.unreached && h("div.actions", action(page, `Drain ${name}`, { action: "drain", node: data.node, confirm: name, warning })),
      note("This is a dry run.", !data.unreached && [" The command is ", h("code", `quorate drain --node ${data.node}`)]),
    ),
    card("What goes where", moves(page, data.moves)),
  ];
}
