// What the console says and asks: problems, short messages, dialogs.
import { button, h, icon } from "./dom.js";

// ---- problems: they stay until they are closed or something works ------------------------------------
const place = () => document.querySelector("dialog[open]:last-of-type > .inside") ?? document.getElementById("problems");

/** Shows an error with what to do, in the dialog that is open if there is one. */
export function complain(error) {
  if (error?.name === "AbortError") return;
  const told = [error.code, error.request && `request ${error.request}`].filter(Boolean).join(" · ");
  settled();
  const problem = h(
    "div",
    { class: "problem", role: "alert" },
    icon("warning"),
    h("div", {}, h("strong", {}, error.message), error.advice && h("p", {}, error.advice), told && h("small", {}, told)),
    button("Close", () => problem.remove(), { kind: "bare small", symbol: "close", alone: true }),
  );
  place().prepend(problem);
  problem.scrollIntoView({ block: "nearest" });
}

/** Nothing is wrong any more. */
export function settled() {
  for (const problem of document.querySelectorAll(".problem")) problem.remove();
}

// ---- short messages ------------------------------------------------------------------------------------
const TOAST_MS = 5000;

/** Something was done. It goes by itself, so it says nothing that one has to read; `more`: {action, onclick}. */
export function toast(text, more) {
  const all = document.getElementById("toasts");
  const act = more && button(more.action, () => (one.remove(), more.onclick()), { kind: "quiet small" });
  const one = h("div", { class: "toast" }, icon("check"), h("span", {}, text), act);
  all.append(one);
  all.hidePopover();
  all.showPopover(); // above whatever dialog is open
  setTimeout(() => {
    one.remove();
    if (!all.children.length) all.hidePopover();
  }, more ? 2 * TOAST_MS : TOAST_MS);
}

/** Tells the user that a form was saved untouched. Returns false, which stands for "nothing was stored". */
export function unchanged() {
  toast("No changes to save");
  return false;
}

// ---- dialogs -------------------------------------------------------------------------------------------
/** Opens at once; gone when it is closed. `kind`: "wide", or "panel" for one at the side. */
export function dialog(title, content, { kind = "" } = {}) {
  const close = () => shown.close();
  const id = `dialog-${document.querySelectorAll("dialog").length}`;
  const shown = h(
    "dialog",
    { class: kind, "aria-labelledby": id },
    h("header", {}, h("h2", { id }, title), button("Close", close, { kind: "bare", symbol: "close", alone: true })),
    h("div", { class: "inside" }, content),
  );
  document.body.append(shown);
  shown.addEventListener("close", () => shown.remove());
  shown.addEventListener("click", (event) => event.target === shown && kind === "panel" && close());
  shown.showModal();
  return shown;
}

/** Asks before something is done; `typed` is a name that has to be typed for it. */
export function sure({ title = "Are you sure?", text, action = "Delete", typed = "" }) {
  return new Promise((resolve) => {
    let agreed = false;
    const go = h("button", { class: "danger sure", disabled: Boolean(typed) }, action);
    const name = typed && h("input", {
      required: true, autocomplete: "off", spellcheck: "false",
      oninput: (event) => { go.disabled = event.target.value !== typed; },
    });
    const form = h(
      "form",
      { class: "stack", onsubmit: (event) => { event.preventDefault(); agreed = true; shown.close(); } },
      h("p", {}, text),
      typed && h("label", {}, "Type ", h("code", {}, typed), " to go on", name),
      h("div", { class: "choices" }, button("Cancel", () => shown.close()), go),
    );
    const shown = dialog(title, form);
    (name || go).focus();
    shown.addEventListener("close", () => resolve(agreed));
  });
}
