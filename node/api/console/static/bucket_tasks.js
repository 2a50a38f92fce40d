// The buttons for common tasks on a bucket's pages (_bucket_tasks.html). Each opens one dialog.
import { copyField, copyText } from "./clipboard.js";
import { button, h } from "./dom.js";
import { local, plural } from "./format.js";
import { call, checkCurrent } from "./http.js";
import { keyFields } from "./keys.js";
import { clearErrors, dialog, formDialog, showError, toast } from "./messages.js";
import { versioningStatus } from "./permanence.js";
import { changePublicAccess } from "./public_folders.js";
import { all, fetchSetting, fromTree, one, parse, s3, x } from "./s3.js";

const RULE_ID = "holdfast-old-versions"; // as in `holdfast bucket expire`

async function changeVersioning(bucket) {
  const status = await versioningStatus(bucket);
  const isOn = status === "Enabled";
  const state = { Enabled: "is on", Suspended: "is suspended", Disabled: "is off", Unknown: "could not be read" }[status];
  const effect = isOn
    ? "If you suspend it, what you upload from now on is lost when it is overwritten or deleted. The versions that were kept while it was on stay."
    : "With versioning, an overwritten or deleted object is kept as an old version, which you can restore. Old versions take space until they expire. You can suspend versioning later.";
  return formDialog("Versioning", [h("p", {}, h("b", {}, `Versioning ${state} for the bucket ${bucket}.`)), h("p", {}, effect)], isOn ? "Suspend versioning" : "Turn on versioning", async () => {
    await s3(bucket, "PutBucketVersioning", {}, x("VersioningConfiguration", x("Status", isOn ? "Suspended" : "Enabled")));
    toast(isOn ? "Versioning is suspended" : "Versioning is on");
  });
}

async function expireOldVersions(bucket) {
  const read = () => fetchSetting(bucket, "BucketLifecycleConfiguration");
  const [found, status] = await Promise.all([read(), versioningStatus(bucket)]);
  const tree = (found.content && parse(found.content)) || {};
  const others = all(tree, "Rule").filter((rule) => one(rule, "ID") !== RULE_ID);
  const stored = one(all(tree, "Rule").find((rule) => one(rule, "ID") === RULE_ID && one(rule, "Status") === "Enabled"), "NoncurrentVersionExpiration", "NoncurrentDays");
  const days = h("input", { type: "number", min: 1, max: 36_500, step: 1, value: stored, placeholder: "Never" });
  const expiring = others.filter((rule) => rule.NoncurrentVersionExpiration && one(rule, "Status") === "Enabled").length;
  const state = stored ? `Old versions in the bucket ${bucket} expire after ${plural(Number(stored), "day")}.` : !expiring && status !== "Disabled" && `Old versions in the bucket ${bucket} are kept forever.`;
  return formDialog("Expire old versions", [
    state && h("p", {}, h("b", {}, state)),
    status === "Disabled" && h("p", {}, "Versioning is off, so there are no old versions yet."),
    expiring > 0 && h("p", {}, `The bucket has ${plural(expiring, "other lifecycle rule")} for old versions. See Settings, under Lifecycle.`),
    h("label", {}, "Delete old versions after (days)", days, h("span", { class: "hint" }, "Counted from when a version was overwritten or deleted. Leave it empty to keep them.")),
    h("p", { class: "warn" }, "Expired versions are deleted permanently, including those that are old enough already. Current versions are kept."),
  ], "Save", async () => {
    const ours = days.value && x("Rule", x("ID", RULE_ID), x("Filter", x("Prefix")), x("Status", "Enabled"),
      x("Expiration", x("ExpiredObjectDeleteMarker", "true")), x("NoncurrentVersionExpiration", x("NoncurrentDays", Number(days.value))));
    await checkCurrent(read, found);
    if (ours || others.length) await s3(bucket, "PutBucketLifecycleConfiguration", {}, x("LifecycleConfiguration", others.map((rule) => fromTree("Rule", rule)), ours), { headers: found.headers });
    else await s3(bucket, "DeleteBucketLifecycle");
    toast("Saved");
  });
}

function showSettings(key) {
  const endpoint = key.endpoint || document.querySelector('meta[name="s3-url"]').content;
  const settings = { AWS_ENDPOINT_URL: endpoint, AWS_ACCESS_KEY_ID: key.access_key, AWS_SECRET_ACCESS_KEY: key.secret_key, AWS_REGION: key.region, AWS_DEFAULT_REGION: key.region, S3_BUCKET: key.bucket };
  const can = key.read_only ? "list and download objects" : "list, download, upload and delete objects";
  const shown = dialog("Access key created", h(
    "div", { class: "new-key" },
    h("p", { class: "warn" }, "Copy the secret key now. It is shown only once."),
    [["Access key", key.access_key], ["Secret key", key.secret_key]].map(([name, value]) => h("div", {}, h("b", { "aria-hidden": "true" }, name), copyField(name, value))),
    h("div", {}, h("b", { "aria-hidden": "true" }, "Settings for your application"), copyText("Settings", Object.entries(settings).map(([name, value]) => `${name}=${value}\n`).join(""))),
    h("p", { class: "dim" }, `The key can ${can} in ${key.bucket}, and ${key.expires_s ? `expires on ${local(key.expires_s)}` : "never expires"}. To revoke it, delete it from the user ${key.user}.`),
    h("div", { class: "choices" }, button("Done", () => shown.close(), { kind: "" })),
  ));
}

function createAccessKey(bucket) {
  const fields = keyFields();
  const readOnly = h("input", { type: "checkbox" });
  return formDialog("Create access key", [
    h("p", {}, `The key gives an application access to the objects in the bucket ${bucket}, and to nothing else.`),
    h("label", { class: "check" }, readOnly, h("span", {}, "Read-only", h("small", {}, "It can list and download, but not upload or delete."))),
    fields.element,
  ], "Create", async () => showSettings(await call("POST", `/admin/v1/buckets/${encodeURIComponent(bucket)}/keys`, { ...fields.read(), read_only: readOnly.checked })));
}

const TASKS = { public: changePublicAccess, versioning: changeVersioning, expire: expireOldVersions, key: createAccessKey };

/** `folder` returns the current prefix. `changed` is called when a dialog closes. */
export function connectBucketTasks(bucket, folder, changed) {
  for (const each of document.querySelectorAll("[data-task]")) {
    each.addEventListener("click", async () => {
      if (each.ariaBusy) return;
      each.ariaBusy = "true"; // not `disabled`, which would lose the focus that the dialog returns to
      clearErrors();
      try {
        const shown = await TASKS[each.dataset.task](bucket, folder());
        if (changed) shown?.addEventListener("close", changed);
      } catch (error) {
        showError(error);
      }
      each.ariaBusy = null;
    });
  }
}
