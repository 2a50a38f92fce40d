// Builds DOM elements. Strings always become text nodes, so an object key can never inject markup.
// Control characters in text and labels are shown as escapes. Values, links and data attributes stay exact.
import { consoleUrl } from "./base.js";
import { restoreHidden, visible } from "./escaping.js";

const LABELS = new Set(["title", "aria-label", "alt"]);

/** h("a", {href: "/", class: "x", onclick: f}, "text", element, null) */
export function h(name, properties = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (value === undefined || value === null || value === false) continue;
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (key === "value" || key === "checked") element[key] = value;
    else if (LABELS.has(key)) element.setAttribute(key, visible(String(value)));
    else element.setAttribute(key, value === true ? "" : value);
  }
  const present = children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false);
  element.append(...present.map((child) => (typeof child === "string" ? visible(child, name === "pre") : child)));
  return element;
}

const SVG = "http://www.w3.org/2000/svg";

/** Returns an icon from icons.svg. Screen readers ignore it, so give its button a text or an aria-label. */
export function icon(name) {
  const svg = document.createElementNS(SVG, "svg");
  svg.setAttribute("class", "icon");
  svg.setAttribute("aria-hidden", "true");
  const use = document.createElementNS(SVG, "use");
  use.setAttribute("href", consoleUrl(`/static/icons.svg#${name}`));
  svg.append(use);
  return svg;
}

/** Returns a button. With `alone`, only the icon is visible and `label` is its accessible name. */
export function button(label, onclick, { kind = "quiet", symbol = "", alone = false, ...more } = {}) {
  const labels = alone ? { "aria-label": label, title: label } : {};
  return h("button", { type: "button", class: kind, onclick, ...labels, ...more }, symbol && icon(symbol), alone ? null : label);
}

/** Escapes an input's control characters, and returns a function that reads its exact text. An untouched input yields `stored`. */
export function tracked(input, stored) {
  const multiline = input.type === "textarea";
  // An input drops the line breaks of its value, so `stored` is the better source.
  const original = multiline || input.type === "text" ? String(stored ?? input.value) : "";
  if (visible(original, multiline) !== original) input.value = visible(original, multiline);
  const shown = input.value;
  return () => (input.value === shown ? stored : restoreHidden(input.value, original, multiline));
}
