/* The console's main module: every page loads it.

HOW A PAGE IS ADDED

1. A module beside node/console/pages/rendering.py, as cluster_pages.py, has
     NAVIGATION   its links in the menu, each with the permission that shows it,
     add_pages    its routes: each asks who may see it, and renders a template.
   node/console/app.py names the module in PAGES.
2. The template extends layout.html and fills the blocks `title`, `here` (the path of its link in the menu), `main`, and
   where it needs them `styles` (a sheet of its own beside console.css) and `module` (its script):
     {% block module %}<script type="module" src="/static/locks.js"></script>{% endblock %}
3. What a page shows at once is rendered by the server. A page that only sends forms and buttons needs no script:
     <form data-api="POST /admin/v1/users">                   fields are sent as JSON; {name} in the path takes a field
     <button data-api="DELETE /admin/v1/…" data-confirm="…">  asks first; data-typed="NAME" has the name typed
     data-body='{"json": 1}'   data-then="/where/to"   data-done="What a message says"   data-show="Heading of the answer"
     <form data-edits>                                        edits stored text, and sends nothing while it is untouched
     <div data-refresh="/cluster/part">                       exchanged every two seconds; says how old it is
     <time datetime="2026-12-22T18:00:00Z">                   shown in the reader's own time zone
4. A script of its own imports what it needs. Nothing here takes HTML: text stays text.
     dom.js       h("tr", {class: "x"}, "text", element), icon("trash")
     http.js      ask("GET", "/api/…") gives JSON or raises a Fault, which says what to do; CSRF and time limits are in it
     messages.js  complain(fault), toast("Stored"), sure({...}) asks, dialog(title, content)
     format.js    bytes, count, when, ago, duration
     live.js      keepFresh(element, read): reads again and again, and says how old things are when nobody answers
   Components are in console.css: table in .scroll, form.stack, form.row, .badge, .tabs, .card, .facts, .panel.
   Without inline scripts and styles: the content security policy refuses them.
*/
import { ask } from "./http.js";
import { exchange } from "./exchange.js";
import { localise } from "./format.js";
import { keepFresh } from "./live.js";
import { complain, dialog, settled, sure, toast, unchanged } from "./messages.js";
import { h } from "./dom.js";

// ---- forms and buttons: data-api="METHOD /path/{field}" ---------------------------------------------
async function send(element, fields) {
  const { api, confirm, typed, body, show, done, then } = element.dataset;
  const [method, template] = api.split(/ (.*)/);
  if (confirm && !(await sure({ text: confirm, typed, action: element.textContent.trim() }))) return;
  const path = template.replace(/\{(\w+)\}/g, (_, name) => {
    const value = fields[name];
    delete fields[name];
    return encodeURIComponent(value);
  });
  const sent = body ? JSON.parse(body) : Object.keys(fields).length ? fields : undefined;
  settled();
  const answer = await ask(method, path, sent);
  if (show) {
    const rows = Object.entries(answer).flatMap(([name, value]) => [h("dt", {}, name), h("dd", { class: "mono" }, String(value))]);
    dialog(show, h("dl", { class: "facts" }, ...rows)).addEventListener("close", () => location.reload());
  } else if (then) {
    location.assign(then);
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
    complain(error);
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

// ---- parts that the server renders anew --------------------------------------------------------------
for (const part of document.querySelectorAll("[data-refresh]")) {
  keepFresh(part, async () => {
    const html = await ask("GET", part.dataset.refresh, undefined, { timeout: 5000 });
    exchange(part, html); // from our own templates, which escape what they are given
    localise(part);
  });
}
localise(document);
