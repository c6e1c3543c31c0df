// The view of the entities, and the entities that the filter of the singletons finds.

import { h } from "./dom.js";
import { age, counted, number, time } from "./format.js";
import { messages } from "./outbox.js";
import { action, card, facts, figure, heading, href, link, nodeName, note, panel, search, table } from "./parts.js";
import { parked } from "./parked.js";
import { story } from "./story.js";

const OLD_S = 30; // from which on the age of the counts is shown
const COLUMNS = [
  ["Key", (row) => row.key, "name.key"],
  ["Class", (row) => row.class, "fill"],
];

const problems = (data) => [data.problem, ...data.missing].filter(Boolean).map((text) => h("p.problem", text));

export function entities(page, data) {
  const { filter = "", kind = "", after, open } = page.place;
  const one = (each) => {
    const chosen = each.class === kind;
    const least = each.missing.length ? "≥ " : "";
    const place = { ...page.place, kind: !chosen && each.class, after: "" };
    return h(
      "a",
      { href: href(place), "aria-current": chosen && "true", title: each.missing.join("\n") || null },
      figure(each.class, least + number(each.count), "", `${least}${number(each.running)} running, ${counted(each.partitions, "partition")}`),
    );
  };
  const none = filter ? "No key begins with this." : "There are no entities here.";
  const list = table(COLUMNS, data.rows ?? [], {
    opens: (row) => href({ ...page.place, open: row.id }),
    selected: (row) => row.id === open,
    empty: !data.problem && !data.missing.length && (data.rows && !data.next ? none : data.rows ? "None on this page." : "Looking…"),
  });
  const step = (text, to, possible) => (possible ? link(page, { after: to }, text) : h("span", text));
  const steps = h("span.choice", step("First", "", after), step("Next", data.next, data.next));
  const failing = messages(page, data.outbox);
  return [
    heading(page, search(page, "A key, or its beginning")),
    data.classes?.length > 0 && h("div.figures.classes", data.classes.map(one)),
    data.classes?.[0]?.age_s > OLD_S && h("p.note.counted", `Counted ${age(data.classes[0].age_s)} ago.`),
    !open && failing && h("div.undelivered", card("Undelivered messages", failing)),
    h(
      open ? "div.split.open.even" : "div",
      h("div.beside", parked(page, data.parked), story(page, data.story), card(null, list, problems(data), (after || data.next) && h("span.pager", h("span.dim", "In the order of partitions"), steps))),
      open && (data.open ? entity(page, data.open, data.open_problem, failing) : absent(page, data.open_problem, data.parked?.waiting.length > 0)),
    ),
  ];
}

/** The entities whose keys begin with the filter of another view. */
export function matchingEntities(page, found) {
  if (!found?.rows?.length) return null;
  const place = { view: "entities", filter: page.place.filter };
  const list = table(COLUMNS, found.rows, { opens: (row) => href({ ...place, open: row.id }) });
  return card("Entities", list, problems(found), found.next && h("span.pager", h("a", { href: href(place) }, "Show more")));
}

function absent(page, problem, isParked) {
  if (problem) return panel(page, "Not known", note(problem));
  return isParked ? panel(page, "Not running", note("This entity has no saved state yet.")) : panel(page, "Gone", note("There is no such entity."));
}

function entity(page, one, problem, failing) {
  const details = (each) =>
    [each.method !== each.name && `calls ${each.method}`, each.every_s != null && `every ${age(each.every_s)}`, each.tries > 0 && `tried ${counted(each.tries, "time")}`, each.error];
  const reminder = (each) =>
    h(
      "li.plain",
      h("time", time(each.at, page.doc.at)),
      h("div", h("strong", each.name), h("div.dim", details(each).filter(Boolean).join(", "))),
    );
  const warning = `The ${one.class} ${one.key} stops, and its state and its reminders are deleted for good. Its outbox is still delivered. A later message starts it again, empty.`;
  const more = one.reminder_count - one.reminders.length;
  return panel(
    page,
    one.key,
    problem && h("p.problem", `This may be out of date: ${problem}`),
    facts([
      ["Class", one.class],
      ["Phase", h(`span.badge.${one.running ? "ok" : "plain"}`, one.running ? "running" : "not running")],
      ["Owner", nodeName(page, one.owner)],
      ["Fence", one.fence ?? "–"],
      ["Partition", one.partition],
      one.version > 0 && ["State version", one.version],
    ]),
    h("div.actions", action(page, "Delete", { action: "delete-entity", id: one.id, confirm: one.key, warning })),
    failing && [h("h3", "Undelivered messages"), failing],
    h("h3", "Reminders"),
    one.reminders.length ? h("ol.events", one.reminders.map(reminder)) : note("None."),
    more > 0 && note(`and ${number(more)} later ones`),
    h("h3", "State, as last saved"),
    stateOf(one),
  );
}

function stateOf(one) {
  if (one.state_hidden) return note("Hidden, because it may hold private data. The page shows states with ", h("code", "--show-states"), " or ", h("code", "show_states=True"), ".");
  const cut = one.omitted > 0 && note(`${number(one.omitted)} more values or rows are left out. `, h("code", "quorate entities"), " shows more.");
  return [one.state == null ? !cut && note("Nothing is saved.") : h("pre.text", one.state), cut];
}
