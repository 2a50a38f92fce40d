/* The fields of one rule in a settings form.

A field is {name, label, hint, start, options, when, ...attributes of its input}. `options` makes it a list: an object
{value: text}, or a function of the stored rule and the form's context. `when(rule)` returns whether the field applies. */
import { button, h, tracked } from "./dom.js";

/** Returns the values of a rule that the user has just added. */
export const newRule = (fields) => Object.fromEntries(fields.map(({ name, start, options }) => [name, start ?? (options ? Object.keys(options)[0] ?? "" : "")]));

function control({ name, options, ...attributes }, rule, context) {
  const value = rule[name] ?? "";
  if (!options) return h("input", { name, value, autocomplete: "off", spellcheck: "false", ...attributes });
  const listed = Object.entries(typeof options === "function" ? options(rule, context) : options);
  // A list without the stored value would show its first option instead, and save it.
  if (!listed.some(([each]) => each === value)) listed.push([value, value]);
  return h("select", { name, ...attributes }, listed.map(([each, text]) => h("option", { value: each, selected: each === value }, text)));
}

/** Returns an element whose `read()` returns `rule` with the user's edits. `what` names a rule that can be removed. */
export function ruleFields(fields, rule, what, context) {
  const rows = fields.map(({ label, hint, when, start, ...field }) => {
    const input = control(field, rule, context);
    const element = h("label", {}, label, input, hint && h("span", { class: "hint" }, hint));
    return { name: field.name, when, input, element, value: tracked(input, rule[field.name] ?? "") };
  });
  const labels = rows.map((row) => row.element);
  const element = what
    ? h("fieldset", {}, h("legend", { class: "sr-only" }, what), h("div", { class: "rule" }, labels, button(`Remove this ${what}`, () => element.remove(), { kind: "danger small wide" })))
    : h("div", { class: "rule" }, labels);
  element.read = () => ({ ...rule, ...Object.fromEntries(rows.map((row) => [row.name, row.value()])) });
  const showApplicable = () => {
    const now = element.read();
    for (const row of rows) row.element.hidden = row.input.disabled = Boolean(row.when) && !row.when(now);
  };
  element.addEventListener("input", showApplicable);
  showApplicable();
  return element;
}
