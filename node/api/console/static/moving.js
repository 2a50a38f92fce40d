// Renames, moves and copies objects and folders. The node handles each object, and never loses one; see handlers/moving.py.
import { button, h, tracked } from "./dom.js";
import { withRetries } from "./emptying.js";
import { bytes, count, plural } from "./format.js";
import { call, ApiError } from "./http.js";
import { confirmAction, dialog, formDialog } from "./messages.js";
import { askToOverwrite } from "./overwriting.js";
import { versioningStatus } from "./permanence.js";
import { address, api, copyTimeout } from "./s3.js";
import { listPage } from "./searching.js";

const CONCURRENCY = 4;
const FAILURES_SHOWN = 100;
const MAX_CONFLICTS = 1000; // that one question covers
const MAX_RETRIED_BYTES = 2 ** 30; // a larger copy may still be running when a proxy gives up
const WORDS = { Rename: ["Renaming", "Renamed"], Move: ["Moving", "Moved"], Copy: ["Copying", "Copied"] };

const parentOf = (key) => key.slice(0, key.replace(/\/$/, "").lastIndexOf("/") + 1);
const contains = (entry, key) => (entry.folder ? key.startsWith(entry.key) : key === entry.key);

/** Copies or moves `entries` ({key, folder, size, to}) to the bucket `target`. It holds one page of keys at a time. */
class Transfer {
  done = 0;
  size = 0;
  failed = 0;
  failures = []; // the first few, as {key, reason}
  existing = 0; // objects that were skipped because their new name is taken
  conflicts = []; // the first of them
  stopped = false;
  #question; // whether objects may become public, which is asked once
  #acceptsPublic = false;

  constructor(bucket, target, entries, move, onprogress) {
    Object.assign(this, { bucket, target, entries, move, onprogress });
  }

  async run() {
    await this.#sendAll(this.entries.filter((each) => !each.folder));
    for (const folder of this.entries.filter((each) => each.folder)) {
      let next;
      while (next !== null && !this.stopped) {
        const page = await withRetries(() => listPage(this.bucket, { prefix: folder.key, next }));
        await this.#sendAll(page.objects.map((each) => ({ ...each, to: folder.to + each.key.slice(folder.key.length) })));
        next = page.next;
      }
    }
  }

  /** Overwrites exactly the objects that the user was asked about. */
  async replaceConflicts() {
    await this.#sendAll(this.conflicts.splice(0), true);
  }

  async #sendAll(objects, overwrite = false) {
    const queue = objects.values();
    let fatal;
    const work = async () => {
      for (const object of queue) {
        if (this.stopped || fatal) return;
        await this.#send(object, overwrite).catch((error) => (fatal = error));
        this.onprogress();
      }
    };
    await Promise.all(Array.from({ length: CONCURRENCY }, work));
    if (fatal) throw fatal;
  }

  /** Records the result. A missing bucket or a node that does not respond ends the job. */
  async #send(object, overwrite) {
    const { key, to, size } = object;
    if (overwrite) this.existing -= 1;
    // Otherwise it could replace an object that is still to be moved, or be moved a second time.
    if (this.target === this.bucket && this.entries.some((each) => contains(each, to))) return this.#fail(key, "Its new name is among the selected objects. Choose another destination.");
    const body = { bucket: this.target, key: to, move: this.move, overwrite, accept_public: this.#acceptsPublic };
    const timeout = copyTimeout(size);
    const send = () => call("POST", address(`${api(this.bucket)}/copy`, { key }), body, { timeout });
    try {
      await (size > MAX_RETRIED_BYTES ? send() : withRetries(send));
      this.done += 1;
      this.size += size;
    } catch (error) {
      if (error.code === "WouldBePublic") {
        if (overwrite) this.existing += 1;
        return (await this.#askAboutPublic()) && this.#send(object, overwrite);
      }
      if (!error.status || error.code === "NoSuchBucket") throw error;
      if (error.code === "ObjectExists") {
        this.existing += 1;
        if (this.conflicts.length < MAX_CONFLICTS) this.conflicts.push(object);
      } else {
        this.#fail(key, REASONS[error.code] ?? error.message);
      }
    }
  }

  async #askAboutPublic() {
    const text = "The destination is public. Anyone could read objects there that are private now, without logging in.";
    this.#acceptsPublic = await (this.#question ??= confirmAction({ title: "Make private objects public?", text, action: "Make them public" }));
    this.stopped ||= !this.#acceptsPublic;
    return !this.stopped;
  }

  #fail(key, reason) {
    this.failed += 1;
    if (this.failures.length < FAILURES_SHOWN) this.failures.push({ key, reason });
  }
}

const REASONS = {
  KeyTooLongError: "Its new name would be longer than 1,024 bytes.",
  NoSuchKey: "It no longer exists under this name. It may have been moved already.",
  AccessDenied: "You do not have permission to read it, to write its new name or, for a move, to delete it.",
};

// ---- progress and result -----------------------------------------------------------------------------------------------
/** A long key must not push its reason out of view. */
const shorten = (key) => key.replace(/^(.{60}).{20,}(.{60})$/su, "$1…$2");

function report({ failed, failures, existing, conflicts }) {
  const list = (label, rows) => h("ul", { class: "names", tabindex: 0, "aria-label": label }, rows);
  const first = (all, shown) => (all > shown.length ? `. The first ${count(shown.length)} are:` : ":");
  const skipped = conflicts.slice(0, FAILURES_SHOWN);
  return [
    failed > 0 && [h("p", { class: "bad" }, `${plural(failed, "object")} failed${first(failed, failures)}`), list("Objects that failed", failures.map(({ key, reason }) => h("li", {}, shorten(key), h("small", {}, reason))))],
    existing > 0 && h("p", { class: "warn" }, `Skipped ${plural(existing, "object")} whose new name is taken${skipped.length ? first(existing, skipped) : "."}`),
    skipped.length > 0 && list("Objects that were skipped", skipped.map(({ key }) => h("li", {}, shorten(key)))),
  ];
}

/** Runs the job in a dialog that shows its progress and then its result. Resolves when both have ended. */
async function runInDialog(action, bucket, target, entries) {
  const [doing, did] = WORDS[action];
  const total = entries.some((each) => each.folder) ? null : entries.length;
  const bar = h("progress", { max: total, value: total && 0, hidden: !(total > 1), "aria-label": "Progress" });
  const line = h("p", { role: "status" }, "In progress. A large object can take several minutes.");
  const tally = () => `${did} ${plural(job.done, "object")} (${bytes(job.size)}).`;
  const job = new Transfer(bucket, target, entries, action !== "Copy", () => {
    if (total) bar.value = job.done + job.failed + job.existing;
    line.textContent = `${tally()}${job.failed ? ` ${count(job.failed)} failed.` : ""}`;
  });
  const stop = button("Stop", () => {
    job.stopped = stop.disabled = true;
    stop.textContent = "Stopping after the current objects…";
  });
  const inside = h("div", {}, bar, line, h("p", { class: "hint" }, "Keep this page open. If you stop or close it, nothing is lost, and you can repeat the action to continue."), h("div", { class: "choices" }, stop));
  const shown = dialog(doing, inside);
  const closed = new Promise((resolve) => shown.addEventListener("close", () => resolve((job.stopped = true))));
  const warnOnLeave = (event) => event.preventDefault();
  addEventListener("beforeunload", warnOnLeave);
  let outcome;
  try {
    await job.run();
    if (job.conflicts.length && !job.stopped) {
      const more = job.existing > job.conflicts.length;
      if ((await askToOverwrite(target, job.conflicts.map((each) => each.to), 0, "Skip existing")) === "replace") await job.replaceConflicts();
      if (more) outcome = ["warn", "Not finished. Repeat the action to decide about the other existing objects."];
    }
    if (job.stopped) outcome = ["warn", "Stopped. Repeat the action to continue."];
    outcome ??= job.failed || job.existing ? ["warn", `Not all objects were ${did.toLowerCase()}.`] : ["good", "Finished."];
  } catch (error) {
    outcome = ["bad", `${doing} failed. ${error.message} Nothing is lost. Repeat the action to continue.`];
  }
  removeEventListener("beforeunload", warnOnLeave);
  const done = button("Done", () => shown.close(), { kind: "" });
  shown.querySelector("h2").textContent = action;
  inside.replaceChildren(h("div", { role: "alert" }, h("p", {}, h("b", { class: outcome[0] }, outcome[1])), h("p", {}, tally())), h("div", {}, report(job)), h("div", { class: "choices" }, done));
  done.focus();
  await closed;
}

// ---- the forms -----------------------------------------------------------------------------------------------------------
function checkDestination(bucket, target, entries) {
  for (const { key, folder, to } of bucket === target ? entries : []) {
    if (to === key) throw new ApiError("The new name is the same as the old one.", { advice: "Choose another name or folder." });
    if (folder && to.startsWith(key)) throw new ApiError("A folder cannot be put inside itself.", { advice: "Choose another folder." });
  }
}

/** Asks with `fields`, and runs the job. `read` returns {target, entries}. Resolves to whether it was started. */
async function askAndRun(action, bucket, selected, fields, read) {
  const what = selected.length === 1 ? selected[0].key.slice(parentOf(selected[0].key).length) : `${count(selected.length)} items`;
  const versioned = (await versioningStatus(bucket)) !== "Disabled";
  const note = action === "Copy"
    ? `Copies keep the metadata, tags and encryption.${versioned ? " Old versions are not copied." : ""}`
    : `Each object is copied, and then deleted at its old name. Links to the old name stop working.${versioned ? " Old versions stay at the old name." : ""}`;
  let job;
  const form = formDialog(`${action} ${what}`, [fields, h("p", { class: "hint" }, note)], action, async () => {
    const { target, entries } = read();
    checkDestination(bucket, target, entries);
    await call("GET", api(target)).catch((error) => {
      if (error.code !== "AccessDenied") throw error; // a user may write to a bucket that they cannot list
    });
    job = [action, bucket, target, entries];
  });
  await new Promise((resolve) => form.addEventListener("close", resolve));
  if (job) await runInDialog(...job);
  return Boolean(job);
}

const textField = (value, more) => h("input", { value, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...more });

export function rename(bucket, entry) {
  const parent = parentOf(entry.key);
  const old = entry.key.slice(parent.length, entry.folder ? -1 : undefined);
  const name = textField(old, { required: true });
  const typed = tracked(name, old);
  return askAndRun("Rename", bucket, [entry], h("label", {}, "New name", name), () => {
    if (typed().includes("/")) throw new ApiError("A name cannot contain a slash.", { advice: "To change the folder, use Move." });
    return { target: bucket, entries: [{ ...entry, to: `${parent}${typed()}${entry.folder ? "/" : ""}` }] };
  });
}

/** `action` is "Move" or "Copy". Several entries keep their paths below `prefix`, so that no two get the same name. */
export function moveOrCopy(action, bucket, prefix, selected) {
  const base = selected.length === 1 ? parentOf(selected[0].key) : prefix;
  const [target, folder] = [textField(bucket, { required: true, list: "bucket-names" }), textField(base, { list: "folder-names", placeholder: "Top level" })];
  const [buckets, folders] = [h("datalist", { id: "bucket-names" }), h("datalist", { id: "folder-names" })];
  const typed = tracked(folder, base);
  const read = () => {
    const start = typed() === base ? base : typed().replace(/^\/+/, "").replace(/([^/])$/, "$1/");
    return { target: target.value.trim(), entries: selected.map((each) => ({ ...each, to: start + each.key.slice(base.length) })) };
  };
  const example = h("code", {});
  const suggest = (list, names) => list.replaceChildren(...names.map((value) => h("option", { value })));
  let suggested;
  const update = () => {
    const { target: name, entries } = read();
    example.replaceChildren(h("span", {}, `${name}/${entries[0].to}`));
    const above = typed().slice(0, typed().lastIndexOf("/") + 1);
    if (suggested === (suggested = `${name}/${above}`) || name.length < 3) return;
    listPage(name, { prefix: above, delimiter: "/" }).then((page) => suggest(folders, page.folders), () => suggest(folders, []));
  };
  call("GET", "/api/buckets").then((found) => suggest(buckets, found.buckets.map((each) => each.name)), () => {}); // only suggestions
  for (const field of [target, folder]) field.addEventListener("input", update);
  update();
  return askAndRun(action, bucket, selected, [
    h("label", {}, "Destination bucket", target),
    h("label", {}, "Destination folder", folder, h("span", { class: "hint" }, "A folder that does not exist is created.")),
    h("p", { class: "new-path" }, selected.length === 1 ? "New path: " : "New path of the first item: ", example, buckets, folders),
  ], read);
}
