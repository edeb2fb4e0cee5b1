// Building blocks of the page. Keys, documents and reasons come from callers, so strings only ever become text nodes.
import { messageOf } from "./api.js";

/** @param {Content} content @returns {(Node | string)[]} */
const flatten = (content) => (Array.isArray(content) ? content.flatMap(flatten) : content ? [content] : []);

/** @param {string} selector A tag with an optional id and classes, such as "p#age.dim". @param {Content[]} content */
export function element(selector, ...content) {
  const [name, ...classes] = selector.split(".");
  const [tag, id] = name.split("#");
  const made = document.createElement(tag);
  if (id) made.id = id;
  made.classList.add(...classes);
  for (const child of flatten(content)) made.append(child);
  return made;
}

/** @param {string} tag @param {Record<string, string | number>} attributes @param {Content[]} content */
export function shape(tag, attributes, ...content) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value));
  made.append(...flatten(content));
  return made;
}

/**
 * Replaces only the children that differ, so that a refresh keeps selections, focus and scroll positions.
 * @param {Node} target @param {Content[]} content
 */
export function show(target, ...content) {
  const wanted = [...element("div", content).childNodes];
  const present = [...target.childNodes];
  for (const extra of present.slice(wanted.length)) extra.remove();
  wanted.forEach((child, index) => {
    const old = present[index];
    if (!old) target.appendChild(child);
    else if (old instanceof HTMLElement && child instanceof HTMLElement && old.dataset.shard && isSame(old, child))
      update(old, child);
    else if (!old.cloneNode().isEqualNode(child.cloneNode())) old.replaceWith(child);
    else if (!old.isEqualNode(child)) show(old, [...child.childNodes]);
  });
}

/** @param {HTMLElement} one @param {HTMLElement} other */
const isSame = (one, other) => one.dataset.shard === other.dataset.shard;

/** A shard's bar changes with each refresh, and must keep the focus. @param {HTMLElement} old @param {HTMLElement} wanted */
function update(old, wanted) {
  Object.assign(old, { className: wanted.className, title: wanted.title });
  old.style.cssText = wanted.style.cssText;
  show(old, [...wanted.childNodes]);
}

/** @param {Content[]} content */
export const note = (...content) => element("p.dim", content);

/** @param {unknown} error */
export const warning = (error) => element("p.warn", messageOf(error));

/** @param {string} title @param {Content} content @param {Content} [aside] */
export const card = (title, content, aside) =>
  element("section", element("div.title", element("h2", title), aside), content);

/** @param {Record<string, string>} figures */
export const tiles = (figures) =>
  Object.entries(figures).map(([name, value]) => element("div", name, element("b", value)));

/** @param {string} name A service, or SERVICE/KEY. @param {Record<string, string>} [parameters] */
export function address(name, parameters = {}) {
  const query = String(new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)));
  return `#${encodeURIComponent(name).replace("%2F", "/")}${query && "?"}${query}`;
}

/** @param {string} name @param {Content} [label] @param {Record<string, string>} [parameters] */
export const link = (name, label = name, parameters = {}) =>
  Object.assign(element("a", label), { href: address(name, parameters) });

/** Returns false if there are no rows. @param {string[]} heads @param {Content[][]} rows @param {string} [classes] */
export function table(heads, rows, classes = "") {
  /** @param {string} tag @param {Content[]} cells */
  const row = (tag, cells) =>
    element(
      "tr",
      heads.map((_, index) => element(tag, cells[index] ?? element("span.dim", "–"))),
    );
  return (
    rows.length > 0 &&
    element(
      "div.scroll",
      element(
        `table${classes}`,
        row("th", heads),
        rows.map((cells) => row("td", cells)),
      ),
    )
  );
}
