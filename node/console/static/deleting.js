// Deletes what is selected, folders with all that is in them, purges deleted objects, and takes deletions back.
import { h } from "./dom.js";
import { count } from "./format.js";
import { ask, Fault } from "./http.js";
import { complain, dialog, sure, toast } from "./messages.js";
import { address, all, api, one, s3, x } from "./s3.js";
import { versionPage, versionsOfKey } from "./versions.js";

const MOST = 1000; // keys of one request, as S3 has it
const MOST_PURGED = 100_000; // versions: all are listed before the user is asked
const NOT_IN_XML = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]/;

/** Takes a delete marker away: the version before it is the current one again. */
export const undelete = (bucket, key, version) => ask("DELETE", address(`${api(bucket)}/object`, { key, version }));

/** Asks, then deletes `entries` ({key, name, folder, gone}). Returns whether anything was deleted.

With `purge`, the objects among them that are already deleted lose all their versions. `again` is called after an Undo. */
export async function remove(bucket, entries, again, { purge = false } = {}) {
  const work = new Job(bucket);
  try {
    const live = entries.filter((each) => !each.gone);
    const purged = purge ? await versionsOfDeleted(bucket, entries) : [];
    if (!live.length && !purged.length) throw new Fault("The selected objects are no longer deleted, or their versions are already gone.");
    if (!(await confirmed(entries, live, purged))) return false;
    // Delete markers go last: if a locked version stops the purge, the object must not reappear.
    await work.delete(purged.filter((each) => !each.gone));
    await work.delete(purged.filter((each) => each.gone));
    await work.delete(live.filter((each) => !each.folder).map(({ key }) => ({ key })));
    for (const folder of live.filter((each) => each.folder)) {
      let after = "";
      while (after !== null && !work.stopped) {
        const page = await ask("GET", address(`${api(bucket)}/objects`, { prefix: folder.key, after }) + "&delimiter=");
        await work.delete(page.objects.map(({ key }) => ({ key })));
        after = page.next_after;
      }
    }
  } catch (error) {
    work.end();
    complain(error);
    return work.done > 0;
  }
  work.end();
  const { markers } = work;
  const undo = async () => {
    for (const [key, version] of markers) await undelete(bucket, key, version);
    again();
  };
  toast(`${count(work.done)} deleted`, markers.length > 0 && markers.length <= MOST && { action: "Undo", onclick: () => undo().catch(complain) });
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
      if (found.length > MOST_PURGED) {
        throw new Fault(`The selection has more than ${count(MOST_PURGED)} versions. Nothing was deleted.`, { advice: "Select fewer objects, or use a lifecycle rule." });
      }
      next = page.next;
    } while (next);
  }
  return found;
}

function confirmed(entries, live, purged) {
  const what = entries.length === 1 ? entries[0].name : `${count(entries.length)} items`;
  if (!purged.length) {
    const folders = live.some((each) => each.folder) ? "Folders are deleted with all their objects. " : "";
    return sure({ title: `Delete ${what}?`, text: `${folders}The deletion is permanent unless the bucket has versioning enabled.` });
  }
  const objects = new Set(purged.map((each) => each.key)).size;
  const others = live.length ? " Selected objects that are not deleted yet are deleted in the usual way." : "";
  const text = `${count(purged.length)} versions and delete markers of ${count(objects)} deleted ${objects === 1 ? "object" : "objects"} will be permanently deleted. This cannot be undone.${others}`;
  return sure({ title: `Permanently delete ${what}?`, text, typed: "permanently delete", action: "Delete objects" });
}

/** Says how far it is once it takes a while, and can be stopped. */
class Job {
  done = 0;
  stopped = false;
  markers = []; // [key, version] of the delete markers that it created

  constructor(bucket) {
    this.bucket = bucket;
  }

  /** Deletes `targets` ({key, version}); a target without a version is the current object. */
  async delete(targets) {
    for (let at = 0; at < targets.length && !this.stopped; at += MOST) await this.#batch(targets.slice(at, at + MOST));
  }

  async #batch(targets) {
    for (const target of targets.filter(({ key }) => NOT_IN_XML.test(key))) await this.#single(target);
    const plain = targets.filter(({ key }) => !NOT_IN_XML.test(key));
    if (!plain.length) return;
    const objects = plain.map(({ key, version }) => x("Object", x("Key", key), version && x("VersionId", version)));
    const answer = await s3(this.bucket, "DeleteObjects", {}, x("Delete", objects));
    this.done += all(answer, "Deleted").length;
    const made = all(answer, "Deleted").filter((each) => one(each, "DeleteMarkerVersionId") && !one(each, "VersionId"));
    this.markers.push(...made.map((each) => [one(each, "Key"), one(each, "DeleteMarkerVersionId")]));
    // A single request retries a temporary failure, and its error says what to do.
    for (const refused of all(answer, "Error")) await this.#single({ key: one(refused, "Key"), version: one(refused, "VersionId") });
    this.#tell();
  }

  async #single({ key, version }) {
    try {
      await ask("DELETE", address(`${api(this.bucket)}/object`, { key, version }));
    } catch (error) {
      throw new Fault(`${key} was not deleted: ${error.message}`, error);
    }
    this.done += 1;
  }

  #tell() {
    if (this.done < MOST) return;
    this.line ??= h("p", { role: "status" });
    this.shown ??= dialog("Deleting", h("div", {}, this.line, h("div", { class: "choices" }, h("button", { class: "quiet", onclick: () => this.end() }, "Stop"))));
    this.line.textContent = `${count(this.done)} are deleted.`;
  }

  end() {
    this.stopped = true;
    this.shown?.close();
  }
}
