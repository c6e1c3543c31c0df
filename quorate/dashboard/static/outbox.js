// The messages of outboxes that fail or were refused.

import { h } from "./dom.js";
import { counted, time } from "./format.js";
import { action, note } from "./parts.js";

export function messages(page, outbox) {
  if (!outbox?.rows.length) return null;
  return [
    h("ol.events.messages", outbox.rows.map((one) => message(page, one))),
    outbox.more && note("There are more. ", h("code", "quorate outbox"), " lists them."),
    outbox.missing.map((why) => h("p.problem", `This may be incomplete: ${why}`)),
  ];
}

function message(page, one) {
  const what = `${one.method} from ${one.class ?? "singleton"} ${one.sender} to ${one.to}`;
  const button = (text, name, warning) => action(page, text, { action: name, id: one.id, confirm: one.method, warning: `The message ${what} ${warning}` });
  const again = one.error_type === "PartlyDone" ? "runs again, although a part of its changes is saved." : "is sent again now.";
  return h(
    "li.plain",
    h("time", time(one.saved_at, page.doc.at)),
    h(
      "div",
      h("strong", what),
      (one.args || one.kwargs) && h("div", h("code", [one.args, one.kwargs].filter(Boolean).join(" "))),
      h("div.dim", [`${one.state} after ${counted(one.attempts, "attempt")}`, one.error_type, one.error].filter(Boolean).join(": ")),
      h(
        "div.actions",
        button("Retry", "retry-message", again),
        button("Drop", "drop-message", "is given up for good. The sender is not told, and an earlier attempt may have had its effect."),
      ),
    ),
  );
}
