/* Uploads files directly to S3 with presigned URLs, or through the console if the browser cannot reach S3.

Large files use multipart uploads. Failed parts are retried automatically, and Retry sends only the missing parts.

Nothing is overwritten without the user's consent. A listing finds existing objects before any data is sent. All other
files are sent with If-None-Match, which covers objects that appear later and users who may not list. */
import { consoleUrl } from "./base.js";
import { button, h } from "./dom.js";
import { bytes, count, duration } from "./format.js";
import { call, ApiError, csrfHeaders } from "./http.js";
import { showError } from "./messages.js";
import { askToOverwrite, findExisting } from "./overwriting.js";
import { address, api, one, s3, x } from "./s3.js";

const MIB = 1 << 20;
const LARGE = 32 * MIB; // multipart threshold
const MAX_PARTS = 9000;
const FILE_CONCURRENCY = 3;
const PART_CONCURRENCY = 3;
const TRIES = 4;
const PENDING = ["checking", "asking", "waiting", "running", "conflict"]; // the states of an unfinished upload

const place = () => document.getElementById("uploads");
const queue = [];
const running = new Set();
const checks = new Set(); // an AbortController for each search for existing objects
const listeners = [];
let direct = true; // until S3 proves unreachable
let reached = false;

export const onStored = (listener) => listeners.push(listener);

class Cancelled extends Error {}

/** Sends one PUT. Uses XMLHttpRequest, because fetch does not report upload progress. */
function send(url, data, headers, onprogress, signal) {
  return new Promise((resolve, reject) => {
    if (signal.aborted) return reject(new Cancelled());
    const request = new XMLHttpRequest();
    const stop = () => request.abort();
    signal.addEventListener("abort", stop, { once: true });
    request.upload.addEventListener("progress", (event) => onprogress(event.loaded));
    request.addEventListener("loadend", () => {
      signal.removeEventListener("abort", stop);
      if (signal.aborted) return reject(new Cancelled());
      if (request.status >= 200 && request.status < 300) return resolve(request);
      const [message, code] = parseError(request);
      reject(Object.assign(new ApiError(message, { status: request.status, code }), { unreachable: request.status === 0 }));
    });
    request.open("PUT", url);
    for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
    request.send(data);
  });
}

function parseError(request) {
  const text = request.responseText ?? "";
  if (!request.status) return ["The connection was lost.", "NoAnswer"];
  try {
    const { message, code } = JSON.parse(text);
    return [message, code];
  } catch {
    const find = (name) => new DOMParser().parseFromString(text, "application/xml").querySelector(name)?.textContent;
    return [find("Message") ?? `S3 returned status ${request.status}.`, find("Code") ?? ""];
  }
}

class Upload {
  constructor(bucket, key, file) {
    Object.assign(this, { bucket, key, file, state: "checking", replaces: false, sent: new Map(), parts: [], uploadId: "", problem: "" });
    this.begin = 0;
  }

  get loaded() {
    return [...this.sent.values()].reduce((sum, each) => sum + each, 0);
  }

  /** The header that makes the write fail if the object exists. */
  get #condition() {
    return this.replaces ? {} : { "If-None-Match": "*" };
  }

  async run() {
    this.abort = new AbortController();
    this.begin = performance.now();
    this.before = this.loaded;
    this.state = "running";
    try {
      await (this.file.size < LARGE ? this.#sendWithRetries(0, this.file) : this.#inParts());
      this.state = "done";
    } catch (error) {
      if (error instanceof Cancelled || this.abort.signal.aborted) this.state = "cancelled";
      else this.state = error.status === 412 && !this.replaces ? "conflict" : "failed";
      this.problem = [error.message, error.advice].filter(Boolean).join(" ");
      for (const [number, sent] of this.sent) if (!this.parts[number] && sent) this.sent.set(number, 0);
    }
  }

  async #inParts() {
    const { bucket, key, file } = this;
    if (!this.uploadId) {
      const made = await s3(bucket, "CreateMultipartUpload", { key }, "", { type: file.type || "application/octet-stream" });
      this.uploadId = one(made, "UploadId");
    }
    const size = Math.max(LARGE / 2, Math.ceil(file.size / MAX_PARTS / MIB) * MIB);
    const left = [];
    for (let number = 1; (number - 1) * size < file.size; number++) if (!this.parts[number]) left.push(number);
    const worker = async () => {
      while (left.length) {
        const number = left.shift();
        this.parts[number] = await this.#sendWithRetries(number, file.slice((number - 1) * size, number * size));
      }
    };
    const workers = Array.from({ length: PART_CONCURRENCY }, worker);
    await Promise.all(workers).catch(async (error) => {
      left.length = 0;
      await Promise.allSettled(workers);
      throw error;
    });
    const parts = this.parts.flatMap((etag, number) => (etag ? [x("Part", x("PartNumber", number), x("ETag", etag))] : []));
    await s3(bucket, "CompleteMultipartUpload", { key, uploadId: this.uploadId }, x("CompleteMultipartUpload", parts), { headers: this.#condition });
  }

  /** Sends a part, or the entire file if `number` is 0. Returns the ETag. */
  async #sendWithRetries(number, data) {
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.#sendOnce(number, data);
      } catch (error) {
        this.sent.set(number, 0);
        const retryable = error.unreachable || error.status >= 500;
        if (!retryable || attempt === TRIES) throw error;
        await new Promise((resolve) => setTimeout(resolve, 2 ** attempt * 250));
        if (this.abort.signal.aborted) throw new Cancelled();
      }
    }
  }

  async #sendOnce(number, data) {
    const { bucket, key, uploadId } = this;
    const part = number ? { upload_id: uploadId, part: number } : {};
    const progress = (loaded) => {
      this.sent.set(number, Math.min(loaded, data.size));
      draw();
    };
    const headers = { "Content-Type": this.file.type || "application/octet-stream", ...(number ? {} : this.#condition) };
    if (direct) {
      const { url } = await call("POST", `${api(bucket)}/links`, { key, method: "PUT", ...part });
      if (new URL(url).href === url) {
        // Otherwise the browser would normalize the URL to a different key.
        try {
          const response = await send(url, data, number ? {} : headers, progress, this.abort.signal);
          reached = true;
          this.sent.set(number, data.size);
          return response.getResponseHeader("ETag");
        } catch (error) {
          if (!error.unreachable || reached) throw error;
          direct = false;
        }
      }
    }
    const response = await send(address(consoleUrl(`${api(bucket)}/object`), { key, ...part }), data, { ...csrfHeaders(), ...headers }, progress, this.abort.signal);
    this.sent.set(number, data.size);
    return JSON.parse(response.responseText).etag;
  }

  cancel(state = "cancelled") {
    this.state = state;
    this.abort?.abort();
    if (this.uploadId) s3(this.bucket, "AbortMultipartUpload", { key: this.key, uploadId: this.uploadId }).catch(() => {});
    [this.uploadId, this.parts] = ["", []];
    this.sent.clear();
  }
}

// ---- the queue ---------------------------------------------------------------------------------------------
async function startQueued() {
  while (running.size < FILE_CONCURRENCY) {
    const next = queue.find((each) => each.state === "waiting");
    if (!next) break;
    running.add(next);
    next.run().then(() => {
      running.delete(next);
      const more = queue.some((each) => each.state === "waiting");
      if (!running.size && !more) for (const listener of listeners) listener(queue.filter((each) => each.state === "done").map((each) => each.key));
      startQueued();
    });
  }
  // Conflicts that S3 reported share one question, after the other files have been sent.
  const conflicts = running.size ? [] : queue.filter((each) => each.state === "conflict");
  if (conflicts.length) resolveConflicts(conflicts, []);
  draw(true);
}

/** Asks about the `existing` uploads, and then starts, skips or cancels them. Cancelling also cancels the `others`. */
async function resolveConflicts(existing, others) {
  for (const each of existing) each.state = "asking";
  draw(true);
  const answer = existing.length ? await askToOverwrite(existing[0].bucket, existing.map((each) => each.key), others.length) : "skip";
  for (const each of existing.filter(({ state }) => state === "asking")) {
    if (answer === "replace") Object.assign(each, { replaces: true, state: "waiting" });
    else each.cancel(answer === "skip" ? "skipped" : "cancelled");
  }
  for (const each of others.filter(({ state }) => state === "checking")) each.state = answer === "cancel" ? "cancelled" : "waiting";
  startQueued();
}

async function add(bucket, prefix, files) {
  if (!files.length) return;
  const added = files.map(([path, file]) => new Upload(bucket, prefix + path, file));
  const check = new AbortController();
  for (const each of added) queue.push(each);
  checks.add(check);
  draw(true);
  const found = await findExisting(bucket, added.map((each) => each.key), check.signal);
  checks.delete(check);
  const left = added.filter((each) => each.state === "checking");
  await resolveConflicts(left.filter((each) => found.has(each.key)), left.filter((each) => !found.has(each.key)));
}

addEventListener("beforeunload", (event) => queue.some((each) => PENDING.includes(each.state)) && event.preventDefault());

// ---- file selection ------- -----------------------------------------------------------------------------------
export function chooseFiles(input, bucket, prefix) {
  input.onchange = () => {
    add(bucket, prefix(), [...input.files].map((file) => [file.webkitRelativePath || file.name, file]));
    input.value = "";
  };
  input.click();
}

/** Queues dropped files, and the contents of dropped folders. */
export async function upload(bucket, prefix, transfer) {
  const dropped = [...transfer.items].filter((item) => item.kind === "file");
  const roots = dropped.map((item) => item.webkitGetAsEntry?.() ?? item.getAsFile());
  try {
    const found = [];
    for (const root of roots) await collectFiles(root, "", found);
    add(bucket, prefix, found);
  } catch (error) {
    showError(new ApiError(`A file could not be read: ${error.message}`));
  }
}

async function collectFiles(entry, path, found) {
  if (entry instanceof File) return void found.push([entry.name, entry]);
  if (entry.isFile) return void found.push([path + entry.name, await new Promise((resolve, reject) => entry.file(resolve, reject))]);
  const reader = entry.createReader();
  for (;;) {
    const some = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (!some.length) return;
    for (const each of some) await collectFiles(each, `${path}${entry.name}/`, found);
  }
}

// ---- progress panel ---- --------------------------------------------------------------------------------------
const SHOWN = 50;
let drawnAt = 0;

function draw(now = false) {
  if (!now && performance.now() - drawnAt < 200) return;
  drawnAt = performance.now();
  place().hidden = !queue.length;
  const left = queue.filter((each) => PENDING.includes(each.state));
  const number = (state) => queue.filter((each) => each.state === state).length;
  const ended = `${number("done") ? "Upload complete" : "Nothing uploaded"}${number("skipped") ? `, ${count(number("skipped"))} skipped` : ""}`;
  const title = left.length ? `${count(left.length)} to upload` : number("failed") ? `${count(number("failed"))} failed` : ended;
  const order = { running: 0, failed: 1, asking: 2, conflict: 2, checking: 3, waiting: 3, done: 4, skipped: 5, cancelled: 5 };
  const rows = queue.toSorted((a, b) => order[a.state] - order[b.state]).slice(0, SHOWN).map(row);
  const close = () => {
    queue.length = 0;
    draw(true);
  };
  const stop = () => {
    for (const each of left) each.cancel();
    for (const each of checks) each.abort();
    draw(true);
  };
  place().replaceChildren(
    h("header", {}, h("b", { role: "status" }, title), left.length
      ? button("Cancel all", stop, { kind: "quiet small" })
      : button("Close", close, { kind: "bare small", symbol: "close", alone: true })),
    h("ul", {}, rows, queue.length > SHOWN && h("li", {}, h("small", {}, `and ${count(queue.length - SHOWN)} more`))),
  );
}

function row(each) {
  const { state, file, key, loaded } = each;
  const seconds = (performance.now() - each.begin) / 1000;
  const speed = (loaded - each.before) / seconds;
  const message = {
    checking: () => (checks.size ? "checking for an existing object" : bytes(file.size)),
    asking: () => "already exists",
    conflict: () => "already exists",
    skipped: () => "skipped, because it already exists",
    waiting: () => bytes(file.size),
    running: () => `${bytes(loaded)} of ${bytes(file.size)}${speed > 0 && seconds > 1 ? `, ${bytes(speed)}/s, ${duration((file.size - loaded) / speed)} left` : ""}`,
    done: () => "uploaded",
    failed: () => `failed: ${each.problem}`,
    cancelled: () => "cancelled",
  }[state]();
  const again = () => {
    each.state = "waiting";
    startQueued();
  };
  const cancel = () => {
    each.cancel();
    draw(true);
  };
  const name = key.slice(key.lastIndexOf("/") + 1);
  return h(
    "li",
    { class: state },
    h("span", { title: key }, name),
    state === "running" && h("progress", { value: file.size ? loaded / file.size : 0, max: 1, "aria-label": `${name}: upload progress` }),
    h("small", {}, message),
    h("span", { class: "bar" },
      state === "failed" && button("Retry", again, { kind: "quiet small", "aria-label": `Retry ${name}` }),
      [...PENDING, "failed"].includes(state) && button(`Cancel ${name}`, cancel, { kind: "bare small", symbol: "close", alone: true })),
  );
}
