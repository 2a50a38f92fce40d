// What a bucket may hold, as two fields.
import { h } from "./dom.js";

const GIB = 2 ** 30;

export const quotaFields = ({ size_bytes = 0, objects = 0 } = {}) => h(
  "div", { class: "row" },
  h("label", {}, "Most GiB", h("input", { name: "quota_gib", type: "number", min: 0, step: "any", value: size_bytes ? size_bytes / GIB : "", placeholder: "no limit" })),
  h("label", {}, "Most objects", h("input", { name: "quota_objects", type: "number", min: 0, step: 1, value: objects || "", placeholder: "no limit" })),
);

export const readQuota = (form) => ({
  size_bytes: Math.round(Number(form.elements.quota_gib?.value ?? 0) * GIB),
  objects: Number(form.elements.quota_objects?.value ?? 0),
});
