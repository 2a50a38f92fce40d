// One object at the side: what it looks like, and all that is known and can be changed of it.
import { remove, undelete } from "./deleting.js";
import { button, h, icon } from "./dom.js";
import { bytes, local, when } from "./format.js";
import { ask, faultOf } from "./http.js";
import { complain, dialog, settled, sure, toast } from "./messages.js";
import { address, all, api, one, s3, x } from "./s3.js";

const SHOWN_BYTES = 256 << 10; // of a text
const GIVEN = ["content-type", "cache-control", "content-disposition", "content-language", "expires"];

/** Opens the panel; `changed` is called when the listing is no longer true. */
export function showDetails(bucket, key, changed) {
  const name = key.replace(/\/$/, "").split("/").at(-1) || key;
  const inside = h("div", {}, h("p", { class: "dim" }, "Reading…"));
  const panel = dialog(name, inside, { kind: "panel" });
  const object = { bucket, key, name, changed, close: () => panel.close(), again: () => draw(object, inside) };
  draw(object, inside);
  return panel;
}

/** Does something, and says what went wrong or that it is done. */
const doing = (object, done, work) => async (event) => {
  event?.preventDefault();
  const pressed = event?.submitter ?? event?.currentTarget;
  if (pressed) pressed.disabled = true;
  settled();
  try {
    if ((await work(event)) === false) return;
    object.changed();
    await object.again();
    toast(done);
  } catch (error) {
    complain(error);
  } finally {
    if (pressed) pressed.disabled = false;
  }
};

async function draw(object, inside) {
  const { bucket, key, name } = object;
  let head;
  try {
    head = await s3(bucket, "HeadObject", { key });
  } catch (error) {
    if (error.status !== 404) {
      inside.replaceChildren();
      return complain(error);
    }
    const note = h("p", {}, "It was deleted. An older version can be restored where the bucket keeps them.");
    return inside.replaceChildren(note, await versions(object));
  }
  const version = head["x-amz-version-id"];
  const url = address(`${api(bucket)}/object`, { key });
  const size = Number(head["content-length"]);
  const facts = [
    ["Size", bytes(size)],
    ["Modified", when(Date.parse(head["last-modified"]) / 1000)],
    ["Type", head["content-type"]],
    ["ETag", h("code", {}, (head.etag ?? "").replaceAll('"', ""))],
    ["Key", h("code", {}, key)],
    ["Encryption", head["x-amz-server-side-encryption"] ?? "none"],
    ["Version", version && h("code", {}, version)],
    ["Copies", head["x-amz-replication-status"]?.toLowerCase()],
  ].filter(([, value]) => value);
  const bar = h(
    "div",
    { class: "bar" },
    h("a", { class: "button", href: url, download: true }, icon("download"), "Download"),
    button("Share", () => share(object), { symbol: "link" }),
    button("Delete", async () => {
      if (await remove(bucket, [{ key, name }], object.changed)) (object.close(), object.changed());
    }, { kind: "danger", symbol: "trash" }),
  );
  inside.replaceChildren(
    bar,
    await preview(object, head["content-type"] ?? "", size),
    h("dl", { class: "facts" }, facts.flatMap(([what, value]) => [h("dt", {}, what), h("dd", {}, value)])),
    part("Metadata", () => metadata(object, head)),
    part("Tags", () => tags(object)),
    part("Retention and legal hold", () => keeping(object, head)),
    part("Versions", () => versions(object)),
  );
}

/** A part that is read when somebody opens it. */
function part(title, read) {
  const place = h("div", {});
  const shown = h("details", {}, h("summary", {}, title), place);
  shown.addEventListener("toggle", async () => {
    if (!shown.open) return;
    try {
      place.replaceChildren(await read());
    } catch (error) {
      place.replaceChildren(h("p", { class: "dim" }, error.message));
    }
  });
  return shown;
}

// ---- preview: in a sandbox, so that nothing of it runs here ------------------------------------------------------
async function preview({ bucket, key, name }, type, size) {
  if (!size) return "";
  const url = address(`${api(bucket)}/object`, { key, show: "1" });
  const kind = type.split("/")[0];
  const is = (pattern) => pattern.test(name);
  if (kind === "image" || is(/\.(png|jpe?g|gif|webp|avif|svg|bmp|ico)$/i)) return h("div", { class: "preview" }, h("img", { src: url, alt: `Preview of ${name}` }));
  if (kind === "video" || is(/\.(mp4|webm|mov|mkv)$/i)) return h("div", { class: "preview" }, h("video", { src: url, controls: true, preload: "metadata", "aria-label": name }));
  if (kind === "audio" || is(/\.(mp3|ogg|wav|flac|m4a)$/i)) return h("div", { class: "preview" }, h("audio", { src: url, controls: true, preload: "metadata", "aria-label": name }));
  if (type.startsWith("application/pdf") || is(/\.pdf$/i)) {
    // From S3's own origin, and as nothing but a PDF: browsers show none in a sandbox.
    const link = await ask("POST", `${api(bucket)}/links`, { key, show_pdf: true }).catch(() => null);
    return link && h("div", { class: "preview" }, h("iframe", { src: link.url, title: `Preview of ${name}` }));
  }
  if (kind !== "text" && !is(/\.(txt|md|json|jsonl|csv|tsv|log|ya?ml|xml|html?|toml|ini|cfg|py|js|ts|css|sh|sql|rs|go|c|h|java)$/i) && !/json|xml|yaml|javascript/.test(type)) return "";
  const answer = await fetch(url, { headers: { Range: `bytes=0-${SHOWN_BYTES - 1}` } });
  if (!answer.ok) return complain(await faultOf(answer)), "";
  const text = await answer.text();
  const rest = size > SHOWN_BYTES && h("small", {}, `The first ${bytes(SHOWN_BYTES)} of ${bytes(size)}`);
  return h("div", { class: "preview" }, h("pre", { tabindex: 0, "aria-label": `Preview of ${name}` }, text), rest);
}

// ---- sharing --------------------------------------------------------------------------------------------------------
function share({ bucket, key, name }) {
  const lasts = h("select", {}, [["1 hour", 3600], ["1 day", 86_400], ["7 days", 604_800]].map(([text, value]) => h("option", { value }, text)));
  const save = h("input", { type: "checkbox" });
  const result = h("div", { hidden: true });
  const make = async (event) => {
    event.preventDefault();
    try {
      const { url, expires_s } = await ask("POST", `${api(bucket)}/links`, { key, expires_s: Number(lasts.value), save: save.checked });
      const field = h("input", { readonly: true, value: url, "aria-label": "Link", onfocus: (e) => e.target.select() });
      const copy = button("Copy", async () => {
        field.select();
        await navigator.clipboard?.writeText(url).catch(() => {}) ?? document.execCommand("copy");
        toast("The link is copied");
      }, { symbol: "copy" });
      result.replaceChildren(h("div", { class: "link" }, field, copy), h("p", { class: "hint" }, `Whoever has it may read this object until ${local(expires_s)}, unless your access key ends before.`));
      result.hidden = false;
      field.focus();
    } catch (error) {
      complain(error);
    }
  };
  dialog(`Share ${name}`, h(
    "form", { class: "stack", onsubmit: make },
    h("label", {}, "The link works for", lasts),
    h("label", { class: "check" }, save, "Save it as a file instead of showing it"),
    result,
    h("div", { class: "choices" }, h("button", {}, "Make a link")),
  ));
}

// ---- metadata and tags: pairs of a name and a value -----------------------------------------------------------------
export function pairs(given, what) {
  const rows = h("div", { class: "pairs" });
  const add = (name = "", value = "") => {
    const field = (label, text) => h("input", { "aria-label": `${label} of the ${what}`, placeholder: label, value: text, autocomplete: "off" });
    const row = h("div", {}, field("Name", name), field("Value", value), button(`Remove this ${what}`, () => row.remove(), { kind: "bare", symbol: "close", alone: true }));
    rows.append(row);
  };
  for (const [name, value] of given) add(name, value);
  const more = button(`Add a ${what}`, () => (add(), rows.lastElementChild.firstElementChild.focus()), { kind: "quiet small", symbol: "plus" });
  const read = () => [...rows.children].map((row) => [...row.querySelectorAll("input")].map((each) => each.value)).filter(([name]) => name);
  return { element: h("div", { class: "stack" }, rows, h("p", {}, more)), read };
}

const saving = (object, done, work, ...fields) => h("form", { class: "stack", onsubmit: doing(object, done, work) }, fields, h("div", { class: "choices" }, h("button", { class: "small" }, "Save")));
/** Bytes of UTF-8, one character each: what a header can carry. */
const sent = (text) => String.fromCharCode(...new TextEncoder().encode(text));

function metadata(object, head) {
  const own = Object.entries(head).filter(([name]) => name.startsWith("x-amz-meta-")).map(([name, value]) => [name.slice(11), value]);
  const type = h("input", { value: head["content-type"] ?? "", autocomplete: "off" });
  const edited = pairs(own, "value");
  const { bucket, key } = object;
  const save = () => {
    const kept = GIVEN.filter((name) => head[name] && name !== "content-type").map((name) => [name, sent(head[name])]);
    const headers = {
      ...Object.fromEntries(kept),
      ...Object.fromEntries(edited.read().map(([name, value]) => [`x-amz-meta-${name}`, sent(value)])),
      "x-amz-metadata-directive": "REPLACE",
      "x-amz-copy-source": `/${bucket}/${encodeURIComponent(key)}`,
    };
    return s3(bucket, "CopyObject", { key }, "", { headers, type: type.value });
  };
  return saving(object, "Metadata stored", save, h("label", {}, "Content type", type), edited.element);
}

async function tags(object) {
  const { bucket, key } = object;
  const found = await s3(bucket, "GetObjectTagging", { key });
  const given = all(found.TagSet?.[0], "Tag").map((tag) => [one(tag, "Key"), one(tag, "Value")]);
  const edited = pairs(given, "tag");
  const save = () => {
    const set = edited.read().map(([name, value]) => x("Tag", x("Key", name), x("Value", value)));
    return s3(bucket, "PutObjectTagging", { key }, x("Tagging", x("TagSet", set)));
  };
  return saving(object, "Tags stored", save, edited.element);
}

// ---- retention ------------------------------------------------------------------------------------------------------------
function keeping(object, head) {
  const { bucket, key } = object;
  const until = head["x-amz-object-lock-retain-until-date"];
  const mode = h("select", {}, ["", "GOVERNANCE", "COMPLIANCE"].map((each) => h("option", { value: each, selected: each === (head["x-amz-object-lock-mode"] ?? "") }, each ? each.toLowerCase() : "none")));
  const date = h("input", { type: "date", value: until?.slice(0, 10) ?? "" });
  const hold = h("input", { type: "checkbox", checked: head["x-amz-object-lock-legal-hold"] === "ON" });
  const held = hold.checked;
  const save = async () => {
    if (hold.checked !== held) await s3(bucket, "PutObjectLegalHold", { key }, x("LegalHold", x("Status", hold.checked ? "ON" : "OFF")));
    const wanted = mode.value && [x("Mode", mode.value), x("RetainUntilDate", `${date.value}T23:59:59Z`)];
    const same = mode.value === (head["x-amz-object-lock-mode"] ?? "") && (!mode.value || date.value === until?.slice(0, 10));
    if (!same) await s3(bucket, "PutObjectRetention", { key }, x("Retention", wanted));
  };
  return saving(
    object, "Stored", save,
    h("label", {}, "Retention", mode, h("span", { class: "hint" }, "Governance can be lifted by who may do so; compliance by nobody before its day.")),
    h("label", {}, "Until the end of", date),
    h("label", { class: "check" }, hold, "Legal hold: kept until somebody takes it away"),
  );
}

// ---- versions ---------------------------------------------------------------------------------------------------------------
async function versions(object) {
  const { bucket, key } = object;
  const found = await s3(bucket, "ListObjectVersions", { prefix: key, "encoding-type": "url" });
  const mine = (kind) => all(found, kind).filter((each) => decodeURIComponent(one(each, "Key")) === key).map((each) => ({ each, gone: kind === "DeleteMarker" }));
  const sorted = [...mine("Version"), ...mine("DeleteMarker")].sort((a, b) => Date.parse(one(b.each, "LastModified")) - Date.parse(one(a.each, "LastModified")));
  const rows = sorted.map(({ each, gone }) => {
    const [version, latest] = [one(each, "VersionId"), one(each, "IsLatest") === "true"];
    const moment = local(Date.parse(one(each, "LastModified")) / 1000);
    const restored = () => {
      if (gone) return undelete(bucket, key, version);
      const source = `/${bucket}/${encodeURIComponent(key)}?versionId=${version}`;
      return s3(bucket, "CopyObject", { key }, "", { headers: { "x-amz-copy-source": source } });
    };
    const drop = async () => {
      const text = `The version of ${moment} goes for good.`;
      return (await sure({ title: "Delete this version?", text })) && ask("DELETE", address(`${api(bucket)}/object`, { key, version }));
    };
    return h(
      "li", {},
      h("span", {}, moment, " ", latest && h("span", { class: gone ? "badge warn" : "badge good" }, gone ? "deleted" : "current"), !latest && gone && h("span", { class: "badge" }, "deleted"), h("br"), h("small", {}, gone ? "" : bytes(Number(one(each, "Size"))))),
      !gone && h("a", { class: "button bare small", href: address(`${api(bucket)}/object`, { key, version }), download: true, "aria-label": `Download the version of ${moment}` }, icon("download")),
      (gone ? latest : !latest) && button(gone ? "Undo" : "Restore", doing(object, "Restored", restored), { kind: "quiet small", "aria-label": gone ? "Undo the deletion" : `Restore the version of ${moment}` }),
      !gone && button(`Delete the version of ${moment}`, doing(object, "Deleted", drop), { kind: "bare small", symbol: "trash", alone: true }),
    );
  });
  return h("ul", { class: "versions" }, rows);
}
