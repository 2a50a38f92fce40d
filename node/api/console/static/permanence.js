// Finds out whether deleting or overwriting objects destroys data, and words the warning.
import { one, s3 } from "./s3.js";
import { versionsOfKey } from "./versions.js";

const MAX_INSPECTED_KEYS = 20; // each costs a listing

/** Returns "Enabled", "Suspended", "Disabled", or "Unknown" if the setting cannot be read. */
export const versioningStatus = (bucket) => s3(bucket, "GetBucketVersioning").then((found) => one(found, "Status") || "Disabled", () => "Unknown");

/** While versioning is suspended, a write or a deletion destroys the key's null version, even if it is not current. */
async function lossWhileSuspended(bucket, key) {
  const { versions, next } = await versionsOfKey(bucket, key);
  const lost = versions.find((each) => each.version === "null" && !each.gone);
  if (lost) return lost.latest ? "current" : "older";
  return next ? "some" : "none";
}

/** Returns {status, loss} for deleting or overwriting `keys`, which is null if they are not all known.

`loss` is what is destroyed: "current" (the content of every key), "older" (a noncurrent version of every key), "some"
(it differs by key or was not inspected), "none" or "unknown". */
export async function predictLoss(bucket, keys) {
  const status = await versioningStatus(bucket);
  if (status !== "Suspended") return { status, loss: { Enabled: "none", Disabled: "current", Unknown: "unknown" }[status] };
  if (!keys || keys.length > MAX_INSPECTED_KEYS) return { status, loss: "some" };
  const losses = new Set();
  for (const key of keys) losses.add(await lossWhileSuspended(bucket, key).catch(() => "some"));
  return { status, loss: losses.size === 1 ? [...losses][0] : "some" };
}

/** Returns the sentences that explain a result of predictLoss. `verb` is "deleted" or "replaced". */
export function describeLoss({ status, loss }, verb) {
  if (loss === "unknown") return `The bucket's versioning status could not be read. Unless versioning is enabled, the current content is permanently ${verb}.`;
  const outcome = {
    none: "The current content is kept as a noncurrent version, which you can restore.",
    current: `The current content is permanently ${verb} and cannot be restored.`,
    older: "The current content is kept as a noncurrent version, but an older version (version ID null) is permanently deleted.",
    some: `Content that was written while versioning was not enabled (version ID null) is permanently ${verb}. Other versions are kept.`,
  }[loss];
  return `Versioning is ${status.toLowerCase()}. ${outcome}`;
}
