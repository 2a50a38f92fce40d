// The form fields of a new access key, and the dialog that shows its secret once.
import { copyField } from "./clipboard.js";
import { button, h } from "./dom.js";
import { local } from "./format.js";
import { dialog } from "./messages.js";

const DAY_S = 86_400;
const LIFETIMES = [["Never", ""], ["In 1 day", 1], ["In 7 days", 7], ["In 30 days", 30], ["In 90 days", 90], ["In 1 year", 365], ["On a date…", "date"]];

/** Returns {element, read}. `read` returns the admin API's request for a key. */
export function keyFields() {
  const plain = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  const name = h("input", { maxlength: 128, placeholder: "Optional", autocomplete: "off" });
  const date = h("input", { type: "datetime-local", required: true, disabled: true, max: "9999-01-01T00:00" });
  const dateLabel = h("label", { hidden: true }, "Expiry date (your time zone)", date);
  const lifetime = h("select", { onchange: () => { dateLabel.hidden = date.disabled = lifetime.value !== "date"; } }, LIFETIMES.map(([text, value]) => h("option", { value }, text)));
  const id = h("input", { maxlength: 128, placeholder: "Generated", ...plain });
  const secret = h("input", { maxlength: 128, placeholder: "Generated", ...plain });
  const expiry = () => {
    if (lifetime.value === "date") return new Date(date.value).getTime() / 1000;
    return lifetime.value ? Math.round(Date.now() / 1000) + Number(lifetime.value) * DAY_S : null;
  };
  return {
    element: h(
      "div", { class: "key-fields" },
      h("div", { class: "pair" }, h("label", {}, "Key name", name), h("label", {}, "Expires", lifetime)),
      dateLabel,
      h("details", {}, h("summary", {}, "Choose the credentials yourself"), h("div", { class: "pair" }, h("label", {}, "Access key", id), h("label", {}, "Secret key", secret))),
    ),
    read: () => ({ name: name.value.trim(), expires_s: expiry(), access_key: id.value, secret_key: secret.value }),
  };
}

/** Saves the key in the format that `mc alias import` reads. */
function download(owner, url, key) {
  const content = { url, accessKey: key.access_key, secretKey: key.secret_key, api: "s3v4", path: "auto" };
  const href = URL.createObjectURL(new Blob([`${JSON.stringify(content, null, 2)}\n`], { type: "application/json" }));
  h("a", { href, download: `${owner}-credentials.json` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Shows a new key of the user or account `owner`. Resolves when the dialog is closed. */
export function showKey(title, owner, key) {
  const url = document.querySelector('meta[name="s3-url"]').content;
  const fields = [["Access key", key.access_key], ["Secret key", key.secret_key], ["S3 endpoint", url]];
  const shown = dialog(title, h(
    "div", { class: "key-fields" },
    h("p", { class: "warn" }, "Copy or download the secret key now. It is shown only once."),
    fields.map(([name, value]) => h("div", {}, h("b", { "aria-hidden": "true" }, name), copyField(name, value))),
    h("p", { class: "dim" }, key.name ? `The key “${key.name}” ` : "The key ", key.expires_s ? `expires on ${local(key.expires_s)}.` : "never expires."),
    h("div", { class: "choices" }, button("Download", () => download(owner, url, key), { symbol: "download" }), button("Done", () => shown.close(), { kind: "" })),
  ));
  shown.querySelector(".choices button").focus();
  return new Promise((resolve) => shown.addEventListener("close", resolve));
}
