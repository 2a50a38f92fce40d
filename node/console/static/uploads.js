/* Uploads go straight to S3 by signed URLs, large files in parts; where the browser does not reach S3, through the console.

A part that fails is sent again; what still fails waits for its Retry, which sends only what is missing. */
import { button, h } from "./dom.js";
import { bytes, count, duration } from "./format.js";
import { ask, Fault, proof } from "./http.js";
import { complain } from "./messages.js";
import { address, api, one, s3, x } from "./s3.js";

const MIB = 1 << 20;
const LARGE = 32 * MIB; // from here on in parts
const MOST_PARTS = 9000;
const FILES_AT_ONCE = 3;
const PARTS_AT_ONCE = 3;
const TRIES = 4;

const place = () => document.getElementById("uploads");
const queue = [];
const running = new Set();
const listeners = [];
let straight = true; // until S3 turns out not to be reachable
let reached = false;

export const onStored = (listener) => listeners.push(listener);

class Cancelled extends Error {}

/** One request with progress; XMLHttpRequest, since fetch tells nothing of what was sent. */
function send(url, data, headers, onprogress, signal) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    const stop = () => request.abort();
    signal.addEventListener("abort", stop, { once: true });
    request.upload.addEventListener("progress", (event) => onprogress(event.loaded));
    request.addEventListener("loadend", () => {
      signal.removeEventListener("abort", stop);
      if (signal.aborted) return reject(new Cancelled());
      if (request.status >= 200 && request.status < 300) return resolve(request);
      const [said, code] = told(request);
      reject(Object.assign(new Fault(said, { status: request.status, code }), { unreachable: request.status === 0 }));
    });
    request.open("PUT", url);
    for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
    request.send(data);
  });
}

function told(request) {
  const text = request.responseText ?? "";
  if (!request.status) return ["The connection broke.", "NoAnswer"];
  try {
    const { message, code } = JSON.parse(text);
    return [message, code];
  } catch {
    const find = (name) => new DOMParser().parseFromString(text, "application/xml").querySelector(name)?.textContent;
    return [find("Message") ?? `S3 answered ${request.status}.`, find("Code") ?? ""];
  }
}

class Upload {
  constructor(bucket, key, file) {
    Object.assign(this, { bucket, key, file, state: "waiting", sent: new Map(), parts: [], uploadId: "", problem: "" });
    this.begin = 0;
  }

  get loaded() {
    return [...this.sent.values()].reduce((sum, each) => sum + each, 0);
  }

  async run() {
    this.abort = new AbortController();
    this.begin = performance.now();
    this.before = this.loaded;
    this.state = "running";
    try {
      await (this.file.size < LARGE ? this.#piece(0, this.file) : this.#inParts());
      this.state = "done";
    } catch (error) {
      this.state = error instanceof Cancelled ? "cancelled" : "failed";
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
    const size = Math.max(LARGE / 2, Math.ceil(file.size / MOST_PARTS / MIB) * MIB);
    const left = [];
    for (let number = 1; (number - 1) * size < file.size; number++) if (!this.parts[number]) left.push(number);
    const worker = async () => {
      while (left.length) {
        const number = left.shift();
        this.parts[number] = await this.#piece(number, file.slice((number - 1) * size, number * size));
      }
    };
    const workers = Array.from({ length: PARTS_AT_ONCE }, worker);
    await Promise.all(workers).catch(async (error) => {
      left.length = 0;
      await Promise.allSettled(workers);
      throw error;
    });
    const parts = this.parts.flatMap((etag, number) => (etag ? [x("Part", x("PartNumber", number), x("ETag", etag))] : []));
    await s3(bucket, "CompleteMultipartUpload", { key, uploadId: this.uploadId }, x("CompleteMultipartUpload", parts));
  }

  /** Sends the whole file (0) or a part; its ETag. */
  async #piece(number, data) {
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.#once(number, data);
      } catch (error) {
        this.sent.set(number, 0);
        const passes = error.unreachable || error.status >= 500;
        if (!passes || attempt === TRIES) throw error;
        await new Promise((resolve) => setTimeout(resolve, 2 ** attempt * 250));
        if (this.abort.signal.aborted) throw new Cancelled();
      }
    }
  }

  async #once(number, data) {
    const { bucket, key, uploadId } = this;
    const part = number ? { upload_id: uploadId, part: number } : {};
    const progress = (loaded) => {
      this.sent.set(number, Math.min(loaded, data.size));
      draw();
    };
    const type = { "Content-Type": this.file.type || "application/octet-stream" };
    if (straight) {
      const { url } = await ask("POST", `${api(bucket)}/links`, { key, method: "PUT", ...part });
      if (new URL(url).href === url) {
        // else the browser would ask for another key
        try {
          const answer = await send(url, data, number ? {} : type, progress, this.abort.signal);
          reached = true;
          this.sent.set(number, data.size);
          return answer.getResponseHeader("ETag");
        } catch (error) {
          if (!error.unreachable || reached) throw error;
          straight = false;
        }
      }
    }
    const answer = await send(address(`${api(bucket)}/object`, { key, ...part }), data, { ...proof(), ...type }, progress, this.abort.signal);
    this.sent.set(number, data.size);
    return JSON.parse(answer.responseText).etag;
  }

  cancel() {
    this.state = "cancelled";
    this.abort?.abort();
    if (this.uploadId) s3(this.bucket, "AbortMultipartUpload", { key: this.key, uploadId: this.uploadId }).catch(() => {});
    [this.uploadId, this.parts] = ["", []];
    this.sent.clear();
  }
}

// ---- the queue ---------------------------------------------------------------------------------------------
async function pump() {
  while (running.size < FILES_AT_ONCE) {
    const next = queue.find((each) => each.state === "waiting");
    if (!next) break;
    running.add(next);
    next.run().then(() => {
      running.delete(next);
      const more = queue.some((each) => each.state === "waiting");
      if (!running.size && !more) for (const listener of listeners) listener(queue.filter((each) => each.state === "done").map((each) => each.key));
      pump();
    });
  }
  draw(true);
}

function add(bucket, prefix, files) {
  for (const [path, file] of files) queue.push(new Upload(bucket, prefix + path, file));
  pump();
}

addEventListener("beforeunload", (event) => running.size && event.preventDefault());

// ---- where files come from -----------------------------------------------------------------------------------
export function chooseFiles(input, bucket, prefix) {
  input.onchange = () => {
    add(bucket, prefix(), [...input.files].map((file) => [file.webkitRelativePath || file.name, file]));
    input.value = "";
  };
  input.click();
}

/** What was dropped: files, and folders with all that is in them. */
export async function upload(bucket, prefix, transfer) {
  const dropped = [...transfer.items].filter((item) => item.kind === "file");
  const roots = dropped.map((item) => item.webkitGetAsEntry?.() ?? item.getAsFile());
  try {
    const found = [];
    for (const root of roots) await walk(root, "", found);
    add(bucket, prefix, found);
  } catch (error) {
    complain(new Fault(`A file could not be read: ${error.message}`));
  }
}

async function walk(entry, path, found) {
  if (entry instanceof File) return void found.push([entry.name, entry]);
  if (entry.isFile) return void found.push([path + entry.name, await new Promise((resolve, reject) => entry.file(resolve, reject))]);
  const reader = entry.createReader();
  for (;;) {
    const some = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (!some.length) return;
    for (const each of some) await walk(each, `${path}${entry.name}/`, found);
  }
}

// ---- what is seen of it --------------------------------------------------------------------------------------
const SHOWN = 50;
let drawnAt = 0;

function draw(now = false) {
  if (!now && performance.now() - drawnAt < 200) return;
  drawnAt = performance.now();
  place().hidden = !queue.length;
  const left = queue.filter((each) => ["waiting", "running"].includes(each.state));
  const failed = queue.filter((each) => each.state === "failed").length;
  const title = left.length ? `${count(left.length)} to upload` : failed ? `${count(failed)} not stored` : "All is stored";
  const order = { running: 0, failed: 1, waiting: 2, done: 3, cancelled: 4 };
  const rows = queue.toSorted((a, b) => order[a.state] - order[b.state]).slice(0, SHOWN).map(row);
  const close = () => {
    queue.length = 0;
    draw(true);
  };
  const stop = () => {
    for (const each of left) each.cancel();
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
  const said = {
    waiting: () => bytes(file.size),
    running: () => `${bytes(loaded)} of ${bytes(file.size)}${speed > 0 && seconds > 1 ? `, ${bytes(speed)}/s, ${duration((file.size - loaded) / speed)} left` : ""}`,
    done: () => "stored",
    failed: () => `not stored: ${each.problem}`,
    cancelled: () => "cancelled",
  }[state]();
  const again = () => {
    each.state = "waiting";
    pump();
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
    state === "running" && h("progress", { value: file.size ? loaded / file.size : 0, max: 1, "aria-label": `${name}: sent` }),
    h("small", {}, said),
    h("span", { class: "bar" },
      state === "failed" && button("Retry", again, { kind: "quiet small", "aria-label": `Retry ${name}` }),
      ["waiting", "running", "failed"].includes(state) && button(`Cancel ${name}`, cancel, { kind: "bare small", symbol: "close", alone: true })),
  );
}
