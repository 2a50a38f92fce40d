// The dialog that creates a link to one object, which works without a login until it expires.
import { copyField } from "./clipboard.js";
import { h } from "./dom.js";
import { local } from "./format.js";
import { call } from "./http.js";
import { showError, dialog } from "./messages.js";
import { api } from "./s3.js";

export function share(bucket, { key, name }) {
  const lasts = h("select", {}, [["1 hour", 3600], ["1 day", 86_400], ["7 days", 604_800]].map(([text, value]) => h("option", { value }, text)));
  const save = h("input", { type: "checkbox" });
  const result = h("div", { hidden: true });
  const make = async (event) => {
    event.preventDefault();
    try {
      const { url, expires_s } = await call("POST", `${api(bucket)}/links`, { key, expires_s: Number(lasts.value), save: save.checked });
      result.replaceChildren(copyField("Link", url), h("p", { class: "hint" }, `Anyone with this link (a presigned URL) can read the object until ${local(expires_s)}, or until your credentials expire or are revoked.`));
      result.hidden = false;
      result.querySelector("input").focus();
    } catch (error) {
      showError(error);
    }
  };
  dialog(`Share ${name}`, h(
    "form", { class: "stack", onsubmit: make },
    h("label", {}, "Expires after", lasts),
    h("label", { class: "check" }, save, "Download the object instead of displaying it"),
    result,
    h("div", { class: "choices" }, h("button", {}, "Create link")),
  ));
}
