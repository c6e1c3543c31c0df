// The story of the object whose card is open.

import { h } from "./dom.js";
import { time } from "./format.js";
import { card, nodeName, note } from "./parts.js";

export function story(page, found) {
  if (!found) return null;
  const line = (one, index) =>
    h(
      `li.${one.level}.${one.inner ? "inner" : ""}.${one.kind === "message" ? "first" : ""}`,
      h("time", `${time(one.at)}.${String(Math.floor((one.at % 1) * 1000)).padStart(3, "0")}`),
      h("span", one.node !== found.lines[index - 1]?.node && nodeName(page, one.node)),
      h("span.dim.num", one.message > 0 && `#${one.message}`),
      h("code", one.text),
      h("span.dim.timing", one.timing),
    );
  return h(
    "div.story",
    card(
      "Story, since this card was opened",
      found.missing.map((why) => h("p.problem", `This may be incomplete: ${why}`)),
      found.lines.length ? h("div.latest", h("ol", found.lines.map(line))) : note("It does not run now. Its messages appear here as they come."),
      found.values_hidden && note("Values are hidden. The page shows them with ", h("code", "--show-states"), " or ", h("code", "show_states=True"), "."),
    ),
  );
}
