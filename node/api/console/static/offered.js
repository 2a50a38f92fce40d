// Asks the node which actions to offer. It decides again when the user acts; see offered_actions.py.
import { call } from "./http.js";

/** Returns the set of those S3 `operations` that the user may be allowed, on the object `key` or below `prefix`. */
export async function offered(bucket, operations, { key = "", prefix = "" } = {}) {
  const query = new URLSearchParams([["bucket", bucket], ["key", key], ["prefix", prefix], ...operations.map((name) => ["operation", name])]);
  const found = await call("GET", `/api/permissions?${query}`).catch(() => ({ operations })); // unknown, so offer them all
  return new Set(found.operations);
}
