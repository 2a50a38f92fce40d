// A read-only field with a Copy button.
import { button, h } from "./dom.js";
import { toast } from "./messages.js";

/** Returns whether the field's text was copied. Browsers provide navigator.clipboard only over HTTPS and on localhost. */
async function copy(field) {
  field.focus();
  field.select();
  try {
    await navigator.clipboard.writeText(field.value);
    return true;
  } catch {
    return document.execCommand("copy");
  }
}

/** Returns an element that shows `value`. `name` is the field's accessible name, such as "Secret key". */
export function copyField(name, value) {
  const field = h("input", { class: "mono", readonly: true, value, "aria-label": name, onfocus: () => field.select() });
  const press = async (event) => {
    const pressed = event.currentTarget;
    if (!(await copy(field))) return toast("The browser refused to copy. The text is selected, so copy it with the keyboard.");
    pressed.focus();
    toast(`${name} copied`);
  };
  return h("div", { class: "copy" }, field, button("Copy", press, { symbol: "copy", "aria-label": `Copy ${name[0].toLowerCase()}${name.slice(1)}` }));
}
