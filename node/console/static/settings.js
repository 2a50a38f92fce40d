// The settings of a bucket: a form for the usual, S3's own document for the rest. S3 checks either before it is stored.
import { button, h } from "./dom.js";
import { ask, Fault } from "./http.js";
import { complain, settled, sure, toast } from "./messages.js";
import { quotaFields, readQuota } from "./quota.js";
import { api, parse, pretty, s3 } from "./s3.js";
import { FORMS, POLICIES } from "./settings_forms.js";

const page = document.getElementById("settings");
const bucket = page.dataset.bucket;
const VIEWS = {
  "": ["General", ["versioning", "lock", "encryption", quota, "tags", goodbye]],
  access: ["Access", [policy, "block", "cors"]],
  lifecycle: ["Lifecycle", ["lifecycle"]],
  copies: ["Events and copies", ["events", "replication"]],
  site: ["Web site and logs", ["website", "logging"]],
};

// ---- the address -------------------------------------------------------------------------------------------
function arrive() {
  const here = new URLSearchParams(location.search).get("view") ?? "";
  const tabs = Object.entries(VIEWS).map(([view, [title]]) =>
    h("a", { href: view ? `?view=${view}` : location.pathname, "aria-current": view === here && "page" }, title));
  document.getElementById("tabs").replaceChildren(...tabs);
  settled();
  page.replaceChildren(...VIEWS[here in VIEWS ? here : ""][1].map((each) => (typeof each === "string" ? setting(each) : each())));
}

document.getElementById("tabs").addEventListener("click", (event) => {
  const link = event.target.closest("a");
  if (!link || event.metaKey || event.ctrlKey) return;
  event.preventDefault();
  history.pushState(null, "", link.href);
  arrive();
  document.querySelector("#tabs [aria-current]").focus();
});
addEventListener("popstate", arrive);

// ---- cards ---------------------------------------------------------------------------------------------------
function card(title, about, load) {
  const id = `s-${title.replace(/\W/g, "")}`;
  const [inside, corner] = [h("div", {}, h("p", { class: "dim" }, "Reading…")), h("span", {})];
  const again = async () => {
    try {
      inside.replaceChildren(await load(again, corner));
    } catch (error) {
      corner.replaceChildren();
      inside.replaceChildren(h("p", { class: "dim" }, `${error.message} ${error.advice ?? ""}`));
    }
  };
  again();
  return h("section", { class: "card", "aria-labelledby": id }, h("header", {}, h("h2", { id }, title), corner), h("p", { class: "dim" }, about), inside);
}

const storing = (again, work) => async (event) => {
  event.preventDefault();
  const pressed = event.submitter ?? event.currentTarget;
  pressed.disabled = true;
  settled();
  try {
    if ((await work(event.target)) === false) return;
    toast("Stored");
    await again();
  } catch (error) {
    complain(error);
  } finally {
    pressed.disabled = false;
  }
};

/** The document, or undefined where there is none. */
async function stored(operation) {
  try {
    return await ask("POST", `${api(bucket)}/operations/Get${operation}`);
  } catch (error) {
    if (error.status === 404 && error.code !== "NoSuchBucket") return undefined;
    throw error;
  }
}

// ---- a setting with a form and a document -------------------------------------------------------------------------
/** What a tree says, whatever the order and with or without what is empty. */
function gist(node) {
  if (typeof node === "string") return node.trim();
  if (Array.isArray(node)) return node.map(gist).filter((each) => each !== "");
  const said = Object.keys(node ?? {}).sort().map((name) => [name, gist(node[name])]).filter(([, value]) => value.length);
  return said.length ? JSON.stringify(said) : "";
}

function setting(name) {
  const { title, about, operation, deletes = operation, keeps, empties, single, what, fields, read, write } = FORMS[name];
  let asDocument = null; // null: as a form if that says all of it

  const store = async (text, none) => {
    if (none && !keeps && !empties) return s3(bucket, `Delete${deletes}`);
    return s3(bucket, `Put${operation}`, {}, text);
  };

  return card(title, about, async (again, corner) => {
    const text = await stored(operation);
    const tree = text && parse(text);
    const rules = tree === undefined ? [] : read(tree);
    const fits = !text || gist(parse(write(rules).text)) === gist(tree);
    const shown = asDocument ?? !fits;
    const other = () => {
      asDocument = !shown;
      again();
    };
    corner.replaceChildren(fits ? button(shown ? "Form" : "Document", other, { kind: "bare small" }) : h("span", { class: "badge" }, "more than a form shows"));
    if (shown) {
      const area = h("textarea", { class: "document", spellcheck: "false", "aria-label": `Document: ${title}`, value: text ? pretty(text) : pretty(write([start(fields)]).text) });
      const save = async () => {
        try {
          parse(area.value);
        } catch (error) {
          throw new Fault("This is no XML document.", { advice: error.message });
        }
        await store(area.value, false);
      };
      return h("form", { onsubmit: storing(again, save) }, area, choices(again, text && !keeps && !empties && (() => store("", true))));
    }
    const place = h("div", {});
    const add = (rule) => place.append(ruleOf(fields, rule, !single && what, place));
    const given = single && !rules.length ? [start(fields)] : rules;
    for (const rule of given) add(rule);
    const more = !single && button(`Add a ${what}`, () => {
      add(start(fields));
      place.lastElementChild.querySelector("input, select").focus();
    }, { kind: "quiet small", symbol: "plus" });
    const save = () => {
      const wanted = [...place.children].map((each) => each.read());
      return store(write(wanted), !wanted.length);
    };
    const drop = single && text && !keeps && !empties && (() => store("", true));
    return h("form", { onsubmit: storing(again, save) }, place, more && h("p", {}, more), choices(again, drop));
  });
}

const choices = (again, drop) => h(
  "div", { class: "choices" },
  drop && button("Take away", storing(again, async () => (await sure({ text: "This setting is taken away.", action: "Take away" })) && drop()), { kind: "danger small" }),
  h("button", { class: "small" }, "Save"),
);

const start = (fields) => Object.fromEntries(fields.map((field) => [field.name, field.start ?? (field.options ? Object.keys(field.options)[0] : "")]));

/** The fields of a rule; what the document says of it beside them stays. */
function ruleOf(fields, rule, what) {
  const inputs = fields.map(({ name, label, options, hint, ...more }) => {
    delete more.start;
    const field = options
      ? h("select", { name, required: more.required }, Object.entries(options).map(([value, text]) => h("option", { value, selected: value === rule[name] }, text)))
      : h("input", { name, value: rule[name] ?? "", autocomplete: "off", spellcheck: "false", ...more });
    return h("label", {}, label, field, hint && h("span", { class: "hint" }, hint));
  });
  const element = h(what ? "fieldset" : "div", { class: what ? "" : "rule" }, what
    ? [h("legend", { class: "spoken" }, what), h("div", { class: "rule" }, inputs, button(`Remove this ${what}`, () => element.remove(), { kind: "danger small wide" }))]
    : inputs);
  element.read = () => ({ ...rule, ...Object.fromEntries([...element.querySelectorAll("[name]")].map((each) => [each.name, each.value.trim()])) });
  return element;
}

// ---- those that are no documents of S3, or not in XML ------------------------------------------------------------------
function policy() {
  return card("Policy", "Who may do what here beside the policies of users. Root stays above it.", async (again) => {
    const found = await stored("BucketPolicy");
    const text = found && JSON.stringify(typeof found === "string" ? JSON.parse(found) : found, null, 2);
    const area = h("textarea", { class: "document", spellcheck: "false", "aria-label": "Policy", value: text ?? "" });
    const usual = h("select", { onchange: () => {
      if (usual.value) area.value = JSON.stringify({ Version: "2012-10-17", Statement: POLICIES[usual.value](bucket) }, null, 2);
    } }, h("option", { value: "" }, "…"), Object.keys(POLICIES).map((name) => h("option", {}, name)));
    const drop = () => s3(bucket, "DeleteBucketPolicy");
    const save = () => {
      if (!area.value.trim()) return drop();
      try {
        JSON.parse(area.value);
      } catch (error) {
        throw new Fault("This is no JSON document.", { advice: error.message });
      }
      return s3(bucket, "PutBucketPolicy", {}, area.value, { type: "application/json" });
    };
    return h("form", { class: "stack", onsubmit: storing(again, save) }, h("label", {}, "Begin with a usual one", usual), area, choices(again, text && drop));
  });
}

function quota() {
  if (page.dataset.limits === undefined) return "";
  return card("Quota", "Writes beyond it are refused. What is there stays.", async (again) => {
    const { buckets } = await ask("GET", "/api/buckets");
    const there = buckets.find((each) => each.name === bucket);
    const save = (form) => ask("PUT", `/admin/v1/buckets/${encodeURIComponent(bucket)}/quota`, readQuota(form));
    return h("form", { onsubmit: storing(again, save) }, quotaFields({ size_bytes: there?.quota_bytes, objects: there?.quota_objects }), choices(again));
  });
}

function goodbye() {
  const go = async () => {
    const text = "Only an empty bucket goes. Its settings go with it.";
    if (!(await sure({ title: `Delete the bucket ${bucket}?`, text, typed: bucket, action: "Delete the bucket" }))) return;
    try {
      await ask("DELETE", api(bucket));
      location.assign("/buckets");
    } catch (error) {
      complain(error);
    }
  };
  return card("Delete", "The bucket and its settings, once nothing is in it.", async () => button("Delete this bucket", go, { kind: "danger", symbol: "trash" }));
}

arrive();
