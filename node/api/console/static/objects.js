// The object browser. It shows one folder of any size, and keeps the folder and the open object in the URL.
import { consoleUrl } from "./base.js";
import { connectBucketTasks } from "./bucket_tasks.js";
import { remove, undelete } from "./deleting.js";
import { showDetails } from "./details.js";
import { button, h, icon } from "./dom.js";
import { visible } from "./escaping.js";
import { bytes, count, local, plural } from "./format.js";
import { call, ApiError, csrfHeaders } from "./http.js";
import { showError, formDialog, clearErrors, toast } from "./messages.js";
import { moveOrCopy, rename } from "./moving.js";
import { offered, offeredOn } from "./offered.js";
import { showPublicBadge } from "./public.js";
import { address, api, LONG_MS, downloadUrl } from "./s3.js";
import { fromListing, listPage, MAX_RESULTS, Search } from "./searching.js";
import { share } from "./sharing.js";
import { markHeaders, nextOrder, parseOrder, sorted } from "./sorting.js";
import { chooseFiles, onStored, upload } from "./uploads.js";

const $ = (id) => document.getElementById(id);
const page = $("objects");
const bucket = page.dataset.bucket;
const ROW_PX = 40; // must match objects.css
const SPARE_ROWS = 30; // rendered above and below the viewport
const SORTED_ROWS = 10_000; // S3 lists by name only, so another order first loads this many entries
const sortButtons = page.querySelectorAll("[data-sort]");
const OPERATIONS = ["GetObject", "PutObject", "DeleteObject", "DeleteObjectVersion", "ListObjectVersions"];
const mayCopy = "copies" in page.dataset; // the user may write somewhere

let may = offeredOn(page); // in this folder
let search = null; // the Search whose results are listed
let view = {}; // {prefix, begin, search, deleted, sort, open}, from the URL
let listed = []; // {key, name, folder, size, modified, gone, version}, in S3's order
let entries = []; // the same, in the chosen order
let sortLimit = SORTED_ROWS;
let next = null; // the cursor of the next page; null after the last
let failure = null; // why the last page could not be read
let reading = null; // an AbortController while a page is loading
let chosen = new Map(); // by key
let lastChosen = null; // the entry where a Shift-click range starts

// ---- URL state -------------------------------------------------------------------------------------------
function viewFromUrl() {
  const query = new URLSearchParams(location.search);
  const param = (name) => query.get(name) ?? "";
  return { prefix: param("prefix"), begin: param("begin"), search: param("search"), deleted: query.has("deleted"), sort: parseOrder(param("sort")), open: param("open") };
}

const urlOf = (change) => {
  const wanted = { ...view, ...change };
  return address(consoleUrl(`/buckets/${encodeURIComponent(bucket)}`), { ...wanted, deleted: wanted.deleted && "1" });
};

function navigate(change, { replace = false } = {}) {
  history[replace ? "replaceState" : "pushState"](null, "", urlOf(change));
  applyUrl();
}

async function applyUrl(first) {
  const before = view;
  view = viewFromUrl();
  const same = ["prefix", "begin", "search", "deleted"].every((name) => before[name] === view[name]);
  if (before.prefix !== view.prefix) updateOffered(before.prefix === undefined);
  if (!same || first) {
    drawHead();
    await reload(first);
  } else if (before.sort !== view.sort) {
    drawHead();
    updateList();
  }
  if (view.open) openDetails(view.open);
  else document.querySelector("dialog.panel")?.close();
}

/** The server has rendered the answer for the first folder. */
async function updateOffered(isKnown) {
  const { prefix } = view;
  const found = isKnown ? may : await offered(bucket, OPERATIONS, { prefix });
  if (prefix !== view.prefix) return;
  const changed = OPERATIONS.some((name) => found.has(name) !== may.has(name));
  may = found;
  for (const each of page.querySelectorAll("[data-needs]")) each.hidden = !may.has(each.dataset.needs);
  if (changed) updateList();
}

function drawHead() {
  const levels = view.prefix.split("/").slice(0, -1);
  const link = (text, prefix, last) =>
    h("a", { href: urlOf({ prefix, begin: "", search: "", open: "" }), "data-prefix": prefix, "aria-current": last && "location" }, text);
  const parts = levels.map((name, at) => link(name || "(empty)", `${levels.slice(0, at + 1).join("/")}/`, at === levels.length - 1));
  const crumbs = [h("a", { href: consoleUrl("/buckets") }, "Buckets"), link(bucket, "", !levels.length), ...parts];
  $("crumbs").replaceChildren(...crumbs.flatMap((each, at) => (at ? [h("span", { "aria-hidden": "true" }, "/"), each] : [each])));
  document.title = `${visible(levels.at(-1) || bucket)} · Holdfast`;
  const { text, mode } = $("search").elements;
  text.value = view.search || view.begin;
  if (text.value) mode.value = view.search ? "search" : "begin";
  $("deleted").checked = view.deleted;
  markHeaders(sortButtons, view.sort);
}

// ---- listing, loaded on demand ------------ ------------------------------------------------------------------
const named = (key) => key.slice(view.prefix.length) || key;

function toEntries(found) {
  next = found.next;
  const objects = found.objects.filter((each) => view.deleted || each.key !== view.prefix); // the folder's marker object
  return [...found.folders.map((key) => ({ key, folder: true })), ...objects].map(withName);
}

const withName = (entry) => ({ ...entry, name: named(entry.key) });

async function runSearch() {
  const mine = (reading = new AbortController());
  const show = () => {
    if (reading !== mine) return;
    const found = search.results.slice(listed.length).map(withName);
    listed.push(...found);
    if (found.length) updateList();
    else drawSearchNotice(); // redrawing the rows could swallow a click
  };
  search = new Search(bucket, view, mine.signal, show);
  updateList();
  const error = await search.run().catch((caught) => caught);
  if (reading !== mine) return;
  show();
  reading = null;
  search.cancelled = mine.signal.aborted;
  if (error && !search.cancelled) {
    failure = error;
    if (!asksForFolder()) showError(error);
  }
  updateList();
}

function drawSearchNotice() {
  $("searching").hidden = !search || Boolean(failure);
  if (!search) return;
  $("cancel-search").hidden = !reading;
  const found = `${plural(listed.length, "result")} among ${plural(search.searched, "object")}`;
  let text = `Found ${found}.`;
  if (reading) text = `Searching… ${found} so far.`;
  else if (search.cancelled) text = `Cancelled after ${found}. There may be more.`;
  else if (search.limited) text = `Only the first ${count(MAX_RESULTS)} results are shown. Type more of the name, or search in a subfolder.`;
  $("searching").firstElementChild.textContent = text + (search.denied ? ` Skipped ${plural(search.denied, "folder")} that you may not list.` : "");
}

async function reload(first) {
  reading?.abort();
  reading = search = null;
  [listed, entries, next, failure, chosen, sortLimit] = [[], [], null, null, new Map(), SORTED_ROWS];
  if (view.search) return void runSearch();
  if (first && !view.deleted && !view.begin) listed = toEntries(fromListing(first));
  else await loadNextPage(true);
  updateList();
}

/** A policy may allow listing below some prefix only, and S3 does not report which. */
const asksForFolder = () => failure?.code === "AccessDenied" && !entries.length && !view.deleted;

async function loadNextPage(begins = false) {
  if (reading || failure || (next === null && !begins)) return;
  const mine = (reading = new AbortController());
  try {
    const found = await listPage(bucket, { prefix: view.prefix + view.begin, delimiter: "/", deleted: view.deleted, next }, mine.signal);
    if (reading !== mine) return;
    listed.push(...toEntries(found));
  } catch (error) {
    if (reading !== mine) return;
    failure = error;
    if (!asksForFolder()) showError(error);
  }
  reading = null;
  updateList();
}

// ---- virtual scrolling: only visible rows are rendered -------------------------------------------------------------
const KINDS = [[/\.(png|jpe?g|gif|webp|avif|svg|bmp|ico)$/i, "image"], [/\.(mp4|webm|mov|mkv|mp3|ogg|wav|flac|m4a)$/i, "play"], [/\.(txt|md|json|csv|log|ya?ml|xml|html?|toml|ini|py|js|css)$/i, "text"]];
const kindOf = (name) => KINDS.find(([pattern]) => pattern.test(name))?.[1] ?? "file";

function row(entry, at) {
  const { key, name, folder, gone } = entry;
  const box = h("input", { type: "checkbox", "aria-label": `Select ${name}`, checked: chosen.has(key), onclick: (event) => choose(at, event) });
  const label = h("span", { title: name }, name);
  const link = folder
    ? h("a", { class: "name folder", href: urlOf({ prefix: key, begin: "", search: "", open: "" }), "data-prefix": key }, icon("folder"), label)
    : h("a", { class: "name", href: urlOf({ open: key }), "data-open": key }, icon(kindOf(name)), label, gone && h("span", { class: "badge warn" }, "deleted"));
  const act = gone
    ? may.has("DeleteObjectVersion") && button("Restore", () => restore(entry), { kind: "quiet small", "aria-label": `Restore ${name}` })
    : !folder && may.has("GetObject") && [
      button(`Share ${name}`, () => share(bucket, entry), { kind: "bare small", symbol: "link", alone: true }),
      h("a", { class: "button bare small", href: downloadUrl(bucket, { key }), download: true, "aria-label": `Download ${name}`, title: "Download" }, icon("download")),
    ];
  return h(
    "tr",
    { "aria-rowindex": at + 2, "aria-selected": String(chosen.has(key)), class: gone && "gone" },
    h("td", { class: "box" }, box),
    h("th", { scope: "row" }, link),
    h("td", { class: "number" }, folder || gone ? "" : bytes(entry.size)),
    h("td", { class: "extra dim" }, folder ? "" : local(entry.modified)),
    h("td", { class: "extra" }, act),
  );
}

const space = (rows) => {
  const cell = h("td", { colspan: 5 });
  cell.style.height = `${rows * ROW_PX}px`;
  return h("tr", { class: "space", "aria-hidden": "true" }, cell);
};

let drawn = -1; // the first rendered row

function drawRows(force = false) {
  const top = $("rows").getBoundingClientRect().top;
  const first = Math.min(Math.max(0, Math.floor(-top / ROW_PX) - SPARE_ROWS), Math.max(0, entries.length - 1));
  const last = Math.min(entries.length, first + Math.ceil(innerHeight / ROW_PX) + 2 * SPARE_ROWS);
  if (view.sort ? listed.length < sortLimit : last >= entries.length - SPARE_ROWS) loadNextPage();
  if (!force && Math.abs(first - drawn) < SPARE_ROWS / 2) return;
  drawn = first;
  const focused = document.activeElement?.closest?.("#rows a")?.getAttribute("href");
  $("rows").replaceChildren(
    ...(first ? [space(first)] : []),
    ...entries.slice(first, last).map((entry, at) => row(entry, first + at)),
    ...(last < entries.length ? [space(entries.length - last)] : []),
  );
  if (focused) [...$("rows").querySelectorAll("a")].find((each) => each.getAttribute("href") === focused)?.focus({ preventScroll: true });
}

/** Says so while the order covers only a part of the folder. */
function drawSortNotice() {
  const loads = listed.length < sortLimit && !failure;
  $("partly-sorted").hidden = !view.sort || next === null;
  $("partly-sorted").firstElementChild.textContent = loads
    ? "Loading the folder to sort it. The order is not final."
    : `Only the first ${count(listed.length)} entries by name are sorted. This folder has more.`;
  $("sort-more").hidden = loads || Boolean(failure);
}

function describeEmpty() {
  if (search) return search.cancelled ? "Nothing was found before you cancelled." : `No name in this folder or below it contains “${visible(view.search)}”.`;
  if (view.begin) return "No objects match this prefix.";
  return view.deleted || !may.has("PutObject") ? "No objects." : "No objects. Drop files here or choose Upload.";
}

function updateList() {
  entries = sorted(listed, view.sort);
  drawSortNotice();
  drawSearchNotice();
  const some = entries.length > 0;
  $("sum").textContent = some && !search ? `${count(entries.length)}${next === null ? "" : "+"} shown` : "";
  $("rows").closest("table").setAttribute("aria-rowcount", next === null ? entries.length + 1 : -1);
  $("rows").closest("table").hidden = !some;
  $("empty").hidden = some || next !== null || Boolean(reading || failure);
  $("empty").parentElement.hidden = !some && Boolean(failure || (search && reading));
  $("ask-folder").hidden = !asksForFolder();
  $("incomplete").hidden = !failure || asksForFolder();
  $("empty").textContent = describeEmpty();
  drawRows(true);
  drawChosen();
}

// ---- selection ------- ------------------------------------------------------------------------------------------
function choose(at, event) {
  const on = event.target.checked;
  const anchor = event.shiftKey ? entries.indexOf(lastChosen) : -1;
  const [from, to] = anchor >= 0 ? [Math.min(at, anchor), Math.max(at, anchor)] : [at, at];
  for (const entry of entries.slice(from, to + 1)) on ? chosen.set(entry.key, entry) : chosen.delete(entry.key);
  lastChosen = entries[at];
  if (from !== to) drawRows(true);
  else event.target.closest("tr").setAttribute("aria-selected", String(on));
  drawChosen();
}

function drawChosen() {
  const size = [...chosen.values()].reduce((sum, each) => sum + (each.size || 0), 0);
  const rest = next !== null && chosen.size === entries.length ? " (this folder has more objects, which are not selected)" : "";
  $("chosen").hidden = !chosen.size;
  $("chosen-sum").textContent = `${count(chosen.size)} selected${size ? `, ${bytes(size)}` : ""}${rest}`;
  const live = [...chosen.values()].filter((each) => !each.gone);
  const [readable, single] = [live.length > 0 && may.has("GetObject"), chosen.size === 1];
  const movable = readable && mayCopy && may.has("DeleteObject");
  const shown = {
    share: readable && single && !live[0].folder, rename: movable && single && may.has("PutObject"), move: movable, copy: readable && mayCopy,
    delete: may.has("DeleteObject") || (view.deleted && may.has("DeleteObjectVersion")),
  };
  for (const [id, isShown] of Object.entries(shown)) $(id).hidden = !isShown;
  $("all").checked = chosen.size > 0 && chosen.size === entries.length;
  $("all").indeterminate = chosen.size > 0 && chosen.size < entries.length;
}

/** Returns the selection. Search results may include both a folder and something in it, which counts once. */
function selection() {
  const all = [...chosen.values()];
  const folders = search ? all.filter((each) => each.folder) : [];
  return all.filter((entry) => !folders.some((each) => each !== entry && entry.key.startsWith(each.key)));
}

const liveSelection = () => selection().filter((each) => !each.gone);

$("all").addEventListener("change", (event) => {
  chosen = new Map(event.target.checked ? entries.map((entry) => [entry.key, entry]) : []);
  drawRows(true);
  drawChosen();
});
$("clear").addEventListener("click", () => {
  chosen.clear();
  drawRows(true);
  drawChosen();
});
$("zip").addEventListener("click", async () => {
  const there = liveSelection();
  const keys = (folders) => there.filter((each) => Boolean(each.folder) === folders).map((each) => each.key);
  const wanted = JSON.stringify({ prefix: view.prefix, keys: keys(false), folders: keys(true) });
  const action = `${api(bucket)}/zip`;
  clearErrors();
  $("zip").disabled = true;
  try {
    await call("POST", action, new URLSearchParams({ chosen: wanted, check: "1" }).toString(), { type: "application/x-www-form-urlencoded", timeout: LONG_MS });
  } catch (error) {
    return showError(error);
  } finally {
    $("zip").disabled = false;
  }
  if (there.length === 1 && !there[0].folder) return location.assign(downloadUrl(bucket, { key: there[0].key }));
  // Submit a form, so that the browser streams the response to disk.
  const field = (name, value) => h("input", { type: "hidden", name, value });
  const form = h("form", { method: "post", action: consoleUrl(action), hidden: true }, field("csrf", csrfHeaders()["X-CSRF-Token"]), field("chosen", wanted));
  document.body.append(form);
  form.submit();
  form.remove();
});
$("delete").addEventListener("click", async () => {
  if (await remove(bucket, selection(), reload, { purge: view.deleted })) reload();
});
$("share").addEventListener("click", () => share(bucket, liveSelection()[0]));
$("rename").addEventListener("click", async () => (await rename(bucket, liveSelection()[0])) && reload());
for (const action of ["Move", "Copy"]) {
  $(action.toLowerCase()).addEventListener("click", async () => (await moveOrCopy(action, bucket, view.prefix, liveSelection())) && reload());
}

async function restore(entry) {
  try {
    await undelete(bucket, entry.key, entry.version);
    toast(`${entry.name} restored`);
    reload();
  } catch (error) {
    showError(error);
  }
}

// ---- details panel ------------------------------------------------------------------------------------------------
function openDetails(key) {
  if (document.querySelector("dialog.panel")) return;
  const panel = showDetails(bucket, key, () => reload(), mayCopy);
  panel.addEventListener("close", () => view.open && navigate({ open: "" }));
}

// ---- new folders and uploads ----------------------------------------------------------------------------------------------------
async function createFolder(key) {
  if (key === `${view.prefix}/`) throw new ApiError("A folder name cannot consist of slashes only.");
  const taken = new ApiError(`A folder named ${named(key)} already exists.`);
  // A folder exists if it has objects or a marker object. The conditional PUT protects the marker where listing is denied.
  const inside = await call("GET", address(`${api(bucket)}/objects`, { prefix: key })).catch((error) => {
    if (error.code !== "AccessDenied") throw error;
  });
  if (inside?.objects.length || inside?.prefixes.length) throw taken;
  await call("PUT", address(`${api(bucket)}/object`, { key }), "", { type: "application/x-directory", more: { "If-None-Match": "*" } }).catch((error) => {
    throw error.status === 412 ? taken : error;
  });
}

$("new-folder").addEventListener("click", () => {
  const name = h("input", { required: true, maxlength: 255, autocomplete: "off" });
  formDialog("Create folder", h("label", {}, "Folder name", name), "Create", async () => {
    const key = `${view.prefix}${name.value.replace(/^\/+|\/+$/g, "")}/`;
    await createFolder(key);
    navigate({ prefix: key, begin: "", search: "", open: "" });
  });
});
$("upload-files").addEventListener("click", () => chooseFiles($("files"), bucket, () => view.prefix));
$("upload-folder").addEventListener("click", () => chooseFiles($("folder"), bucket, () => view.prefix));
onStored((keys) => keys.some((key) => key.startsWith(view.prefix)) && reload());

for (const type of ["dragover", "drop", "dragleave"]) {
  addEventListener(type, (event) => {
    if (!event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    if (!may.has("PutObject")) return;
    $("drop").hidden = type !== "dragover";
    if (type === "drop") upload(bucket, view.prefix, event.dataTransfer);
  });
}

// ---- navigation -- ----------------------------------------------------------------------------------------------------
page.addEventListener("click", (event) => {
  const link = event.target.closest("a[data-prefix], a[data-open]");
  if (!link || event.metaKey || event.ctrlKey || event.shiftKey) return;
  event.preventDefault();
  clearErrors();
  if (link.dataset.open !== undefined) navigate({ open: link.dataset.open });
  else {
    navigate({ prefix: link.dataset.prefix, begin: "", search: "", open: "" });
    scrollTo(0, 0);
  }
});
let typing;
const find = () => {
  clearTimeout(typing);
  const { text, mode } = $("search").elements;
  navigate({ begin: "", search: "", [mode.value]: text.value, open: "" }, { replace: true });
};
$("search").addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(find, 250);
});
$("search").addEventListener("submit", (event) => {
  event.preventDefault();
  if (search?.cancelled && view.search === event.target.elements.text.value) reload();
  find();
});
$("cancel-search").addEventListener("click", () => reading?.abort());
$("ask-folder").addEventListener("submit", (event) => {
  event.preventDefault();
  navigate({ prefix: event.target.elements.folder.value.replace(/^\/+/, "").replace(/\/?$/, "/"), begin: "", search: "", open: "" });
});
for (const each of sortButtons) each.addEventListener("click", () => navigate({ sort: nextOrder(view.sort, each.dataset.sort) }, { replace: true }));
$("sort-more").addEventListener("click", () => {
  sortLimit = listed.length + SORTED_ROWS;
  updateList();
});
$("retry").addEventListener("click", () => {
  failure = null;
  clearErrors();
  if (search) reload();
  else loadNextPage(true);
});
$("deleted").addEventListener("change", (event) => navigate({ deleted: event.target.checked, open: "" }, { replace: true }));
addEventListener("popstate", () => applyUrl());
addEventListener("scroll", () => drawRows(), { passive: true });
addEventListener("resize", () => drawRows());
connectBucketTasks(bucket, () => view.prefix.slice(0, view.prefix.lastIndexOf("/") + 1));
applyUrl(JSON.parse(page.dataset.first));
showPublicBadge(bucket);
