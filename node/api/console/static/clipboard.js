// A read-only field with a Copy button.
import { button, h } from "./dom.js";
import { visible } from "./escaping.js";
import { toast } from "./messages.js";

/** Returns whether `value` was copied. Browsers provide navigator.clipboard only over HTTPS and on localhost. */
async function copy(field, value) {
  field.focus();
  field.select();
  try {
    await navigator.clipboard.writeText(value);
    return true;
  } catch {
    return document.execCommand("copy");
  }
}

/** Returns an element that shows `value`. `name` is the field's accessible name, such as "Secret key". */
export function copyField(name, value) {
  // The field shows escapes, but the keyboard and execCommand must copy the exact value too.
  const oncopy = (event) => {
    if (field.value === value) return;
    event.preventDefault();
    event.clipboardData.setData("text/plain", value);
  };
  const field = h("input", { class: "mono", readonly: true, value: visible(value), "aria-label": name, onfocus: () => field.select(), oncopy });
  return withCopyButton(name, field, value);
}

/** Like copyField, for several lines. */
export const copyText = (name, value) =>
  withCopyButton(name, h("textarea", { readonly: true, rows: value.split("\n").length, value, "aria-label": name }), value);

function withCopyButton(name, field, value) {
  const press = async (event) => {
    const pressed = event.currentTarget;
    if (!(await copy(field, value))) return toast("The browser refused to copy. The text is selected, so copy it with the keyboard.");
    pressed.focus();
    toast(`${name} copied`);
  };
  return h("div", { class: "copy" }, field, button("Copy", press, { symbol: "copy", "aria-label": `Copy ${name[0].toLowerCase()}${name.slice(1)}` }));
}
