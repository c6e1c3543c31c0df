// What keeps failing, with the last error and the cure of each.

import { h } from "./dom.js";
import { counted, time } from "./format.js";
import { card, href, nodeName, note } from "./parts.js";

export function troubles(page, rows) {
  if (!rows?.length) return null;
  const hidden = rows.some((one) => one.error == null);
  return h(
    "div.troubles",
    card(
      "Keeps failing",
      h("ol.events", rows.map((one) => trouble(page, one))),
      hidden && note("The texts of errors may hold private data. ", h("code", "quorate status"), " shows them, and so does the page with ", h("code", "--show-states"), "."),
    ),
  );
}

function trouble(page, one) {
  const least = one.more ? "at least " : "";
  const object = ({ name, view, id }, index) => [index > 0 && ", ", h("a", { href: href({ view, filter: !name.startsWith("#") && name, open: id }) }, name)];
  const counts = [one.objects > 1 && least + counted(one.objects, "object"), one.failures > 1 && least + counted(one.failures, "failure")];
  return h(
    "li.critical",
    h("time", time(one.since, page.doc.at)),
    h(
      "div",
      h("div.line", h("strong", one.title), h("span.dim", counts.filter(Boolean).join(", ")), h("span.end", one.nodes.slice(0, 3).map((node) => [" ", nodeName(page, node)]))),
      one.names.length > 0 && h("div.names", one.names.map(object), (one.objects > one.names.length || one.more) && ", …"),
      h("div", h("code.alarm", one.error ?? one.brief), one.where && h("span.dim", ` at ${one.where}`)),
      h("div.cure", one.cure.split("`").map((part, index) => (index % 2 ? h("code", part) : part))),
    ),
  );
}
