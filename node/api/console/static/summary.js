// The bucket summary. Each row reads its own setting, so a denied or failed read affects only that row.
import { consoleUrl } from "./base.js";
import { connectBucketTasks } from "./bucket_tasks.js";
import { button, h } from "./dom.js";
import { emptyBucket } from "./emptying.js";
import { bytes, count, plural, when } from "./format.js";
import { call, ApiError } from "./http.js";
import { offeredOn } from "./offered.js";
import { showPublicBadge } from "./public.js";
import { all, api, ifSet, one, s3 } from "./s3.js";
import { FORMS } from "./settings_forms.js";

const page = document.getElementById("summary");
const { bucket } = page.dataset;
const home = consoleUrl(`/buckets/${encodeURIComponent(bucket)}`);
const may = offeredOn(page);
const LINES_SHOWN = 5;

const badge = (text, kind = "") => h("span", { class: `badge ${kind}` }, text);
const off = (text) => h("span", { class: "dim" }, text);
const note = (text) => text && h("small", {}, text);
const notes = (lines) => [lines.slice(0, LINES_SHOWN).map(note), lines.length > LINES_SHOWN && note(`and ${count(lines.length - LINES_SHOWN)} more`)];

/** Returns a setting's XML tree, or undefined if it is not configured. */
const stored = (name) => ifSet(s3(bucket, `Get${FORMS[name].operation}`));
/** Returns a setting's rules as the fields of its form. */
const storedRules = async (name) => FORMS[name].read(await stored(name));

let reading; // the bucket's usage, quota and public access, which several rows share
const facts = () => (reading ??= call("GET", `${api(bucket)}?usage=true`).catch((error) => {
  reading = undefined;
  throw error;
}));

/** Returns the facts if `name` is among them. Otherwise Retry must ask the node again. */
async function factsWith(name, problem) {
  const found = await facts();
  if (found[name] !== null) return found;
  reading = undefined;
  throw new ApiError(problem);
}

const usage = () => factsWith("objects", "Too few drives report the usage, or they are recounting it.");

function ruleCount(rules) {
  const disabled = rules.filter((rule) => one(rule, "Status") === "Disabled").length;
  return `${plural(rules.length, "rule")}${disabled ? `, ${count(disabled)} disabled` : ""}`;
}

// ---- the value of each row ---------------------------------------------------------------------------------------------
async function objects() {
  const found = await usage();
  return [count(found.objects), found.older_versions > 0 && note(`and ${plural(found.older_versions, "noncurrent version")}`)];
}

async function size() {
  const found = await usage();
  return [bytes(found.size_bytes), found.older_bytes > 0 && note(`and ${bytes(found.older_bytes)} in noncurrent versions`)];
}

async function quota() {
  const found = await facts();
  const limits = [
    [found.quota_bytes, bytes(found.quota_bytes), found.size_bytes + found.older_bytes],
    [found.quota_objects, plural(found.quota_objects, "object"), found.objects + found.older_versions],
  ].filter(([limit]) => limit);
  if (!limits.length) return off("No limit");
  return limits.map(([limit, text, used]) => h("div", {}, text, found.objects !== null && off(` (${Math.floor((100 * used) / limit)}% used)`)));
}

async function versioning() {
  const [{ status }] = await storedRules("versioning");
  return status ? badge(status, status === "Enabled" ? "good" : "warn") : off("Disabled");
}

async function objectLock() {
  const [{ status, mode, period, unit }] = await storedRules("lock");
  if (status !== "Enabled") return off("Disabled");
  return [badge("Enabled", "good"), note(mode ? `Default retention: ${mode.toLowerCase()} mode, ${plural(Number(period), unit === "Years" ? "year" : "day")}` : "No default retention")];
}

async function encryption() {
  const [{ method, key }] = await storedRules("encryption");
  if (!method) return off("None");
  return method === "AES256" ? badge("SSE-S3", "good") : [badge("SSE-KMS", "good"), note(key ? `Master key: ${key}` : "Default master key")];
}

async function publicAccess() {
  const found = await factsWith("public", "The bucket's policy or ACL could not be evaluated.");
  return found.public ? [badge("Public", "bad"), note("The bucket policy or ACL grants access to everyone.")] : ["Not public", note("The ACLs of single objects are not checked.")];
}

async function policy() {
  const found = await ifSet(s3(bucket, "GetBucketPolicy"));
  return found === undefined ? off("None") : plural([found.Statement].flat().length, "statement");
}

async function publicAccessBlock() {
  const [flags] = await storedRules("block");
  const on = Object.keys(flags).filter((name) => flags[name] === "true");
  if (on.length === Object.keys(flags).length) return badge("On", "good");
  return on.length ? [badge("Partly on", "warn"), note(on.join(", "))] : off("Off");
}

async function cors() {
  const rules = await storedRules("cors");
  if (rules.length) return [plural(rules.length, "rule"), notes(rules.map((rule) => `${rule.methods} from ${rule.origins}`))];
  const origins = page.dataset.corsOrigins;
  return [off("No rules"), note(origins && `In MinIO mode, requests are allowed from ${origins === "*" ? "any origin" : origins} (HOLDFAST_CORS_ORIGINS).`)];
}

async function website() {
  const tree = await stored("website");
  if (tree === undefined) return off("Disabled");
  const redirect = one(tree, "RedirectAllRequestsTo", "HostName");
  const serves = note(redirect ? `Redirects to ${redirect}` : `Index document: ${one(tree, "IndexDocument", "Suffix")}`);
  const domain = page.dataset.websiteDomain;
  return domain ? [badge("Enabled", "good"), note(`${bucket}.${domain}`), serves] : [badge("Not served", "warn"), serves, note("HOLDFAST_WEBSITE_DOMAIN is not set on this node.")];
}

async function lifecycle() {
  const rules = all(await stored("lifecycle"), "Rule");
  return rules.length ? [ruleCount(rules), notes(rules.map((rule) => one(rule, "ID")).filter(Boolean))] : off("No rules");
}

async function replication() {
  const tree = await stored("replication");
  const destinations = new Set(FORMS.replication.read(tree).map((rule) => `To ${[rule.target, rule.bucket].filter(Boolean).join("/")}`));
  return destinations.size ? [ruleCount(all(tree, "Rule")), notes([...destinations])] : off("No rules");
}

async function notifications() {
  const rules = all(await stored("events"), "QueueConfiguration");
  return rules.length ? [plural(rules.length, "rule"), notes(rules.map((rule) => `${all(rule, "Event").join(", ")} to ${one(rule, "Queue").split(":").slice(4).join(":").replace(/^\d{12}:/, "")}`))] : off("None");
}

async function logging() {
  const [rule] = await storedRules("logging");
  return rule.status ? [badge("Enabled", "good"), note(`To ${rule.bucket}/${rule.prefix}`)] : off("Disabled");
}

async function tags() {
  const found = await storedRules("tags");
  return found.length ? found.map(({ key, value }) => h("code", { class: "tag" }, value ? `${key}=${value}` : key)) : off("None");
}

// ---- layout ------------------------------------------------------------------------------------------------------------
/** Returns the address of a card on the settings page. */
const setting = (view, title) => `${home}/settings${view && `?view=${view}`}#s-${title.replace(/\W/g, "")}`;
const form = (view, name) => may.has(`Put${FORMS[name].operation}`) && setting(view, FORMS[name].title);

// Each row is [name, the function that returns its value, the address where it is changed].
const SECTIONS = {
  Storage: [
    ["Objects", objects, home],
    ["Size", size],
    ["Quota", quota, "limits" in page.dataset && setting("", "Quota")],
    ["Created", async () => when((await facts()).created_s)],
    ["Owner", async () => (await facts()).owner],
    ["Tags", tags, form("", "tags")],
  ],
  Access: [
    ["Public access", publicAccess, may.has("PutBucketPolicy") && setting("access", "Bucket policy")],
    ["Bucket policy", policy, may.has("PutBucketPolicy") && setting("access", "Bucket policy")],
    ["Block Public Access", publicAccessBlock, form("access", "block")],
    ["CORS", cors, form("access", "cors")],
    ["Website", website, form("site", "website")],
  ],
  "Data protection": [
    ["Versioning", versioning, form("", "versioning")],
    ["Object Lock", objectLock, form("", "lock")],
    ["Default encryption", encryption, form("", "encryption")],
    ["Replication", replication, form("copies", "replication")],
  ],
  Management: [
    ["Lifecycle", lifecycle, form("lifecycle", "lifecycle")],
    ["Notifications", notifications, form("copies", "events")],
    ["Access logs", logging, form("site", "logging")],
  ],
};

function row([name, read, href]) {
  const cell = h("td", {});
  const show = (...content) => cell.replaceChildren(h("div", {}, content));
  const load = async () => {
    show(off("Loading…"));
    try {
      show(await read());
    } catch (error) {
      if (error.code === "AccessDenied") show(badge("No permission", "warn"), note("You are not allowed to read this."));
      else show(badge("Could not be read", "bad"), note(error.message), button("Retry", load, { kind: "quiet small", "aria-label": `Retry ${name}` }));
    }
  };
  load();
  const verb = href === home ? "Browse" : "Edit";
  return h("tr", {}, h("th", { scope: "row" }, name), cell, h("td", { class: "acts" }, href && h("a", { href, "aria-label": `${verb} ${name}` }, verb)));
}

function draw() {
  reading = undefined;
  page.replaceChildren(...Object.entries(SECTIONS).map(([title, rows], at) =>
    h("section", { class: "card", "aria-labelledby": `section-${at}` }, h("h2", { id: `section-${at}` }, title), h("table", {}, h("tbody", {}, rows.map(row))))));
}

document.getElementById("empty-bucket")?.addEventListener("click", async () => (await emptyBucket(bucket)) && draw());
addEventListener("pageshow", (event) => event.persisted && draw()); // Back after an edit must not show the old state
connectBucketTasks(bucket, () => "", draw);
draw();
showPublicBadge(bucket);
