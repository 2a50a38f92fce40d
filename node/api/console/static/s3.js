// Calls S3 operations as the logged-in user, and builds and parses their XML documents.
import { consoleUrl } from "./base.js";
import { call } from "./http.js";
import { mark } from "./session.js";

export const LONG_MS = 600_000; // for copies and multipart completions, which scale with object size
const SLOWEST_BYTES_PER_MS = 1000;
export const copyTimeout = (size) => LONG_MS + Math.round(size / SLOWEST_BYTES_PER_MS);

export const api = (bucket) => `/api/buckets/${encodeURIComponent(bucket)}`;

export function address(path, query) {
  const pairs = Object.entries(query).filter(([, value]) => value !== undefined && value !== "" && value !== null && value !== false);
  return pairs.length ? `${path}?${pairs.map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join("&")}` : path;
}

/** Returns the URL at which the browser downloads an object through the console. */
export const downloadUrl = (bucket, query) => address(consoleUrl(`${api(bucket)}/object`), { ...query, mark });

/** s3("photos", "PutObjectTagging", {key: "a"}, document) returns an XML response as a tree, or JSON. */
export async function s3(bucket, operation, query = {}, document = undefined, { headers = {}, type = "application/xml", signal } = {}) {
  const path = address(`${api(bucket)}/operations/${operation}`, query);
  const body = document instanceof Markup ? document.text : document;
  const long = operation === "CopyObject" || operation === "CompleteMultipartUpload";
  const response = await call("POST", path, body, { type, signal, more: headers, timeout: long ? LONG_MS : undefined });
  return typeof response === "string" && response.startsWith("<") ? parse(response) : response;
}

/** Returns what `reading` resolves to, or undefined if S3 reports that the setting does not exist. Other errors are raised. */
export const ifSet = (reading) => reading.catch((error) => {
  if (error.status === 404 && /(NotFoundError|Configuration|NoSuchBucketPolicy|NoSuchTagSet)$/.test(error.code)) return undefined;
  throw error;
});

// S3 returns this setting as a header, and resets it if a PUT does not repeat it.
const KEPT_HEADER = "x-amz-transition-default-minimum-object-size";

/** Returns {content, headers}; `content` is undefined if the setting is not configured. */
export async function fetchSetting(bucket, operation) {
  const headers = {};
  const onheaders = (found) => found.has(KEPT_HEADER) && (headers[KEPT_HEADER] = found.get(KEPT_HEADER));
  const content = await ifSet(call("POST", `${api(bucket)}/operations/Get${operation}`, undefined, { onheaders }));
  return { content, headers };
}

// ---- building and parsing XML ----------------------- ----------------------------------------------------
class Markup {
  constructor(text) {
    this.text = text;
  }
}

const escaped = (text) => String(text).replace(/[&<>"'\r]/g, (c) => `&#${c.charCodeAt(0)};`);

/** x("Tag", x("Key", name)) builds an element. Text is escaped, and undefined children are omitted. */
export function x(name, ...children) {
  const inside = children.flat(Infinity).filter((each) => each !== undefined && each !== null && each !== false);
  return new Markup(`<${name}>${inside.map((each) => (each instanceof Markup ? each.text : escaped(each))).join("")}</${name}>`);
}

/** Builds the element that `parse` has read as `node`. */
export const fromTree = (name, node) =>
  x(name, typeof node === "string" ? node : Object.entries(node).map(([child, nodes]) => nodes.map((each) => fromTree(child, each))));

/** Parses XML into a tree: text for a leaf, otherwise {name: [children]}. Throws if it is malformed. */
export function parse(text) {
  const found = new DOMParser().parseFromString(text, "application/xml");
  const broken = found.querySelector("parsererror");
  if (broken) throw new Error(broken.textContent.split("\n")[1] ?? "The XML is not well-formed.");
  return tree(found.documentElement);
}

function tree(element) {
  if (!element.children.length) return element.textContent;
  const found = {};
  for (const child of element.children) (found[child.localName] ??= []).push(tree(child));
  return found;
}

/** Returns the text at a path in a tree, or "": one(rule, "Filter", "Prefix"). */
export function one(node, ...path) {
  for (const name of path) node = node?.[name]?.[0];
  return typeof node === "string" ? node : "";
}

export const all = (node, name) => node?.[name] ?? [];

/** Formats XML with one element per line. */
export function pretty(text) {
  const indented = (element, depth) => {
    const [space, name] = ["  ".repeat(depth), element.localName];
    if (!element.children.length) return `${space}<${name}>${escaped(element.textContent)}</${name}>`;
    return [`${space}<${name}>`, ...[...element.children].map((each) => indented(each, depth + 1)), `${space}</${name}>`].join("\n");
  };
  return indented(new DOMParser().parseFromString(text, "application/xml").documentElement, 0);
}
