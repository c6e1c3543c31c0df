// Builds elements, and updates the page in place, so that focus, selection and scrolling survive an update.
// Strings always become text nodes: names come from the cluster, and must never be read as HTML.

const SVG = new Set(["svg", "circle", "text", "title"]);
const UNPRINTABLE = /(?![\n\t])[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu;

/** h("td.num", {title: "…"}, children…). The attributes are optional. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.filter(Boolean).join(" "));
  if (children[0]?.constructor === Object) {
    for (const [name, value] of Object.entries(children.shift())) {
      if (value !== false && value != null) set(element, name, value === true ? "" : value);
    }
  }
  element.append(...present(children));
  return element;
}

/** Make the children of `parent` equal to these. An element with `data-own` keeps its content. */
export function update(parent, ...children) {
  const wanted = present(children).map((child) => (child instanceof Node ? child : new Text(child)));
  wanted.forEach((next, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(next);
    else if (old.nodeName !== next.nodeName || old.id !== next.id) old.replaceWith(next);
    else if (old instanceof Text) old.data === next.data || (old.data = next.data);
    else if (!old.hasAttribute("data-own")) merge(old, next);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function merge(old, next) {
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) set(old, name, value);
  const value = next.value;
  update(old, [...next.childNodes]);
  if (old.matches("input, select") && old !== document.activeElement) old.value = value;
}

function set(element, name, value) {
  if (name === "style") element.style.cssText = value; // the content security policy forbids the attribute
  else element.setAttribute(name, name === "title" ? printable(value) : value);
}

function present(children) {
  return children.flat(Infinity).filter((child) => child != null && child !== false && child !== "").map(printable);
}

/** Escapes the characters of a text that are invisible, or that would reverse the text after them. */
function printable(value) {
  if (typeof value !== "string") return value;
  return value.replace(UNPRINTABLE, (one) => `\\u${one.charCodeAt(0).toString(16).padStart(4, "0")}`);
}
