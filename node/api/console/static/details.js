// The object details panel: preview, properties, metadata, tags, retention and versions.
import { copyField } from "./clipboard.js";
import { remove, undelete } from "./deleting.js";
import { button, h, icon, tracked } from "./dom.js";
import { visible } from "./escaping.js";
import { bytes, local, when } from "./format.js";
import { call, checkCurrent, ApiError, errorOf } from "./http.js";
import { showError, dialog, clearErrors, confirmAction, toast, unchanged } from "./messages.js";
import { moveOrCopy, rename } from "./moving.js";
import { offered, readOnly } from "./offered.js";
import { describeLoss, predictLoss } from "./permanence.js";
import { address, all, api, copyTimeout, ifSet, one, s3, x, downloadUrl } from "./s3.js";
import { share } from "./sharing.js";
import { decodeText } from "./text.js";
import { versionsOfKey } from "./versions.js";

const TEXT_PREVIEW_BYTES = 256 << 10;
const OPERATIONS = ["PutObject", "DeleteObject", "DeleteObjectVersion", "PutObjectTagging", "PutObjectRetention", "PutObjectLegalHold"];

/** Opens the panel. `changed` is called when the listing must be reloaded. `mayCopy`: the user may write somewhere. */
export function showDetails(bucket, key, changed, mayCopy) {
  const name = key.replace(/\/$/, "").split("/").at(-1) || key;
  const inside = h("div", {}, h("p", { class: "dim" }, "Loading…"));
  const panel = dialog(name, inside, { kind: "panel" });
  const object = { bucket, key, name, changed, mayCopy, close: () => panel.close(), again: () => draw(object, inside) };
  draw(object, inside);
  return panel;
}

/** Returns an event handler that runs `work`, then shows the message `done` or the error. */
const actionHandler = (object, done, work) => async (event) => {
  event?.preventDefault();
  const pressed = event?.submitter ?? event?.currentTarget;
  if (pressed) pressed.disabled = true;
  clearErrors();
  try {
    if ((await work(event)) === false) return;
    object.changed();
    await object.again();
    toast(done);
  } catch (error) {
    showError(error);
  } finally {
    if (pressed) pressed.disabled = false;
  }
};

async function draw(object, inside) {
  const { bucket, key, name } = object;
  const publicUrl = call("GET", address(`${api(bucket)}/public-url`, { key })).then((found) => found.url, () => null);
  const may = (object.may ??= await offered(bucket, OPERATIONS, { key }));
  let head;
  try {
    head = await s3(bucket, "HeadObject", { key });
  } catch (error) {
    if (error.status !== 404) {
      inside.replaceChildren();
      return showError(error);
    }
    const note = h("p", {}, "This object was deleted. If the bucket has versioning, you can restore a previous version.");
    return inside.replaceChildren(note, await versions(object).catch(unreadable));
  }
  const version = head["x-amz-version-id"];
  const url = downloadUrl(bucket, { key });
  const size = Number(head["content-length"]);
  const properties = [
    ["Size", bytes(size)],
    ["Last modified", when(Date.parse(head["last-modified"]) / 1000)],
    ["Type", head["content-type"]],
    ["ETag", h("code", {}, (head.etag ?? "").replaceAll('"', ""))],
    ["Key", visible(key) === key ? h("code", {}, key) : copyField("Key", key)],
    ["Encryption", head["x-amz-server-side-encryption"] ?? "None"],
    ["Master key", head["x-amz-server-side-encryption-aws-kms-key-id"]],
    ["Storage class", head["x-amz-storage-class"]],
    ["Version ID", version && h("code", {}, version)],
    ["Replication status", head["x-amz-replication-status"]?.toLowerCase()],
  ].filter(([, value]) => value);
  const entry = { key, name, size };
  const leaving = (work) => async () => (await work()) && (object.close(), object.changed());
  const mayMove = object.mayCopy && may.has("DeleteObject");
  const bar = h(
    "div",
    { class: "bar" },
    h("a", { class: "button", href: url, download: true }, icon("download"), "Download"),
    button("Share", () => share(bucket, entry), { symbol: "link" }),
    mayMove && button("Rename", leaving(() => rename(bucket, entry)), { symbol: "text" }),
    mayMove && button("Move", leaving(() => moveOrCopy("Move", bucket, "", [entry])), { symbol: "move" }),
    object.mayCopy && button("Copy", leaving(() => moveOrCopy("Copy", bucket, "", [entry])), { symbol: "copy" }),
    may.has("DeleteObject") && button("Delete", leaving(() => remove(bucket, [entry], object.changed)), { kind: "danger", symbol: "trash" }),
  );
  const plain = await publicUrl;
  inside.replaceChildren(
    bar,
    plain ? h("div", { class: "public-url" }, h("b", { "aria-hidden": "true" }, "Public URL"), copyField("Public URL", plain), h("span", { class: "hint" }, "Anyone can open this URL without logging in.")) : "",
    await preview(object, head["content-type"] ?? "", size) ?? "",
    h("dl", { class: "facts" }, properties.flatMap(([what, value]) => [h("dt", {}, what), h("dd", {}, value)])),
    lazySection("Metadata", () => metadata(object, head)),
    lazySection("Tags", () => tags(object)),
    lazySection("Retention and legal hold", () => objectLock(object)),
    lazySection("Versions", () => versions(object)),
  );
}

const unreadable = (error) => h("p", { class: "bad" }, `This could not be read: ${error.message}`);

/** Returns a collapsible section that loads its content when it is opened. */
function lazySection(title, read) {
  const place = h("div", {});
  const shown = h("details", {}, h("summary", {}, title), place);
  shown.addEventListener("toggle", async () => {
    if (!shown.open) return;
    try {
      place.replaceChildren(await read());
    } catch (error) {
      place.replaceChildren(unreadable(error));
    }
  });
  return shown;
}

// ---- preview (sandboxed, so object content cannot run) ----- ------------------------------------------------------
async function preview({ bucket, key, name }, type, size) {
  if (!size) return "";
  const url = downloadUrl(bucket, { key, show: "1" });
  const kind = type.split("/")[0];
  const is = (pattern) => pattern.test(name);
  if (kind === "image" || is(/\.(png|jpe?g|gif|webp|avif|svg|bmp|ico)$/i)) return h("div", { class: "preview" }, h("img", { src: url, alt: `Preview of ${name}` }));
  if (kind === "video" || is(/\.(mp4|webm|mov|mkv)$/i)) return h("div", { class: "preview" }, h("video", { src: url, controls: true, preload: "metadata", "aria-label": name }));
  if (kind === "audio" || is(/\.(mp3|ogg|wav|flac|m4a)$/i)) return h("div", { class: "preview" }, h("audio", { src: url, controls: true, preload: "metadata", "aria-label": name }));
  if (type.startsWith("application/pdf") || is(/\.pdf$/i)) {
    // Browsers do not show PDFs in a sandbox, so load it from the S3 origin with the PDF content type forced.
    const link = await call("POST", `${api(bucket)}/links`, { key, show_pdf: true }).catch(() => null);
    return link && h("div", { class: "preview" }, h("iframe", { src: link.url, title: `Preview of ${name}` }));
  }
  if (kind !== "text" && !is(/\.(txt|md|json|jsonl|csv|tsv|log|ya?ml|xml|html?|toml|ini|cfg|py|js|ts|css|sh|sql|rs|go|c|h|java)$/i) && !/json|xml|yaml|javascript/.test(type)) return "";
  const response = await fetch(url, { headers: { Range: `bytes=0-${TEXT_PREVIEW_BYTES - 1}` } });
  if (!response.ok) return showError(await errorOf(response)), "";
  const { text, encoding } = decodeText(new Uint8Array(await response.arrayBuffer()), type, size > TEXT_PREVIEW_BYTES);
  const notes = [size > TEXT_PREVIEW_BYTES && `The first ${bytes(TEXT_PREVIEW_BYTES)} of ${bytes(size)}`, encoding !== "utf-8" && `Decoded as ${encoding}`].filter(Boolean);
  const rest = notes.length > 0 && h("small", {}, notes.join(" · "));
  return h("div", { class: "preview" }, h("pre", { tabindex: 0, "aria-label": `Preview of ${name}` }, text), rest);
}

// ---- metadata and tags: key-value pairs ----------- -----------------------------------------------------------------
/** Returns {element, read}. `read` returns a Map, or null if the user changed nothing. `fold` normalizes names. */
function pairEditor(given, what, fold = (name) => name) {
  const rows = h("div", { class: "pairs" });
  const add = (...texts) => {
    const inputs = ["Key", "Value"].map((label, at) => h("input", { "aria-label": `${label} of the ${what}`, placeholder: label, value: texts[at], autocomplete: "off" }));
    const row = h("div", {}, inputs, button(`Remove this ${what}`, () => row.remove(), { kind: "bare", symbol: "close", alone: true }));
    row.values = inputs.map((input, at) => tracked(input, texts[at]));
    rows.append(row);
  };
  for (const [name, value] of given) add(name, value);
  const more = button(`Add a ${what}`, () => (add("", ""), rows.lastElementChild.firstElementChild.focus()), { kind: "quiet small", symbol: "plus" });
  const read = () => {
    const typed = [...rows.children].map((row) => row.values.map((value) => value())).filter(([name, value]) => name || value);
    if (JSON.stringify(typed) === JSON.stringify(given)) return null;
    const found = new Map();
    for (const [name, value] of typed) {
      if (!name) throw new ApiError(`The value “${value}” has no key.`);
      if (found.has(fold(name))) throw new ApiError(`The key “${name}” is used twice.`);
      found.set(fold(name), value);
    }
    return found;
  };
  return { element: h("div", { class: "stack" }, rows, h("p", {}, more)), read };
}

function saveForm(object, operations, done, work, ...fields) {
  const form = h("form", { class: "stack", onsubmit: actionHandler(object, done, work) }, fields, h("div", { class: "choices" }, h("button", { class: "small" }, "Save")));
  return operations.some((each) => object.may.has(each)) ? form : readOnly(form);
}

/** Writes the object again with `changes`; the node keeps all its other properties. Returns false if the user cancels. */
async function rewrite({ bucket, key }, size, changes) {
  const send = (body) => call("POST", address(`${api(bucket)}/rewrite`, { key }), body, { timeout: copyTimeout(size) });
  try {
    return await send(changes);
  } catch (error) {
    if (error.code !== "StorageClassNotKept") throw error;
    return (await confirmAction({ title: "Change the storage class?", text: error.message, action: "Continue" })) && send({ ...changes, accept_standard_class: true });
  }
}

/** Asks before a version in compliance mode is copied, because the copy cannot be deleted either. */
function confirmCopyRetention(head) {
  const until = Date.parse(head["x-amz-object-lock-retain-until-date"]);
  if (head["x-amz-object-lock-mode"] !== "COMPLIANCE" || until < Date.now()) return true;
  const text = `The new version keeps the retention in compliance mode. No user can delete it before ${local(until / 1000)}.`;
  return confirmAction({ title: "Create a locked version?", text, action: "Continue" });
}

/** The copy has the same content, so it destroys data only if it replaces an older null version. */
async function confirmMetadataCopy({ bucket, key }) {
  const prediction = await predictLoss(bucket, [key]);
  return !["older", "some"].includes(prediction.loss) || confirmAction({ title: "Save the metadata?", text: describeLoss(prediction, "replaced"), action: "Save changes" });
}

function metadata(object, head) {
  const stored = new Map(Object.entries(head).filter(([name]) => name.startsWith("x-amz-meta-")).map(([name, value]) => [name.slice(11), value]));
  const type = h("input", { value: head["content-type"] ?? "", autocomplete: "off" });
  const typedType = tracked(type, null);
  const edited = pairEditor([...stored], "metadata entry", (name) => name.toLowerCase());
  const save = async () => {
    const wanted = edited.read() ?? stored;
    if (wanted === stored && typedType() === null) return unchanged();
    if (!(await confirmCopyRetention(head)) || !(await confirmMetadataCopy(object))) return false;
    return rewrite(object, Number(head["content-length"]), {
      content_type: typedType(),
      metadata: Object.fromEntries([...wanted].filter(([name, value]) => stored.get(name) !== value)),
      removed_metadata: [...stored.keys()].filter((name) => !wanted.has(name)),
    });
  };
  return saveForm(object, ["PutObject"], "Metadata saved", save, h("label", {}, "Content type", type), edited.element);
}

async function tags(object) {
  const { bucket, key } = object;
  const read = async () => all((await s3(bucket, "GetObjectTagging", { key })).TagSet?.[0], "Tag").map((tag) => [one(tag, "Key"), one(tag, "Value")]);
  const given = await read();
  const edited = pairEditor(given, "tag");
  const save = async () => {
    const wanted = edited.read();
    if (!wanted) return unchanged();
    await checkCurrent(read, given);
    return s3(bucket, "PutObjectTagging", { key }, x("Tagging", x("TagSet", [...wanted].map(([name, value]) => x("Tag", x("Key", name), x("Value", value))))));
  };
  return saveForm(object, ["PutObjectTagging"], "Tags saved", save, edited.element);
}

// ---- retention ------------------------------------------------------------------------------------------------------------
/** Each half is read by its own operation, because HeadObject silently omits what the user may not read. */
async function objectLock(object) {
  const halves = await Promise.all([["Retention", retention], ["Legal hold", legalHold]].map(([title, half]) =>
    half(object).catch((error) => ({ elements: h("p", { class: "dim" }, `${title} could not be read: ${error.message}`) }))));
  const [elements, editable] = [halves.map((half) => half.elements), halves.filter((half) => half.save)];
  if (!editable.length) return h("div", {}, elements);
  const save = async () => {
    const edited = editable.filter((half) => half.edited());
    for (const half of edited) if ((await half.save()) === false) return false;
    return edited.length > 0 || unchanged();
  };
  return saveForm(object, ["PutObjectRetention", "PutObjectLegalHold"], "Saved", save, elements);
}

async function retention({ bucket, key }) {
  const found = await ifSet(s3(bucket, "GetObjectRetention", { key }));
  const [storedMode, until] = [one(found, "Mode"), one(found, "RetainUntilDate")];
  const modes = { "": "None", GOVERNANCE: "Governance", COMPLIANCE: "Compliance" };
  const mode = h("select", {}, Object.entries(modes).map(([value, text]) => h("option", { value, selected: value === storedMode }, text)));
  const date = h("input", { type: "date", value: until.slice(0, 10) });
  const typedDate = tracked(date, null);
  const save = async () => {
    if (Boolean(mode.value) !== Boolean(date.value) && (mode.value || typedDate())) throw new ApiError("Specify both a retention mode and a date.");
    const text = `No user, not even the root user, can delete this version or shorten its retention before the end of ${date.value}.`;
    if (mode.value === "COMPLIANCE" && !(await confirmAction({ title: "Apply compliance mode?", text, action: "Save changes" }))) return false;
    const wanted = mode.value && [x("Mode", mode.value), x("RetainUntilDate", typedDate() === null ? until : `${date.value}T23:59:59Z`)];
    return s3(bucket, "PutObjectRetention", { key }, x("Retention", wanted));
  };
  const elements = [
    h("label", {}, "Retention mode", mode, h("span", { class: "hint" }, "Users with the permission can bypass governance mode. No user can bypass compliance mode.")),
    h("label", {}, "Retain until date (UTC)", date),
  ];
  return { elements, edited: () => mode.value !== storedMode || typedDate() !== null, save };
}

async function legalHold({ bucket, key }) {
  const held = one(await ifSet(s3(bucket, "GetObjectLegalHold", { key })), "Status") === "ON";
  const hold = h("input", { type: "checkbox", checked: held });
  return {
    elements: h("label", { class: "check" }, hold, "Legal hold"),
    edited: () => hold.checked !== held,
    save: () => s3(bucket, "PutObjectLegalHold", { key }, x("LegalHold", x("Status", hold.checked ? "ON" : "OFF"))),
  };
}

// ---- versions ---------------------------------------------------------------------------------------------------------------
async function versions(object) {
  const list = h("ul", { class: "versions" });
  let next;
  const load = async () => {
    const page = await versionsOfKey(object.bucket, object.key, next);
    list.append(...page.versions.map((each) => versionRow(object, each)));
    next = page.next;
    more.hidden = !next;
  };
  const more = button("Show more versions", async () => {
    more.disabled = true;
    await load().catch(showError);
    more.disabled = false;
  }, { kind: "quiet small" });
  await load();
  return h("div", {}, list, more);
}

/** While versioning is suspended, a restored copy replaces the null version permanently. */
async function confirmRestore({ bucket, key }, version) {
  if (!(await confirmCopyRetention(await s3(bucket, "HeadObject", { key, versionId: version })))) return false;
  const status = await s3(bucket, "GetBucketVersioning").then((found) => one(found, "Status"), () => "");
  const text = "If versioning is suspended, the restored copy permanently replaces the version with the ID null.";
  return status === "Enabled" || confirmAction({ title: "Restore this version?", text, action: "Restore" });
}

function versionRow(object, { version, latest, gone, size, modified }) {
  const { bucket, key, may } = object;
  const moment = local(modified);
  const restored = async () => (gone ? undelete(bucket, key, version) : (await confirmRestore(object, version)) && rewrite(object, size, { version }));
  const drop = async () => {
    const text = `The version of ${moment} will be permanently deleted. This cannot be undone.`;
    return (await confirmAction({ title: "Permanently delete this version?", text, action: "Delete permanently" })) && call("DELETE", address(`${api(bucket)}/object`, { key, version }));
  };
  return h(
    "li", {},
    h("span", {}, moment, " ", latest && h("span", { class: gone ? "badge warn" : "badge good" }, gone ? "deleted" : "current"), !latest && gone && h("span", { class: "badge" }, "deleted"), h("br"), h("small", {}, gone ? "" : bytes(size))),
    !gone && h("a", { class: "button bare small", href: downloadUrl(bucket, { key, version }), download: true, "aria-label": `Download the version of ${moment}` }, icon("download")),
    (gone ? latest && may.has("DeleteObjectVersion") : !latest && may.has("PutObject")) && button(gone ? "Undo" : "Restore", actionHandler(object, "Restored", restored), { kind: "quiet small", "aria-label": gone ? "Undo the deletion" : `Restore the version of ${moment}` }),
    !gone && may.has("DeleteObjectVersion") && button(`Delete the version of ${moment}`, actionHandler(object, "Deleted", drop), { kind: "bare small", symbol: "trash", alone: true }),
  );
}
