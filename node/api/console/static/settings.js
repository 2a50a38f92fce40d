// The bucket settings page. Each setting has a form and an XML editor; S3 validates either on save.
import { consoleUrl } from "./base.js";
import { button, h, tracked } from "./dom.js";
import { emptyBucket } from "./emptying.js";
import { newRule, ruleFields } from "./fields.js";
import { call, checkCurrent, ApiError } from "./http.js";
import { showError, clearErrors, confirmAction, toast, unchanged } from "./messages.js";
import { offeredOn, readOnly } from "./offered.js";
import { showPublicBadge } from "./public.js";
import { quotaFields, readQuota } from "./quota.js";
import { api, fetchSetting, parse, pretty, s3 } from "./s3.js";
import { FORMS, IMPLIED, POLICIES } from "./settings_forms.js";

const page = document.getElementById("settings");
const bucket = page.dataset.bucket;
const may = offeredOn(page);
const VIEWS = {
  "": ["General", ["versioning", "lock", "encryption", quota, "tags", emptyBucketCard, deleteBucket]],
  access: ["Permissions", [policy, "block", "cors"]],
  lifecycle: ["Lifecycle", ["lifecycle"]],
  copies: ["Notifications and replication", ["events", "replication"]],
  site: ["Website and logging", ["website", "logging"]],
};

// ---- URL state ---------------------------------------------------------------------------------------------
function applyUrl() {
  const here = new URLSearchParams(location.search).get("view") ?? "";
  const tabs = Object.entries(VIEWS).map(([view, [title]]) =>
    h("a", { href: view ? `?view=${view}` : location.pathname, "aria-current": view === here && "page" }, title));
  document.getElementById("tabs").replaceChildren(...tabs);
  clearErrors();
  page.replaceChildren(...VIEWS[here in VIEWS ? here : ""][1].map((each) => (typeof each === "string" ? setting(each) : each())));
}

document.getElementById("tabs").addEventListener("click", (event) => {
  const link = event.target.closest("a");
  if (!link || event.metaKey || event.ctrlKey) return;
  event.preventDefault();
  history.pushState(null, "", link.href);
  applyUrl();
  document.querySelector("#tabs [aria-current]").focus();
});
addEventListener("popstate", applyUrl);

// ---- cards ---------------------------------------------------------------------------------------------------
/** Moves to the card that the URL's fragment names. It runs after each card loads, because that shifts the ones below. */
function showLinkedCard() {
  const heading = document.getElementById(location.hash.slice(1));
  if (!heading || !page.contains(heading) || ![document.body, heading].includes(document.activeElement)) return;
  heading.focus({ preventScroll: true });
  heading.closest("section").scrollIntoView({ block: "center" });
}

function card(title, about, load) {
  const id = `s-${title.replace(/\W/g, "")}`;
  const [inside, corner] = [h("div", {}, h("p", { class: "dim" }, "Loading…")), h("span", {})];
  const again = async () => {
    try {
      inside.replaceChildren(await load(again, corner));
    } catch (error) {
      corner.replaceChildren();
      inside.replaceChildren(h("p", { class: "bad" }, `This setting could not be read: ${error.message}`), h("p", { class: "dim" }, error.advice), button("Retry", again, { kind: "quiet small" }));
    }
  };
  again().then(showLinkedCard);
  return h("section", { class: "card", "aria-labelledby": id }, h("header", {}, h("h2", { id, tabindex: -1 }, title), corner), h("p", { class: "dim" }, about), inside);
}

const saveHandler = (again, work) => async (event) => {
  event.preventDefault();
  const pressed = event.submitter ?? event.currentTarget;
  pressed.disabled = true;
  clearErrors();
  try {
    if ((await work(event.target)) === false) return;
    toast("Saved");
    await Promise.all([again(), showPublicBadge(bucket)]);
  } catch (error) {
    showError(error);
  } finally {
    pressed.disabled = false;
  }
};

// ---- settings with a form and an XML editor -------------------------------------------------------------------------
/** Returns a text that is equal for two trees with the same meaning. */
function canonicalForm(node) {
  if (typeof node === "string") return node;
  const entries = Object.keys(node).sort()
    .map((name) => [name, node[name].map(canonicalForm).filter((each) => each !== IMPLIED[name])])
    .filter(([, values]) => values.length);
  return entries.length ? JSON.stringify(entries) : "";
}

function parseTyped(text) {
  try {
    return parse(text);
  } catch (error) {
    throw new ApiError("The XML is not well-formed.", { advice: error.message });
  }
}

function setting(name) {
  const form = FORMS[name];
  const { title, about, operation, deletes = operation, keeps, empties, read, write } = form;
  let asDocument = false;

  return card(title, about, async (again, corner) => {
    const [found, context] = await Promise.all([fetchSetting(bucket, operation), form.context?.()]);
    const tree = found.content === undefined ? undefined : parse(found.content);
    const fits = tree === undefined || canonicalForm(parse(write(read(tree))?.text ?? "<None/>")) === canonicalForm(tree);
    const editable = may.has(`Put${operation}`);
    // Only a website needs another permission to be deleted than to be saved.
    const removable = !keeps && !empties && (name !== "website" || may.has("DeleteBucketWebsite"));

    /** Stores a document, or deletes the setting if `text` is undefined. */
    const store = async (text) => {
      if (text === undefined && tree === undefined) return unchanged();
      if (text !== undefined) {
        const wanted = parseTyped(text);
        await form.check?.(wanted, bucket);
        const warning = form.warning?.(tree, wanted);
        if (warning && !(await confirmAction(warning))) return false;
      }
      await checkCurrent(() => fetchSetting(bucket, operation), found);
      return text === undefined ? s3(bucket, `Delete${deletes}`) : s3(bucket, `Put${operation}`, {}, text, { headers: found.headers });
    };
    const toggle = () => {
      asDocument = !asDocument;
      again();
    };
    corner.replaceChildren(
      tree ? "" : h("span", { class: "badge" }, "Not configured"),
      fits ? button(`${editable ? "Edit" : "Show"} ${asDocument ? "in form" : "XML"}`, toggle, { kind: "bare small" }) : h("span", { class: "badge" }, "XML only"),
    );
    const { elements, save } = asDocument || !fits ? documentEditor(title, found.content, store) : rulesEditor(form, read(tree), context, store);
    const shown = h("form", { onsubmit: saveHandler(again, save) }, elements, choices(again, tree !== undefined && removable && (() => store(undefined))));
    return editable ? shown : readOnly(shown);
  });
}

function documentEditor(title, text, store) {
  const area = h("textarea", { class: "document", spellcheck: "false", "aria-label": `XML: ${title}`, value: text === undefined ? "" : pretty(text) });
  const typed = tracked(area, null);
  return { elements: area, save: () => (typed() === null ? unchanged() : store(typed())) };
}

function rulesEditor({ fields, single, what, empties, write }, rules, context, store) {
  const place = h("div", {});
  const add = (rule) => place.append(ruleFields(fields, rule, !single && what, context));
  const edited = () => [...place.children].map((each) => each.read());
  for (const rule of rules) add(rule);
  const shown = JSON.stringify(edited());
  const more = !single && button(`Add a ${what}`, () => {
    add(newRule(fields));
    place.lastElementChild.querySelector("input, select").focus();
  }, { kind: "quiet small", symbol: "plus" });
  const save = () => {
    const wanted = edited();
    if (JSON.stringify(wanted) === shown) return unchanged();
    return store(wanted.length || empties ? write(wanted)?.text : undefined);
  };
  return { elements: [place, context?.note && h("p", { class: "hint" }, context.note), more && h("p", {}, more)], save };
}

const confirmRemoval = () => confirmAction({ title: "Delete this setting?", text: "The setting is removed from the bucket." });

const choices = (again, drop) => h(
  "div", { class: "choices" },
  drop && button("Delete", saveHandler(again, async () => (await confirmRemoval()) && drop()), { kind: "danger small" }),
  h("button", { class: "small" }, "Save"),
);

// ---- settings that are not S3 XML documents --------- ------------------------------------------------------------------
function policy() {
  return card("Bucket policy", "Grants or denies access in addition to IAM policies. It does not restrict the root user.", async (again, corner) => {
    const read = () => fetchSetting(bucket, "BucketPolicy");
    const found = await read();
    const text = found.content && JSON.stringify(found.content, null, 2);
    corner.replaceChildren(text ? "" : h("span", { class: "badge" }, "Not configured"));
    const area = h("textarea", { class: "document", spellcheck: "false", "aria-label": "Policy JSON", value: text ?? "" });
    const typed = tracked(area, null);
    const template = h("select", { onchange: () => {
      if (template.value) area.value = JSON.stringify({ Version: "2012-10-17", Statement: POLICIES[template.value](bucket) }, null, 2);
    } }, h("option", { value: "" }, "Choose…"), Object.keys(POLICIES).map((name) => h("option", {}, name)));
    const drop = async () => {
      await checkCurrent(read, found);
      return s3(bucket, "DeleteBucketPolicy");
    };
    const save = async () => {
      if (typed() === null) return unchanged();
      if (!area.value.trim()) return text ? (await confirmRemoval()) && drop() : unchanged();
      try {
        JSON.parse(area.value);
      } catch (error) {
        throw new ApiError("The JSON is not valid.", { advice: error.message });
      }
      await checkCurrent(read, found);
      return s3(bucket, "PutBucketPolicy", {}, area.value, { type: "application/json" });
    };
    if (!may.has("PutBucketPolicy")) return readOnly(h("form", {}, text && area));
    return h("form", { class: "stack", onsubmit: saveHandler(again, save) }, h("label", {}, "Template", template), area, choices(again, text && may.has("DeleteBucketPolicy") && drop));
  });
}

function quota() {
  if (page.dataset.limits === undefined) return "";
  return card("Quota", "Writes that would exceed the quota are rejected. Existing objects are kept.", async (again) => {
    const read = async () => {
      const found = await call("GET", api(bucket));
      return { size_bytes: found.quota_bytes, objects: found.quota_objects };
    };
    const shown = await read();
    const save = async (form) => {
      const wanted = readQuota(form);
      if (JSON.stringify(wanted) === JSON.stringify(shown)) return unchanged();
      await checkCurrent(read, shown);
      return call("PUT", `/admin/v1/buckets/${encodeURIComponent(bucket)}/quota`, wanted);
    };
    return h("form", { onsubmit: saveHandler(again, save) }, quotaFields(shown), choices(again));
  });
}

function emptyBucketCard() {
  if (!may.has("DeleteObject") && !may.has("DeleteObjectVersion")) return "";
  const about = "Permanently deletes all objects, versions, delete markers and incomplete multipart uploads.";
  return card("Empty bucket", about, async () => button("Empty this bucket", () => emptyBucket(bucket), { kind: "danger", symbol: "trash" }));
}

function deleteBucket() {
  if (!may.has("DeleteBucket")) return "";
  const go = async () => {
    const text = "The bucket must be empty. It is permanently deleted with all its settings.";
    if (!(await confirmAction({ title: `Delete the bucket ${bucket}?`, text, typed: bucket, action: "Delete bucket" }))) return;
    try {
      await call("DELETE", api(bucket));
      location.assign(consoleUrl("/buckets"));
    } catch (error) {
      showError(error);
    }
  };
  return card("Delete bucket", "Permanently deletes the bucket and its settings. The bucket must be empty.", async () => button("Delete this bucket", go, { kind: "danger", symbol: "trash" }));
}

applyUrl();
showPublicBadge(bucket);
