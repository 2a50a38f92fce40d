// Lists the versions of objects, one page at a time.
import { all, one, s3 } from "./s3.js";

/** Returns {versions, folders, next}: each key's versions come newest first, and `next` is null on the last page. */
export async function versionPage(bucket, { prefix, delimiter, next }, signal) {
  const found = await s3(bucket, "ListObjectVersions", { prefix, delimiter, "encoding-type": "url", ...next }, undefined, { signal });
  const text = (node, name) => decodeURIComponent(one(node, name));
  const entries = (kind) => all(found, kind).map((each) => ({
    key: text(each, "Key"), version: one(each, "VersionId"), latest: one(each, "IsLatest") === "true", gone: kind === "DeleteMarker",
    size: Number(one(each, "Size")), modified: Date.parse(one(each, "LastModified")) / 1000,
  }));
  const order = (a, b) => (a.key === b.key ? b.latest - a.latest || b.modified - a.modified : a.key < b.key ? -1 : 1);
  return {
    versions: [...entries("Version"), ...entries("DeleteMarker")].sort(order),
    folders: all(found, "CommonPrefixes").map((each) => text(each, "Prefix")),
    next: one(found, "IsTruncated") === "true" ? { "key-marker": text(found, "NextKeyMarker"), "version-id-marker": one(found, "NextVersionIdMarker") } : null,
  };
}

/** Returns {versions, next} for one key. S3 lists by prefix, and the key itself comes before all longer ones. */
export async function versionsOfKey(bucket, key, next) {
  const page = await versionPage(bucket, { prefix: key, delimiter: "/", next });
  return { versions: page.versions.filter((each) => each.key === key), next: page.next?.["key-marker"] === key ? page.next : null };
}
