// Deletes what is selected, folders with all that is in them, and takes deletions back.
import { h } from "./dom.js";
import { count } from "./format.js";
import { ask } from "./http.js";
import { complain, dialog, sure, toast } from "./messages.js";
import { address, all, api, one, s3, x } from "./s3.js";

const MOST = 1000; // keys of one request, as S3 has it
const NOT_IN_XML = /[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]/;

/** Takes a delete marker away: the version before it is the current one again. */
export const undelete = (bucket, key, version) => ask("DELETE", address(`${api(bucket)}/object`, { key, version }));

/** `entries`: {key, name, folder}. Asks first; gives whether anything was done. `again` is called when it was undone. */
export async function remove(bucket, entries, again) {
  if (!entries.length) return false;
  const folders = entries.some((each) => each.folder);
  const what = entries.length === 1 ? entries[0].name : `${count(entries.length)} things`;
  const text = `${folders ? "Folders go with all that is in them. " : ""}Where the bucket keeps versions, they can be restored.`;
  if (!(await sure({ title: `Delete ${what}?`, text }))) return false;
  const work = new Job();
  const markers = [];
  try {
    const keys = entries.filter((each) => !each.folder).map((each) => each.key);
    for (let at = 0; at < keys.length; at += MOST) markers.push(...(await work.batch(bucket, keys.slice(at, at + MOST))));
    for (const folder of entries.filter((each) => each.folder)) {
      let after = "";
      while (after !== null && !work.stopped) {
        const page = await ask("GET", address(`${api(bucket)}/objects`, { prefix: folder.key, after }) + "&delimiter=");
        const found = page.objects.map((each) => each.key);
        if (found.length) markers.push(...(await work.batch(bucket, found)));
        after = page.next_after;
      }
    }
    work.end();
    const undo = async () => {
      for (const [key, version] of markers) await undelete(bucket, key, version);
      again();
    };
    toast(`${count(work.done)} deleted`, markers.length && markers.length <= MOST && { action: "Undo", onclick: () => undo().catch(complain) });
  } catch (error) {
    work.end();
    complain(error);
    return work.done > 0;
  }
  return true;
}

/** Says how far it is once it takes a while, and can be stopped. */
class Job {
  done = 0;
  stopped = false;

  async batch(bucket, keys) {
    const odd = keys.filter((key) => NOT_IN_XML.test(key));
    for (const key of odd) await ask("DELETE", address(`${api(bucket)}/object`, { key }));
    const plain = keys.filter((key) => !NOT_IN_XML.test(key));
    this.done += odd.length;
    if (!plain.length) return [];
    const answer = await s3(bucket, "DeleteObjects", {}, x("Delete", plain.map((key) => x("Object", x("Key", key)))));
    const [refused] = all(answer, "Error");
    if (refused) await ask("DELETE", address(`${api(bucket)}/object`, { key: one(refused, "Key") })); // to hear why, and what to do
    this.done += plain.length;
    this.tell();
    const made = all(answer, "Deleted").filter((each) => one(each, "DeleteMarkerVersionId"));
    return made.map((each) => [one(each, "Key"), one(each, "DeleteMarkerVersionId")]);
  }

  tell() {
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
