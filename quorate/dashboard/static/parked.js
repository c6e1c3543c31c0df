// The parked states of the object whose card is open, and what has become of earlier ones.

import { h } from "./dom.js";
import { time } from "./format.js";
import { card, note } from "./parts.js";

export function parked(page, found) {
  if (!found?.waiting.length && !found?.events.length) return null;
  const line = (prefix) => (one) =>
    h(
      `li.${one.level}`,
      h("time", one.at == null ? "earlier" : prefix + time(one.at, page.doc.at)),
      h("div", h("strong", one.text), h("span.dim", ` — ${one.reason}`)),
    );
  return h(
    "div.parked",
    card(
      "Parked states",
      found.waiting.length ? h("ol.events", found.waiting.map(line("since "))) : note("None is parked now."),
      found.events.length > 0 && [h("h3", "What has happened"), h("ol.events", found.events.map(line("")))],
    ),
  );
}
