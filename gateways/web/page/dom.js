/* DOM helpers. Text is never parsed as HTML, so a key such as <img onerror=...> is harmless. */

/** Create an element with the given properties. Each child is a DOM node or a string. */
export function el(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (name in element) element[name] = value;
    else element.setAttribute(name, value);
  }
  element.append(...children.filter((child) => child !== null && child !== ""));
  return element;
}

/** Create an SVG element from shapes, each given as [tag, attributes]. */
export function svg(viewBox, ...shapes) {
  const namespace = "http://www.w3.org/2000/svg";
  const root = document.createElementNS(namespace, "svg");
  root.setAttribute("viewBox", viewBox);
  for (const [tag, attributes] of shapes) {
    const shape = document.createElementNS(namespace, tag);
    for (const [name, value] of Object.entries(attributes)) shape.setAttribute(name, value);
    root.append(shape);
  }
  return root;
}

/** Set an element's text only if it changed, to avoid reflows and screen reader announcements. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Like `replaceChildren`, but changes only what differs, which keeps the focus, selected text and
    open <details>. An element is reused only for one with the same tag and `data-key`. */
export function updateChildren(parent, children) {
  children.forEach((child, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(child);
    else if (isSameKind(old, child)) updateNode(old, child);
    else old.replaceWith(child);
  });
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

const isSameKind = (one, other) =>
  one.nodeName === other.nodeName && one.dataset?.key === other.dataset?.key;

function updateNode(old, wanted) {
  if (old.nodeType === Node.TEXT_NODE) return setText(old, wanted.textContent);
  for (const name of new Set([...old.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name);
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  updateChildren(old, [...wanted.childNodes]);
}

export const byId = (id) => document.getElementById(id);
