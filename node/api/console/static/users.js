// The Create user and Create access key dialogs.
import { h } from "./dom.js";
import { call } from "./http.js";
import { keyFields, showKey } from "./keys.js";
import { formDialog } from "./messages.js";

const FILTER_FROM = 9; // a shorter list fits without scrolling

/** Returns {element, read} for choosing any of `names`. If the list is incomplete, other names can be typed. */
function nameChooser(title, { names, complete }) {
  if (complete && !names.length) return { element: null, read: () => [] };
  const what = title.toLowerCase();
  const boxes = names.map((value) => h("input", { type: "checkbox", value }));
  const labels = boxes.map((box) => h("label", { class: "check" }, box, box.value));
  const filter = names.length >= FILTER_FROM && h("input", {
    type: "search", placeholder: `Filter ${what}`, "aria-label": `Filter ${what}`,
    // Chosen names stay visible, so that the form never grants something that it does not show.
    oninput: () => boxes.forEach((box, at) => { labels[at].hidden = !box.checked && !box.value.toLowerCase().includes(filter.value.trim().toLowerCase()); }),
    onkeydown: (event) => event.key === "Enter" && event.preventDefault(),
  });
  const typed = h("input", { autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
  return {
    element: h(
      "fieldset", { class: "key-fields" }, h("legend", {}, title), filter,
      names.length > 0 && h("div", { class: "options" }, labels),
      !complete && h("label", {}, `Names of ${what} that are not listed`, typed, h("span", { class: "hint" }, "Separate names with spaces.")),
    ),
    read: () => [...boxes.filter((box) => box.checked).map((box) => box.value), ...typed.value.split(/\s+/).filter(Boolean)],
  };
}

/** Opens a form. `send` creates something, and `then` receives the response once the form is closed. */
function openForm(title, fields, send, then) {
  formDialog(title, fields, "Create", async (_, shown) => {
    const made = await send();
    shown.close();
    await then(made);
  });
}

document.getElementById("create-user")?.addEventListener("click", (event) => {
  const choices = JSON.parse(event.currentTarget.dataset.choices);
  const name = h("input", { name: "name", required: true, maxlength: 64, autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
  const [policies, groups, key] = [nameChooser("Policies", choices.policies), nameChooser("Groups", choices.groups), keyFields()];
  const keyPart = h("fieldset", { class: "plain" }, key.element);
  const withKey = h("input", { type: "checkbox", checked: choices.key, onchange: () => { keyPart.hidden = keyPart.disabled = !withKey.checked; } });
  const fields = [
    h("label", {}, "User name", name), policies.element, groups.element,
    choices.key && [h("label", { class: "check" }, withKey, h("span", {}, "Create an access key", h("small", {}, "The user needs one for S3 and for this console."))), keyPart],
  ];
  const send = () => call("POST", "/admin/v1/users", { name: name.value, policies: policies.read(), groups: groups.read(), key: withKey.checked ? key.read() : null });
  openForm("Create user", fields, send, async (user) => {
    if (user.key) await showKey(`User ${user.name} created`, user.name, user.key);
    location.reload();
  });
});

document.getElementById("create-key")?.addEventListener("click", (event) => {
  const { user, shown } = event.currentTarget.dataset;
  const key = keyFields();
  openForm(`Create an access key for ${shown}`, key.element, () => call("POST", `/admin/v1/users/${encodeURIComponent(user)}/keys`, key.read()), async (made) => {
    await showKey("Access key created", shown, made);
    location.reload();
  });
});
