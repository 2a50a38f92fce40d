// Says on the Health page which buckets have no copy elsewhere. They are read once a minute, and only until some are found.
import { consoleUrl } from "./base.js";
import { h } from "./dom.js";
import { count, plural } from "./format.js";
import { call } from "./http.js";

const NAMES_SHOWN = 5;
const EVERY_MS = 60_000;

async function findBucketsWithoutCopy() {
  let after = "", hasBuckets = false;
  for (;;) {
    const page = await call("GET", `/admin/v1/replication?after=${encodeURIComponent(after)}`);
    const names = page.buckets.filter((bucket) => bucket.gap).map((bucket) => bucket.name);
    after = page.next_after;
    hasBuckets ||= page.buckets.length > 0;
    if (names.length || !after) return { names, isAll: !after, hasBuckets };
  }
}

function describe({ names, isAll }) {
  const shown = names.slice(0, NAMES_SHOWN);
  const links = shown.map((name, at) => [at > 0 && ", ", h("a", { href: consoleUrl(`/buckets/${encodeURIComponent(name)}/summary`) }, name)]);
  const number = `${isAll ? "" : "At least "}${count(names.length)} ${names.length === 1 ? "bucket has" : "buckets have"}`;
  const command = `holdfast replication add ${names.length === 1 ? names[0] : "BUCKET..."} --to TARGET`;
  const advice = "mayReplicate" in document.getElementById("copies").dataset && [" To make one, run ", h("code", {}, command), "."];
  return [h("b", {}, `${number} no complete copy elsewhere: `), links, names.length > shown.length && " and others", ". Only a copy elsewhere survives fire, theft or the loss of the whole store.", advice];
}

/** Until its migration is finished, a bucket also depends on the source. */
async function describeMigrations() {
  if (!("migrations" in document.getElementById("copies").dataset)) return [];
  const { migrations } = await call("GET", "/admin/v1/migrations");
  const unfinished = migrations.filter((each) => !each.recheck && each.state !== "ending");
  if (!unfinished.length) return [];
  const link = h("a", { href: consoleUrl("/migrations") }, "See the progress");
  return [h("p", { class: "copy-note" }, h("b", {}, `The migration of ${plural(unfinished.length, "bucket")} is not finished.`), " Keep the source: objects may exist only there. ", link, ".")];
}

async function check() {
  let migrations = [];
  const show = (kind, ...content) => document.getElementById("copies").replaceChildren(...migrations, h("p", { class: kind }, content));
  try {
    migrations = await describeMigrations();
    const found = await findBucketsWithoutCopy();
    if (found.names.length) show("copy-note", describe(found));
    else if (!found.hasBuckets) show("", "There are no buckets yet. ", h("a", { href: consoleUrl("/buckets") }, "Go to the buckets"), ".");
    else show("", "Every bucket is set up to be copied to another store. A bucket's summary shows whether its copy is up to date.");
  } catch {
    show("copy-note", "The buckets could not be checked for a copy elsewhere.");
  }
}

check();
setInterval(() => document.hidden || check(), EVERY_MS);
