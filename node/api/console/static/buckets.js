// The Create bucket dialog, with options for versioning, Object Lock and a quota.
import { consoleUrl } from "./base.js";
import { h } from "./dom.js";
import { call, ApiError } from "./http.js";
import { showError, dialog, confirmAction, formButtons } from "./messages.js";
import { s3, x } from "./s3.js";
import { quotaFields, readQuota } from "./quota.js";
import { ENABLE_OBJECT_LOCK } from "./settings_forms.js";

const create = document.getElementById("create");

create?.addEventListener("click", () => {
  const limits = create.dataset.limits !== undefined;
  const name = h("input", { name: "name", required: true, minlength: 3, maxlength: 63, pattern: "[a-z0-9][a-z0-9.\\-]+[a-z0-9]", autocomplete: "off", spellcheck: "false", title: "Lowercase letters, digits, hyphens and periods" });
  const versioning = h("input", { type: "checkbox" });
  const lock = h("input", { type: "checkbox", onchange: () => {
    versioning.checked ||= lock.checked;
    versioning.disabled = lock.checked;
  } });
  const make = async (event) => {
    event.preventDefault();
    const bucket = name.value;
    if (lock.checked && !(await confirmAction(ENABLE_OBJECT_LOCK))) return;
    event.submitter.disabled = true;
    let made = false;
    try {
      // Not CreateBucket, which succeeds for a bucket that the user already owns and resets its ACL.
      await call("POST", "/api/buckets", { name: bucket });
      made = true;
      if (versioning.checked) await s3(bucket, "PutBucketVersioning", {}, x("VersioningConfiguration", x("Status", "Enabled")));
      if (lock.checked) await s3(bucket, "PutObjectLockConfiguration", {}, x("ObjectLockConfiguration", x("ObjectLockEnabled", "Enabled")));
      const quota = readQuota(name.form);
      if (quota.size_bytes || quota.objects) await call("PUT", `/admin/v1/buckets/${encodeURIComponent(bucket)}/quota`, quota);
      location.assign(consoleUrl(`/buckets/${encodeURIComponent(bucket)}`));
    } catch (error) {
      showError(made ? new ApiError(`The bucket was created, but some settings could not be applied: ${error.message}`, { ...error, advice: "Apply them on the bucket's settings page." }) : error);
      event.submitter.disabled = made;
    }
  };
  dialog("Create bucket", h(
    "form", { class: "stack", onsubmit: make },
    h("label", {}, "Bucket name", name, h("span", { class: "hint" }, "Lowercase letters, digits, hyphens and periods")),
    h("label", { class: "check" }, versioning, h("span", {}, "Bucket Versioning", h("small", {}, "Overwritten and deleted objects can be restored."))),
    h("label", { class: "check" }, lock, h("span", {}, "Object Lock", h("small", {}, "Protects objects from deletion for a retention period. Requires versioning."))),
    limits && quotaFields(),
    formButtons("Create"),
  ));
  name.focus();
});
