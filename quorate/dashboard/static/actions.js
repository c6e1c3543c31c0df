// The dialog in which an operator confirms an action, by typing its object again and giving a reason.

import { h, update } from "./dom.js";
import { request } from "./stream.js";

export function confirmAction({ text, warning, confirm, nodes, ...target }, user) {
  const dialog = document.querySelector("dialog");
  const field = (label, input) => h("label", h("span", label), input);
  const result = h("p", { role: "alert" });
  const submit = h("button.danger", { disabled: true }, text);
  const close = h("button", { type: "button" }, "Cancel");
  const form = h(
    "form",
    h("h2", { id: "action-title" }, text),
    h("p", warning),
    nodes && field("To", h("select", { name: "to" }, Object.entries(nodes).map(([value, name]) => h("option", { value }, name)))),
    field(["Type ", h("code", confirm), " to confirm"], h("input", { name: "confirmed", autocomplete: "off", autocapitalize: "off" })),
    field(`Why? This is logged with your name, ${user}`, h("input", { name: "why", autocomplete: "off", maxlength: 500 })),
    result,
    h("div.actions", close, submit),
  );
  form.oninput = () => (submit.disabled = form.elements.confirmed.value !== confirm || !form.elements.why.value.trim());
  close.onclick = () => dialog.close();
  form.onsubmit = async (event) => {
    event.preventDefault();
    submit.remove();
    form.oninput = null;
    form.onsubmit = (again) => again.preventDefault();
    update(close, "Close");
    update(result, "Working…");
    try {
      const response = await request("actions", { body: { ...target, ...Object.fromEntries(new FormData(form)) } });
      update(result, (await response.json()).done);
    } catch (error) {
      result.className = "problem";
      update(result, error instanceof TypeError ? "The connection was lost. It is not known whether the action was carried out." : error.message);
    }
    close.focus();
  };
  dialog.replaceChildren(form);
  dialog.showModal();
}
