// The form fields of a bucket quota.
import { h } from "./dom.js";

const GIB = 2 ** 30;

/** Zero means no limit, so a positive size is at least one byte. */
const toBytes = (gib) => (gib > 0 ? Math.max(1, Math.round(gib * GIB)) : 0);

/** Returns the shortest decimal number of GiB that is saved as exactly `size` bytes. Ten places resolve one byte. */
function toGib(size) {
  const candidates = Array.from({ length: 11 }, (_, places) => (size / GIB).toFixed(places));
  return candidates.find((text) => toBytes(Number(text)) === size) ?? candidates.at(-1);
}

export const quotaFields = ({ size_bytes = 0, objects = 0 } = {}) => h(
  "div", { class: "row" },
  h("label", {}, "Size limit (GiB)", h("input", { name: "quota_gib", type: "number", min: 0, step: "any", value: size_bytes ? toGib(size_bytes) : "", placeholder: "No limit" })),
  h("label", {}, "Object limit", h("input", { name: "quota_objects", type: "number", min: 0, step: 1, value: objects || "", placeholder: "No limit" })),
);

export const readQuota = (form) => ({
  size_bytes: toBytes(Number(form.elements.quota_gib?.value ?? 0)),
  objects: Number(form.elements.quota_objects?.value ?? 0),
});
