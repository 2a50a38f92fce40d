// The order of the object list. An order is a column ("name", "size" or "modified"), with "-" in front if descending.

const COLUMNS = ["name", "size", "modified"];

/** Returns a valid order from the URL, or "" for S3's own order, which is ascending by name. */
export const parseOrder = (text) => (text !== "name" && COLUMNS.includes(text.replace(/^-/, "")) ? text : "");

/** Returns the order after a click on `column`. Sizes and dates start with the largest and the newest. */
export function nextOrder(order, column) {
  if (column === "name") return order === "" ? "-name" : "";
  return order === `-${column}` ? column : `-${column}`;
}

/** Returns `listed`, which is in S3's order, sorted with its folders first. Folders have no size or date. */
export function sorted(listed, order) {
  if (!order) return listed;
  const [column, sign] = order.startsWith("-") ? [order.slice(1), -1] : [order, 1];
  const [folders, objects] = [listed.filter((each) => each.folder), listed.filter((each) => !each.folder)];
  if (column === "name") return [...folders.reverse(), ...objects.reverse()];
  return [...folders, ...objects.sort((a, b) => sign * (a[column] - b[column]))];
}

/** Sets aria-sort on the header of the sorted column. The style sheet draws the arrow from it. */
export function markHeaders(buttons, order) {
  for (const each of buttons) {
    const header = each.closest("th");
    if (each.dataset.sort !== (order.replace(/^-/, "") || "name")) header.removeAttribute("aria-sort");
    else header.setAttribute("aria-sort", order.startsWith("-") ? "descending" : "ascending");
  }
}
