// Error messages, toasts and dialogs.
import { button, h, icon } from "./dom.js";

// ---- errors: shown until dismissed or the next action ----------- ------------------------------------
const place = () => document.querySelector("dialog[open]:last-of-type > .inside") ?? document.getElementById("problems");

/** Shows an error with its advice, inside the open dialog if there is one. */
export function showError(error) {
  if (error?.name === "AbortError") return;
  const details = [error.code, error.request && `request ${error.request}`].filter(Boolean).join(" · ");
  clearErrors();
  const problem = h(
    "div",
    { class: "problem", role: "alert" },
    icon("warning"),
    h("div", {}, h("strong", {}, error.message), error.advice && h("p", {}, error.advice), details && h("small", {}, details)),
    button("Close", () => problem.remove(), { kind: "bare small", symbol: "close", alone: true }),
  );
  place().prepend(problem);
  problem.scrollIntoView({ block: "nearest" });
}

/** Removes all error messages, but not the notice that a page is out of date. */
export function clearErrors() {
  for (const problem of document.querySelectorAll(".problem:not([role=status])")) problem.remove();
}

// ---- toasts -------- ------------------------------------------------------------------------------------
const TOAST_MS = 5000;

/** Briefly confirms an action, so it must not carry essential information. `more` adds a button: {action, onclick}. */
export function toast(text, more) {
  const all = document.getElementById("toasts");
  const act = more && button(more.action, () => (one.remove(), more.onclick()), { kind: "quiet small" });
  const one = h("div", { class: "toast" }, icon("check"), h("span", {}, text), act);
  all.append(one);
  all.hidePopover();
  all.showPopover(); // raises it above any open dialog
  setTimeout(() => {
    one.remove();
    if (!all.children.length) all.hidePopover();
  }, more ? 2 * TOAST_MS : TOAST_MS);
}

/** Reports that a submitted form had no changes. Returns false, which stands for "nothing was stored". */
export function unchanged() {
  toast("No changes to save");
  return false;
}

// ---- dialogs -------------------------------------------------------------------------------------------
/** Opens a modal dialog that is removed when closed. `kind` is "wide", or "panel" for a side panel. */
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

/** Returns the buttons at the end of a dialog's form. */
export const formButtons = (action) =>
  h("div", { class: "choices" }, button("Cancel", (event) => event.target.closest("dialog").close()), h("button", {}, action));

/** Opens a form that passes its FormData to `submit`, and then closes. After an error it stays open with its values. */
export function formDialog(title, fields, action, submit) {
  const buttons = formButtons(action), go = buttons.lastElementChild;
  async function onsubmit(event) {
    event.preventDefault();
    go.disabled = true;
    clearErrors();
    try {
      await submit(new FormData(event.target), shown);
      shown.close();
    } catch (error) {
      showError(error);
    }
    go.disabled = false;
  }
  const shown = dialog(title, h("form", { class: "stack", onsubmit }, fields, buttons));
  shown.querySelector("input:not([type=checkbox])")?.focus();
  return shown;
}

/** Resolves to whether the user confirms an action. If `typed` is set, they must type that text. */
export function confirmAction({ title = "Are you sure?", text, action = "Delete", typed = "" }) {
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
      typed && h("label", {}, "Type ", h("code", {}, typed), " to confirm", name),
      h("div", { class: "choices" }, button("Cancel", () => shown.close()), go),
    );
    const shown = dialog(title, form);
    (name || go).focus();
    shown.addEventListener("close", () => resolve(agreed));
  });
}
