// Scripts of the identity pages: list filtering, the policy simulator, and the editor's autocomplete and validation.
import { call } from "./http.js";
import { showError } from "./messages.js";
import { h } from "./dom.js";

const MAX_SUGGESTIONS = 50;
const DEBOUNCE_MS = 400;

let words;
/** Returns the actions, condition keys and resources to suggest. They are fetched on first use. */
function loadCompletions() {
  words ??= call("GET", "/admin/v1/policies/words").catch(() => ({ actions: [], conditions: [], resources: [] }));
  return words;
}

// ---- lists --------------------------------------------------------------------------------------------
for (const field of document.querySelectorAll("[data-filter]")) {
  field.addEventListener("input", () => {
    const text = field.value.trim().toLowerCase();
    for (const row of document.querySelectorAll("main tbody tr")) row.hidden = !row.textContent.toLowerCase().includes(text);
  });
}
document.addEventListener("change", ({ target }) => {
  if (!target.dataset.into) return;
  const field = document.getElementById(target.dataset.into);
  field.value = target.value;
  field.dispatchEvent(new Event("replaced"));
});

// ---- simulator -- ------------------------------------------------------------------------------------------
const MEANING = {
  allowed: ["good", "Allowed"],
  explicitDeny: ["bad", "Denied (explicit deny)"],
  implicitDeny: ["warn", "Denied (no matching allow)"],
};
function setUpSimulator(form) {
  const result = form.querySelector("output");
  form.addEventListener("focusin", async () => {
    const found = await loadCompletions();
    for (const [id, values] of [["actions", found.actions], ["resources", found.resources]]) {
      document.getElementById(id).replaceChildren(...values.map((value) => h("option", { value })));
    }
  }, { once: true });
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const { action, resource, who } = Object.fromEntries(new FormData(form));
    const text = document.getElementById("document")?.value;
    const name = form.dataset.name || who || "";
    const question = { kind: form.dataset.simulate || "user", name, actions: [action], resources: resource ? [resource] : [] };
    if (text !== undefined) question.document = text;
    try {
      const { decisions } = await call("POST", "/admin/v1/policies/simulate", question);
      const [kind, meaning] = MEANING[decisions[0].decision];
      result.replaceChildren(h("span", { class: `badge ${kind}` }, meaning));
    } catch (error) {
      result.replaceChildren();
      showError(error);
    }
  });
  form.addEventListener("input", () => result.replaceChildren());
}

// ---- the editor ---------------------------------------------------------------------------------------------
/** Returns the start and the key path of the JSON string that contains the caret, or null if there is none. */
export function stringAt(text, caret) {
  const around = []; // the keys of the objects and lists that are open
  let key = "", begin = -1;
  for (let at = 0; at < caret; at += 1) {
    const sign = text[at];
    if (begin >= 0) {
      if (sign === "\\") at += 1;
      else if (sign === '"') {
        if (/^\s*:/.test(text.slice(at + 1))) key = text.slice(begin, at);
        begin = -1;
      }
    } else if (sign === '"') begin = at + 1;
    else if (sign === "{" || sign === "[") {
      around.push(key);
      key = "";
    } else if (sign === "}" || sign === "]") {
      around.pop();
      key = "";
    } else if (sign === ",") key = "";
  }
  return begin < 0 ? null : { begin, path: [...around, key] };
}

/** Returns the valid values for the string at a key path. */
export function completionsFor(found, path) {
  const key = path.findLast((each) => each) ?? "";
  if (/^(Not)?Action$/.test(key)) return found.actions;
  if (/^(Not)?Resource$/.test(key)) return found.resources;
  if (key === "Effect") return ["Allow", "Deny"];
  const asksFor = path.includes("Condition") && key !== "Condition" && !key.includes(":"); // below an operator
  return asksFor ? found.conditions : [];
}

let text, choices, check; // the elements of the editor, on its page or in the open dialog

function close() {
  choices.hidden = true;
  text.setAttribute("aria-expanded", "false");
  text.removeAttribute("aria-activedescendant");
}

function choose(option) {
  for (const each of choices.children) each.setAttribute("aria-selected", each === option);
  text.setAttribute("aria-activedescendant", option.id);
  option.scrollIntoView({ block: "nearest" });
}

function acceptSuggestion(option) {
  const place = stringAt(text.value, text.selectionStart);
  const rest = text.value.slice(text.selectionStart).match(/^[^"\n]*/)[0].length;
  text.setRangeText(option.textContent, place.begin, text.selectionStart + rest, "end");
  close();
  text.dispatchEvent(new Event("input"));
  close();
}

async function showSuggestions() {
  const found = await loadCompletions();
  const place = stringAt(text.value, text.selectionStart);
  const typed = place ? text.value.slice(place.begin, text.selectionStart).toLowerCase() : "";
  const fits = place ? completionsFor(found, place.path).filter((each) => each.toLowerCase().includes(typed) && each.toLowerCase() !== typed) : [];
  if (!fits.length) return close();
  fits.sort((one, other) => other.toLowerCase().startsWith(typed) - one.toLowerCase().startsWith(typed));
  choices.replaceChildren(...fits.slice(0, MAX_SUGGESTIONS).map((each, at) =>
    h("li", { role: "option", id: `choice-${at}`, onmousedown: (event) => { event.preventDefault(); acceptSuggestion(event.target); } }, each)));
  const line = text.value.slice(0, text.selectionStart).split("\n").length;
  const height = parseFloat(getComputedStyle(text).lineHeight);
  choices.style.top = `${text.offsetTop + 6 + line * height - text.scrollTop}px`;
  choices.hidden = false;
  text.setAttribute("aria-expanded", "true");
  choose(choices.firstElementChild);
}

async function validate() {
  const asked = text.value;
  let result;
  try {
    JSON.parse(asked);
    const { doubts } = await call("POST", "/admin/v1/policies/check", { document: asked });
    if (asked.includes(":::BUCKET")) doubts.push("Replace BUCKET with the name of a bucket");
    result = doubts.length ? h("span", { class: "warn" }, `${doubts.join(". ")}.`) : h("span", { class: "good" }, "The policy is valid.");
  } catch (error) {
    result = h("span", { class: "bad" }, error.message);
  }
  if (asked === text.value) check.replaceChildren(result);
}

function setUpEditor() {
  let timer;
  validate();
  text.addEventListener("replaced", validate);
  text.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(validate, DEBOUNCE_MS);
    showSuggestions();
  });
  text.addEventListener("blur", close);
  text.addEventListener("click", close);
  text.addEventListener("keydown", (event) => {
    if (choices.hidden) return;
    const chosen = choices.querySelector("[aria-selected=true]");
    if (event.key === "Escape") close();
    else if (event.key === "Enter" || event.key === "Tab") acceptSuggestion(chosen);
    else if (event.key === "ArrowDown") choose(chosen.nextElementSibling ?? choices.firstElementChild);
    else if (event.key === "ArrowUp") choose(chosen.previousElementSibling ?? choices.lastElementChild);
    else return;
    event.preventDefault();
  });
}

function setUp() {
  document.querySelectorAll("[data-simulate]").forEach(setUpSimulator);
  [text, choices, check] = ["document", "choices", "check"].map((id) => document.getElementById(id));
  if (text && !text.readOnly) setUpEditor();
}

setUp();
document.addEventListener("dialog-opened", setUp);
