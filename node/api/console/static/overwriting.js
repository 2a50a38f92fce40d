// Finds the objects that an upload would overwrite, and asks the user what to do with them.
import { button, h } from "./dom.js";
import { count } from "./format.js";
import { call } from "./http.js";
import { dialog } from "./messages.js";
import { describeLoss, predictLoss } from "./permanence.js";
import { address, api } from "./s3.js";

const NAMES_SHOWN = 8;

/** Compares code points, because half of a surrogate pair is not a valid prefix. */
function commonPrefix(first, last) {
  const [a, b] = [[...first], [...last]];
  const differs = a.findIndex((character, at) => character !== b[at]);
  return differs < 0 ? first : a.slice(0, differs).join("");
}

/** Returns those of the sorted `keys` that exist. One listing settles them all unless their common prefix has more than
a page of objects; then each half is checked under its own, longer prefix. So a large folder is never listed in full. */
async function findSorted(bucket, keys, signal) {
  const prefix = commonPrefix(keys[0], keys.at(-1));
  const page = await call("GET", `${address(`${api(bucket)}/objects`, { prefix })}${prefix ? "&" : "?"}delimiter=`, undefined, { signal });
  if (page.next_after === null || keys.length === 1) {
    const listed = new Set(page.objects.map((each) => each.key));
    return keys.filter((key) => listed.has(key));
  }
  const half = Math.ceil(keys.length / 2);
  return [...await findSorted(bucket, keys.slice(0, half), signal), ...await findSorted(bucket, keys.slice(half), signal)];
}

/** Returns the set of `keys` that exist. It is empty if listing fails; the uploads' If-None-Match then finds them. */
export const findExisting = async (bucket, keys, signal) => new Set(await findSorted(bucket, keys.toSorted(), signal).catch(() => []));

/** Resolves to "replace", "skip" or "cancel" for the existing `keys`. `others` counts the files without a conflict. */
export async function askToOverwrite(bucket, keys, others, cancel = "Cancel upload") {
  const prediction = await predictLoss(bucket, keys);
  const single = keys.length === 1;
  return new Promise((resolve) => {
    let answer = "cancel";
    const choice = (label, value, kind) => button(label, () => {
      answer = value;
      shown.close();
    }, { kind });
    const safe = [choice(cancel, "cancel", "quiet"), others > 0 && choice("Skip existing", "skip", "quiet")].filter(Boolean);
    const shown = dialog(single ? "Replace the existing object?" : `Replace ${count(keys.length)} existing objects?`, [
      h("ul", { class: "names" }, keys.slice(0, NAMES_SHOWN).map((key) => h("li", {}, key)), keys.length > NAMES_SHOWN && h("li", { class: "dim" }, `and ${count(keys.length - NAMES_SHOWN)} more`)),
      h("p", {}, describeLoss(prediction, "replaced")),
      others > 0 && h("p", { class: "dim" }, `${others === 1 ? "The other file is" : `The other ${count(others)} files are`} uploaded unless you cancel.`),
      h("div", { class: "choices" }, safe, choice("Replace", "replace", prediction.loss === "none" ? "" : "danger sure")),
    ]);
    safe.at(-1).focus();
    shown.addEventListener("close", () => resolve(answer));
  });
}
