// Names the buckets without a copy elsewhere on the health page. They are read once, and only until some are found.
import { consoleUrl } from "./base.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { call } from "./http.js";

const NAMES_SHOWN = 5;

async function findBucketsWithoutCopy() {
  let after = "";
  for (;;) {
    const page = await call("GET", `/admin/v1/replication?after=${encodeURIComponent(after)}`);
    const names = page.buckets.filter((bucket) => bucket.gap).map((bucket) => bucket.name);
    after = page.next_after;
    if (names.length || !after) return { names, isAll: !after };
  }
}

function describe({ names, isAll }) {
  const shown = names.slice(0, NAMES_SHOWN);
  const links = shown.map((name, at) => [at > 0 && ", ", h("a", { href: consoleUrl(`/buckets/${encodeURIComponent(name)}/summary`) }, name)]);
  const number = `${isAll ? "" : "At least "}${count(names.length)} ${names.length === 1 ? "bucket has" : "buckets have"}`;
  const command = `holdfast replication add ${names.length === 1 ? names[0] : "BUCKET..."} --to TARGET`;
  return [h("b", {}, `${number} no complete copy elsewhere: `), links, names.length > shown.length && " and others", ". To make one, run ", h("code", {}, command), "."];
}

const place = document.getElementById("copies");
const show = (content) => place.replaceChildren(h("p", { class: "copy-note" }, content));
findBucketsWithoutCopy().then(
  (found) => found.names.length && show(describe(found)),
  () => show("The buckets could not be checked for a copy elsewhere. Reload the page to try again."),
);
