// Asks the node which actions to offer. It decides again when the user acts; see offered_actions.py.
import { h } from "./dom.js";
import { call } from "./http.js";

/** Returns the set of those S3 `operations` that the user may be allowed, on the object `key` or below `prefix`. */
export async function offered(bucket, operations, { key = "", prefix = "" } = {}) {
  const query = new URLSearchParams([["bucket", bucket], ["key", key], ["prefix", prefix], ...operations.map((name) => ["operation", name])]);
  const found = await call("GET", `/api/permissions?${query}`).catch(() => ({ operations })); // unknown, so offer them all
  return new Set(found.operations);
}

/** Returns the set of operations that the server rendered into `element`. */
export const offeredOn = (element) => new Set(element.dataset.offered.split(" "));

/** Turns a form into a display of its values, for a user who may not save it. */
export function readOnly(form) {
  for (const each of form.querySelectorAll("button, .choices")) each.remove();
  for (const each of form.querySelectorAll("input, textarea")) each.readOnly = true;
  for (const each of form.querySelectorAll("select, [type=checkbox]")) each.disabled = true;
  const shown = h("div", { class: "stack" }, [...form.children]);
  return shown.querySelector("input, select, textarea") ? shown : h("p", { class: "dim" }, "None");
}
