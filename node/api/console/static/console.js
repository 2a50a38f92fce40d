/* The console's main module, loaded by every page.

HOW TO ADD A PAGE

1. Add a module to node/api/console/pages, like cluster_pages.py, and list it in PAGES in node/api/console/app.py. It defines
     NAVIGATION   its menu entries, each with the permission that makes it visible
     add_pages    its routes, each of which authorizes the request and renders a template
2. The template extends layout.html and defines the blocks `title`, `here` (the path of its menu entry) and `main`.
   The blocks `styles` and `module` (its script) are optional:
     {% block module %}<script type="module" blocking="render" src="{{ base }}/static/locks.js"></script>{% endblock %}
   `blocking` keeps the browser from showing buttons before their handlers exist, when a click would be lost.
3. The server renders the initial content. Simple forms and buttons need no script:
     <form data-api="POST /admin/v1/users">                   sends its fields as JSON; {name} in the path is a field
     <button data-api="DELETE /admin/v1/…" data-confirm="…">  confirms first; data-typed="NAME" requires typing NAME
     data-body='{"json": 1}'   data-then="/next/page"   data-done="Toast text"   data-key="Title above a new account's key"
     <button data-dialog="ID">                                opens the form in <template id="ID">; see groups.html
     <form data-edits>                                        is not submitted unless it was changed
     <div data-refresh="/cluster/part">                       reloads every two seconds, and shows its age if that fails
     <time datetime="2026-12-22T18:00:00Z">                   is shown in the user's time zone
   To create something, a page has one button at the top right that opens a dialog. Show a control only if the server
   would allow its request: templates test that with `may`, and with `read_only` for a standby.
4. Page scripts use these helpers, which treat strings as text and never as HTML:
     dom.js       h("tr", {class: "x"}, "text", element), icon("trash")
     escaping.js  visible(text) escapes control characters; h() does it itself, and so do templates, except with `| exact`
     http.js      call("GET", "/api/…") returns JSON or throws an ApiError; it adds the CSRF token and a timeout
     base.js      consoleUrl("/buckets") for links and navigation, as `base` in templates
     messages.js  showError(error), toast("Saved"), confirmAction({...}), dialog(title, content), formDialog(...)
     format.js    bytes, count, plural, when, duration
     live.js      autoRefresh(element, read)
   console.css has the components: table in .scroll, form.stack, form.row, .badge, .tabs, .card, .facts, .panel.
   The content security policy blocks inline scripts and styles.
*/
import { consoleUrl } from "./base.js";
import { call } from "./http.js";
import { replaceFragment } from "./fragments.js";
import { localise } from "./format.js";
import { showKey } from "./keys.js";
import { autoRefresh } from "./live.js";
import { showError, clearErrors, confirmAction, dialog, formButtons, toast, unchanged } from "./messages.js";
import { adoptSession } from "./session.js";

// ---- forms and buttons: data-api="METHOD /path/{field}" ---------------------------------------------
async function send(element, fields) {
  const { api, confirm, typed, body, key, done, then } = element.dataset;
  const [method, template] = api.split(/ (.*)/);
  if (confirm && !(await confirmAction({ text: confirm, typed, action: element.textContent.trim() }))) return;
  const path = template.replace(/\{(\w+)\}/g, (_, name) => {
    const value = fields[name];
    delete fields[name];
    return encodeURIComponent(value);
  });
  const sent = body ? JSON.parse(body) : Object.keys(fields).length ? fields : undefined;
  clearErrors();
  const response = await call(method, path, sent);
  if (path === "/api/login") adoptSession(response.csrf);
  if (key) {
    element.closest("dialog")?.close();
    await showKey(key, response.display_name, response);
    location.reload();
  } else if (then) {
    location.assign(consoleUrl(then));
  } else {
    const live = document.querySelector("[data-refresh]");
    if (done) toast(done);
    if (live) live.dispatchEvent(new Event("refresh"));
    else location.reload();
  }
}

async function sendOnce(element, fields, button) {
  button.disabled = true;
  try {
    await send(element, fields);
  } catch (error) {
    showError(error);
  } finally {
    button.disabled = false;
  }
}

document.addEventListener("submit", (event) => {
  const form = event.target;
  if (!form.dataset.api) return;
  event.preventDefault();
  const untouched = [...form.querySelectorAll("input, textarea")].every((field) => field.value === field.defaultValue);
  if ("edits" in form.dataset && untouched) return unchanged();
  sendOnce(form, Object.fromEntries(new FormData(form)), event.submitter ?? form.querySelector("button"));
});

document.addEventListener("click", (event) => {
  const button = event.target.closest("button[data-api]");
  if (button) sendOnce(button, {}, button);
});

// ---- dialogs that create something: data-dialog="ID of a template" -----------------------------------
for (const opener of document.querySelectorAll("button[data-dialog]")) {
  opener.addEventListener("click", () => {
    const template = document.getElementById(opener.dataset.dialog);
    const shown = dialog(opener.textContent.trim(), document.importNode(template.content, true), { kind: template.className });
    shown.querySelector("form[data-api]").append(formButtons("Create"));
    shown.querySelector("input").focus();
    shown.dispatchEvent(new Event("dialog-opened", { bubbles: true }));
  });
}

// ---- auto-refreshing fragments -----------------------------------------------------------------------
for (const part of document.querySelectorAll("[data-refresh]")) {
  autoRefresh(part, async () => {
    const html = await call("GET", part.dataset.refresh, undefined, { timeout: 5000 });
    replaceFragment(part, html); // safe: the console's templates escape all values
    localise(part);
  });
}
localise(document);
