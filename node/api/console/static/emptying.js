// Empty bucket: permanently deletes every version, delete marker and incomplete multipart upload.
import { NOT_IN_XML } from "./deleting.js";
import { button, h } from "./dom.js";
import { bytes, count, plural } from "./format.js";
import { call } from "./http.js";
import { confirmAction, dialog } from "./messages.js";
import { versioningStatus } from "./permanence.js";
import { address, all, api, one, s3, x } from "./s3.js";
import { versionPage } from "./versions.js";

const BATCH_SIZE = 250; // small enough to finish within a console request's timeout on busy drives
const TRIES = 4;
const REFUSALS_SHOWN = 100;
const TEMPORARY = new Set(["SlowDown", "ServiceUnavailable", "InternalError", "OperationAborted", "NoAnswer"]);

/** Repeats `request` after a temporary failure. It must be safe to repeat, like a listing or a deletion by version ID. */
export async function withRetries(request) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await request();
    } catch (error) {
      if (attempt === TRIES || !(TEMPORARY.has(error.code) || error.status >= 500)) throw error;
      await new Promise((resolve) => setTimeout(resolve, 2 ** attempt * 250));
    }
  }
}

/** Returns {versions, next}. A bucket that never had versioning is emptied without the permissions for versions. */
async function listPage(bucket, versioned, next) {
  if (versioned) return withRetries(() => versionPage(bucket, { next }));
  const page = await withRetries(() => call("GET", `${api(bucket)}/objects?delimiter=&after=${encodeURIComponent(next ?? "")}`));
  return { versions: page.objects.map(({ key }) => ({ key, latest: true })), next: page.next_after };
}

async function listUploads(bucket, next) {
  const found = await withRetries(() => s3(bucket, "ListMultipartUploads", { "encoding-type": "url", ...next }));
  const text = (node, name) => decodeURIComponent(one(node, name));
  return {
    uploads: all(found, "Upload").map((each) => ({ key: text(each, "Key"), uploadId: one(each, "UploadId") })),
    next: one(found, "IsTruncated") === "true" ? { "key-marker": text(found, "NextKeyMarker"), "upload-id-marker": one(found, "NextUploadIdMarker") } : null,
  };
}

class Emptying {
  deleted = 0; // objects and versions
  markers = 0;
  aborted = 0;
  refused = 0;
  keptMarkers = 0;
  refusals = []; // the first few, as {key, reason}
  stopped = false;
  #blocked = new Set(); // keys that keep a version, of those that are not finished

  constructor(bucket, onprogress) {
    Object.assign(this, { bucket, onprogress });
  }

  /** Returns whether a new listing finds the bucket empty. */
  async run() {
    const isVersioned = async () => (await versioningStatus(this.bucket)) !== "Disabled";
    await this.#deleteVersions(await isVersioned());
    await this.#abortUploads();
    if (this.stopped || this.refused) return false;
    const [page, { uploads }] = [await listPage(this.bucket, await isVersioned()), await listUploads(this.bucket)];
    return !page.versions.length && !page.next && !uploads.length;
  }

  /** Deletes each key's current version last, so that stopping or failing never makes an old version current. */
  async #deleteVersions(versioned) {
    let page = await listPage(this.bucket, versioned);
    let current = [];
    while (page && !this.stopped) {
      // The next page is read first, because its marker names a version of this page.
      const following = page.next && (await listPage(this.bucket, versioned, page.next));
      const continues = page.next?.["key-marker"]; // this key may have more versions on the next page
      await this.#deleteAll(page.versions.filter((each) => !each.latest));
      current.push(...page.versions.filter((each) => each.latest));
      const due = current.filter((each) => each.key !== continues);
      // Without its delete marker, an object with a locked version would reappear.
      const deletable = due.filter((each) => !(each.gone && this.#blocked.has(each.key)));
      this.keptMarkers += due.length - deletable.length;
      await this.#deleteAll(deletable);
      current = current.filter((each) => each.key === continues);
      this.#blocked = new Set(this.#blocked.has(continues) ? [continues] : []);
      page = following;
    }
  }

  async #deleteAll(targets) {
    for (let at = 0; at < targets.length && !this.stopped; at += BATCH_SIZE) {
      await this.#deleteBatch(targets.slice(at, at + BATCH_SIZE));
      this.onprogress();
    }
  }

  async #deleteBatch(targets) {
    const plain = targets.filter(({ key }) => !NOT_IN_XML.test(key));
    const singly = targets.filter(({ key }) => NOT_IN_XML.test(key));
    if (plain.length) {
      const objects = plain.map(({ key, version }) => x("Object", x("Key", key), version && x("VersionId", version)));
      const response = await withRetries(() => s3(this.bucket, "DeleteObjects", {}, x("Delete", x("Quiet", "true"), objects)));
      const errors = new Map(all(response, "Error").map((each) => [`${one(each, "VersionId")}/${one(each, "Key")}`, each]));
      for (const target of plain) {
        const error = errors.get(`${target.version ?? ""}/${target.key}`);
        if (!error) this.#countDeleted(target);
        else if (TEMPORARY.has(one(error, "Code"))) singly.push(target);
        else this.#refuse(target.key, one(error, "Message"));
      }
    }
    for (const target of singly) {
      const { key, version } = target;
      if (await this.#attempt(key, () => call("DELETE", address(`${api(this.bucket)}/object`, { key, version })))) this.#countDeleted(target);
    }
  }

  async #abortUploads() {
    let next;
    while (next !== null && !this.stopped) {
      const page = await listUploads(this.bucket, next).catch((error) => {
        throw Object.assign(error, { message: `Incomplete multipart uploads could not be listed: ${error.message}` });
      });
      for (const upload of page.uploads) {
        const abort = () => s3(this.bucket, "AbortMultipartUpload", upload).catch((error) => {
          if (error.code !== "NoSuchUpload") throw error;
        });
        if (await this.#attempt(`${upload.key} (incomplete upload)`, abort)) this.aborted += 1;
        this.onprogress();
      }
      next = page.next;
    }
  }

  /** Returns whether `request` succeeded. A refusal is recorded, and a cluster that keeps failing ends the job. */
  async #attempt(key, request) {
    if (this.stopped) return false;
    try {
      await withRetries(request);
      return true;
    } catch (error) {
      if (!error.status || error.status >= 500) throw error;
      this.#refuse(key, error.message);
      return false;
    }
  }

  #countDeleted({ gone }) {
    if (gone) this.markers += 1;
    else this.deleted += 1;
  }

  #refuse(key, reason) {
    this.refused += 1;
    this.#blocked.add(key);
    if (this.refusals.length < REFUSALS_SHOWN) this.refusals.push({ key, reason });
  }

  get tally() {
    const parts = [plural(this.deleted, "object version"), this.markers && plural(this.markers, "delete marker"), this.aborted && plural(this.aborted, "incomplete upload")];
    return `Deleted ${new Intl.ListFormat("en").format(parts.filter(Boolean))}.`;
  }
}

// ---- dialogs -------------------------------------------------------------------------------------------------------
function refusalReport({ refused, refusals, keptMarkers }) {
  const rows = refusals.map(({ key, reason }) => h("li", {}, key, h("small", {}, reason)));
  return refused > 0 && [
    h("p", { class: "bad" }, `${plural(refused, "item")} could not be deleted${refused > refusals.length ? `. The first ${count(refusals.length)} are` : ""}:`),
    h("ul", { class: "names", tabindex: 0, "aria-label": "Items that were not deleted" }, rows),
    keptMarkers > 0 && h("p", { class: "dim" }, `${plural(keptMarkers, "delete marker")} ${keptMarkers === 1 ? "was" : "were"} kept, so that deleted objects do not reappear.`),
  ];
}

/** Runs the job in a dialog that shows its progress and then its result. Resolves when both have ended. */
async function runInDialog(bucket, expected) {
  const bar = h("progress", { max: expected || null, value: expected ? 0 : null, "aria-label": "Progress" });
  const line = h("p", { role: "status" }, "Listing objects…");
  const job = new Emptying(bucket, () => {
    if (expected) bar.value = job.deleted + job.refused;
    line.textContent = job.tally;
  });
  const stop = button("Stop", () => {
    job.stopped = stop.disabled = true;
    stop.textContent = "Stopping…";
  });
  const inside = h("div", {}, bar, line, h("p", { class: "hint" }, "Keep this page open until the bucket is empty."), h("div", { class: "choices" }, stop));
  const shown = dialog(`Empty bucket: ${bucket}`, inside);
  const closed = new Promise((resolve) => shown.addEventListener("close", () => resolve((job.stopped = true))));
  const warnOnLeave = (event) => event.preventDefault();
  addEventListener("beforeunload", warnOnLeave);
  const describe = (isEmpty) => {
    if (isEmpty) return ["good", "The bucket is empty."];
    if (job.stopped) return ["warn", "Stopped. The remaining objects are kept."];
    return ["warn", job.refused ? "The bucket is not empty." : "The bucket is not empty, because objects were written in the meantime."];
  };
  const [kind, outcome] = await job.run().then(describe, (error) => ["bad", `Emptying the bucket failed. ${error.message}`]);
  removeEventListener("beforeunload", warnOnLeave);
  const done = button("Done", () => shown.close(), { kind: "" });
  inside.replaceChildren(h("div", { role: "alert" }, h("p", {}, h("b", { class: kind }, outcome)), h("p", {}, job.tally)), h("div", {}, refusalReport(job)), h("div", { class: "choices" }, done));
  done.focus();
  await closed;
}

/** After a typed confirmation, empties the bucket. Returns whether it was started. */
export async function emptyBucket(bucket) {
  const usage = await call("GET", `${api(bucket)}?usage=true`).catch(() => ({ objects: null }));
  const known = usage.objects !== null;
  const older = usage.older_versions ? ` and ${plural(usage.older_versions, "noncurrent version")}` : "";
  const holds = known ? `The bucket has ${plural(usage.objects, "object")}${older} (${bytes(usage.size_bytes + usage.older_bytes)}). ` : "";
  const text = `${holds}All objects, versions, delete markers and incomplete multipart uploads are permanently deleted, even if versioning is enabled. This cannot be undone. The bucket, its settings and versions under Object Lock are kept.`;
  if (!(await confirmAction({ title: `Empty the bucket ${bucket}?`, text, typed: bucket, action: "Empty bucket" }))) return false;
  await runInDialog(bucket, known ? usage.objects + usage.older_versions : 0);
  return true;
}
