// The list of buckets: a new one, with what it is to keep and how much it may hold.
import { h } from "./dom.js";
import { ask, Fault } from "./http.js";
import { complain, dialog, sure } from "./messages.js";
import { s3, x } from "./s3.js";
import { quotaFields, readQuota } from "./quota.js";
import { ENABLE_OBJECT_LOCK } from "./settings_forms.js";

const create = document.getElementById("create");

create.addEventListener("click", () => {
  const limits = create.dataset.limits !== undefined;
  const name = h("input", { name: "name", required: true, minlength: 3, maxlength: 63, pattern: "[a-z0-9][a-z0-9.\\-]+[a-z0-9]", autocomplete: "off", spellcheck: "false", title: "lower-case letters, digits, - and ." });
  const versioning = h("input", { type: "checkbox" });
  const lock = h("input", { type: "checkbox", onchange: () => {
    versioning.checked ||= lock.checked;
    versioning.disabled = lock.checked;
  } });
  const make = async (event) => {
    event.preventDefault();
    const bucket = name.value;
    if (lock.checked && !(await sure(ENABLE_OBJECT_LOCK))) return;
    event.submitter.disabled = true;
    let made = false;
    try {
      // Not CreateBucket, which succeeds for a bucket that the user already owns and resets its ACL.
      await ask("POST", "/api/buckets", { name: bucket });
      made = true;
      if (versioning.checked) await s3(bucket, "PutBucketVersioning", {}, x("VersioningConfiguration", x("Status", "Enabled")));
      if (lock.checked) await s3(bucket, "PutObjectLockConfiguration", {}, x("ObjectLockConfiguration", x("ObjectLockEnabled", "Enabled")));
      const quota = readQuota(name.form);
      if (quota.size_bytes || quota.objects) await ask("PUT", `/admin/v1/buckets/${encodeURIComponent(bucket)}/quota`, quota);
      location.assign(`/buckets/${encodeURIComponent(bucket)}`);
    } catch (error) {
      complain(made ? new Fault(`The bucket is there, but not all of its settings: ${error.message}`, { ...error, advice: "Its settings page has them." }) : error);
      event.submitter.disabled = made;
    }
  };
  dialog("New bucket", h(
    "form", { class: "stack", onsubmit: make },
    h("label", {}, "Name", name, h("span", { class: "hint" }, "Lower-case letters, digits, - and .")),
    h("label", { class: "check" }, versioning, h("span", {}, "Keep versions", h("small", {}, "What is overwritten or deleted can be restored."))),
    h("label", { class: "check" }, lock, h("span", {}, "Object lock", h("small", {}, "Objects can be kept from deletion until a day. Needs versions."))),
    limits && quotaFields(),
    h("div", { class: "choices" }, h("button", {}, "Create")),
  ));
  name.focus();
});
