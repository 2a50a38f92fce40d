// Searches the names below a folder. S3 can only list by prefix, so this reads the listing and keeps what matches.
import { call } from "./http.js";
import { address, api } from "./s3.js";
import { versionPage } from "./versions.js";

export const MAX_RESULTS = 1000;

/** Returns a text without its case and Unicode normalization form. Upper case also equates ß with ss, and ς with σ.
The Turkish İ decomposes into I and a dot. */
const fold = (text) => text.normalize("NFKD").toLowerCase().replaceAll("i\u0307", "i").toUpperCase().normalize("NFC");

/** Returns {objects, folders, next}. With `deleted`, the objects include those whose current version is a delete marker. */
export async function listPage(bucket, { prefix, delimiter, deleted, next }, signal) {
  if (deleted) {
    const page = await versionPage(bucket, { prefix, delimiter, next }, signal);
    return { objects: page.versions.filter((each) => each.latest), folders: page.folders, next: page.next };
  }
  const path = `${api(bucket)}/objects`;
  const url = address(path, { prefix, after: next });
  return fromListing(await call("GET", delimiter ? url : `${url}${url === path ? "?" : "&"}delimiter=`, undefined, { signal }));
}

export const fromListing = (found) => ({
  objects: found.objects.map((each) => ({ key: each.key, size: each.size, modified: each.modified_s })),
  folders: found.prefixes,
  next: found.next_after,
});

export class Search {
  results = []; // {key, folder, size, modified, gone, version}
  searched = 0;
  denied = 0; // folders that the user may not list
  limited = false;
  #folders = new Set(); // those among the results

  constructor(bucket, { prefix, search, deleted }, signal, onprogress) {
    Object.assign(this, { bucket, prefix, deleted, signal, onprogress, wanted: fold(search) });
  }

  run() {
    return this.#walk(this.prefix, "");
  }

  /** A policy may allow listing only folder by folder, or only some folders. */
  async #walk(prefix, delimiter) {
    let next;
    do {
      let page;
      try {
        page = await listPage(this.bucket, { prefix, delimiter, deleted: this.deleted, next }, this.signal);
      } catch (error) {
        if (error.code !== "AccessDenied" || next) throw error;
        if (!delimiter) return this.#walk(prefix, "/");
        if (prefix === this.prefix) throw error;
        this.denied += 1;
        return;
      }
      for (const each of page.objects) this.#examine(each);
      this.searched += page.objects.length;
      this.onprogress();
      for (const folder of page.folders) {
        this.#examine({ key: folder });
        if (!this.limited) await this.#walk(folder, "");
      }
      next = page.next;
    } while (next && !this.limited);
  }

  /** Adds the object and the folders above it whose own name matches. A text with a slash is matched against the path. */
  #examine(object) {
    const path = object.key.slice(this.prefix.length);
    if (!fold(path).includes(this.wanted)) return;
    const names = path.split("/");
    let key = this.prefix;
    for (const name of names.slice(0, -1)) {
      key += `${name}/`;
      if (!this.#folders.has(key) && fold(`${name}/`).includes(this.wanted) && this.#add({ key, folder: true })) this.#folders.add(key);
    }
    if (names.at(-1) && (this.wanted.includes("/") || fold(names.at(-1)).includes(this.wanted))) this.#add(object);
  }

  #add(entry) {
    this.limited = this.results.length === MAX_RESULTS;
    return !this.limited && this.results.push(entry);
  }
}
