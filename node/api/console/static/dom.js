// Builds DOM elements. Strings always become text nodes, so an object key can never inject markup.
import { consoleUrl } from "./base.js";

/** h("a", {href: "/", class: "x", onclick: f}, "text", element, null) */
export function h(name, properties = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (value === undefined || value === null || value === false) continue;
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (key === "value" || key === "checked") element[key] = value;
    else element.setAttribute(key, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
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

/** Returns a function that reads an input. An untouched input yields `stored`, even if it cannot hold that text (a line break). */
export function tracked(input, stored) {
  const shown = input.value;
  return () => (input.value === shown ? stored : input.value);
}
