// Deletes selected objects and folders, permanently deletes versions, and undoes deletions.
import { h } from "./dom.js";
import { count } from "./format.js";
import { call, ApiError } from "./http.js";
import { showError, dialog, confirmAction, toast } from "./messages.js";
import { describeLoss, predictLoss } from "./permanence.js";
import { address, all, api, one, s3, x } from "./s3.js";
import { versionPage, versionsOfKey } from "./versions.js";

const BATCH_SIZE = 1000; // S3's limit of keys per DeleteObjects request
const MAX_PURGED_VERSIONS = 100_000; // all are listed before the confirmation
export const NOT_IN_XML = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]/;

/** Removes a delete marker, which makes the previous version current again. */
export const undelete = (bucket, key, version) => call("DELETE", address(`${api(bucket)}/object`, { key, version }));

/** After a confirmation, deletes `entries` ({key, name, folder, gone}). Returns whether anything was deleted.

With `purge`, the objects among them that are already deleted lose all their versions. `again` is called after an Undo. */
export async function remove(bucket, entries, again, { purge = false } = {}) {
  const work = new Job(bucket);
  let prediction;
  try {
    const live = entries.filter((each) => !each.gone);
    const purged = purge ? await versionsOfDeleted(bucket, entries) : [];
    if (!live.length && !purged.length) throw new ApiError("The selected objects are no longer deleted, or their versions are already gone.");
    prediction = await predictLoss(bucket, live.some((each) => each.folder) ? null : live.map((each) => each.key));
    if (!(await confirmDeletion(entries, live, purged, prediction))) return false;
    // Delete markers go last: if a locked version stops the purge, the object must not reappear.
    await work.delete(purged.filter((each) => !each.gone));
    await work.delete(purged.filter((each) => each.gone));
    await work.delete(live.filter((each) => !each.folder).map(({ key }) => ({ key })));
    for (const folder of live.filter((each) => each.folder)) {
      let after = "";
      while (after !== null && !work.stopped) {
        const page = await call("GET", address(`${api(bucket)}/objects`, { prefix: folder.key, after }) + "&delimiter=");
        await work.delete(page.objects.map(({ key }) => ({ key })));
        after = page.next_after;
      }
    }
  } catch (error) {
    work.end();
    showError(error);
    return work.done > 0;
  }
  work.end();
  const { markers } = work;
  const undo = async () => {
    for (const [key, version] of markers) await undelete(bucket, key, version);
    again();
  };
  // A null delete marker may have replaced the object's content, which removing the marker does not bring back.
  const restorable = prediction.loss === "none" || markers.every(([, version]) => version !== "null");
  toast(`${count(work.done)} deleted`, restorable && markers.length > 0 && markers.length <= BATCH_SIZE && { action: "Undo", onclick: () => undo().catch(showError) });
  return true;
}

/** Returns every version and delete marker of the selected objects whose current version is a delete marker. */
async function versionsOfDeleted(bucket, entries) {
  const [found, deleted] = [[], new Set()];
  for (const { key, folder } of entries.filter((each) => each.gone || each.folder)) {
    let next;
    do {
      const page = await (folder ? versionPage(bucket, { prefix: key, next }) : versionsOfKey(bucket, key, next));
      for (const each of page.versions) {
        if (each.latest && each.gone) deleted.add(each.key);
        if (deleted.has(each.key)) found.push(each);
      }
      if (found.length > MAX_PURGED_VERSIONS) {
        throw new ApiError(`The selection has more than ${count(MAX_PURGED_VERSIONS)} versions. Nothing was deleted.`, { advice: "Select fewer objects, or use a lifecycle rule." });
      }
      next = page.next;
    } while (next);
  }
  return found;
}

function confirmDeletion(entries, live, purged, prediction) {
  const what = entries.length === 1 ? entries[0].name : `${count(entries.length)} items`;
  if (!purged.length) {
    const folders = live.some((each) => each.folder) ? "Folders are deleted with all their objects. " : "";
    const text = `${folders}${describeLoss(prediction, "deleted")}`;
    if (prediction.loss === "current") return confirmAction({ title: `Permanently delete ${what}?`, text, action: "Delete permanently" });
    return confirmAction({ title: `Delete ${what}?`, text });
  }
  const objects = new Set(purged.map((each) => each.key)).size;
  const others = live.length ? ` Selected objects that are not deleted yet are deleted as follows. ${describeLoss(prediction, "deleted")}` : "";
  const text = `${count(purged.length)} versions and delete markers of ${count(objects)} deleted ${objects === 1 ? "object" : "objects"} will be permanently deleted. This cannot be undone.${others}`;
  return confirmAction({ title: `Permanently delete ${what}?`, text, typed: "permanently delete", action: "Delete objects" });
}

/** Deletes in batches. A long job shows its progress and can be stopped. */
class Job {
  done = 0;
  stopped = false;
  markers = []; // [key, version] of the delete markers that it created

  constructor(bucket) {
    this.bucket = bucket;
  }

  /** Deletes `targets` ({key, version}); a target without a version is the current object. */
  async delete(targets) {
    for (let at = 0; at < targets.length && !this.stopped; at += BATCH_SIZE) await this.#batch(targets.slice(at, at + BATCH_SIZE));
  }

  async #batch(targets) {
    for (const target of targets.filter(({ key }) => NOT_IN_XML.test(key))) await this.#single(target);
    const plain = targets.filter(({ key }) => !NOT_IN_XML.test(key));
    if (!plain.length) return;
    const objects = plain.map(({ key, version }) => x("Object", x("Key", key), version && x("VersionId", version)));
    const response = await s3(this.bucket, "DeleteObjects", {}, x("Delete", objects));
    this.done += all(response, "Deleted").length;
    const made = all(response, "Deleted").filter((each) => one(each, "DeleteMarkerVersionId") && !one(each, "VersionId"));
    this.markers.push(...made.map((each) => [one(each, "Key"), one(each, "DeleteMarkerVersionId")]));
    // A single request retries a temporary failure, and its error includes advice.
    for (const refused of all(response, "Error")) await this.#single({ key: one(refused, "Key"), version: one(refused, "VersionId") });
    this.#showProgress();
  }

  async #single({ key, version }) {
    try {
      await call("DELETE", address(`${api(this.bucket)}/object`, { key, version }));
    } catch (error) {
      throw new ApiError(`${key} was not deleted: ${error.message}`, error);
    }
    this.done += 1;
  }

  #showProgress() {
    if (this.done < BATCH_SIZE) return;
    this.line ??= h("p", { role: "status" });
    this.shown ??= dialog("Deleting", h("div", {}, this.line, h("div", { class: "choices" }, h("button", { class: "quiet", onclick: () => this.end() }, "Stop"))));
    this.line.textContent = `${count(this.done)} deleted.`;
  }

  end() {
    this.stopped = true;
    this.shown?.close();
  }
}
