// The log viewer. It polls each node for new log lines or S3 requests and shows the newest first.
import { call } from "./http.js";
import { h } from "./dom.js";

const KEPT = 1000; // rows
const POLL_INTERVAL_MS = 2000;
const BACKOFF_MS = 15_000; // after a node fails to respond
const STATUS_INTERVAL_MS = 5000; // how often to check for offline nodes, which are not polled

const wanted = document.getElementById("wanted");
const lines = document.getElementById("lines");
const silent = document.getElementById("silent");
const none = document.getElementById("none");
const pause = document.getElementById("pause");
const requests = wanted.dataset.view === "requests";
const names = [...wanted.elements.node.options].map((option) => option.value).filter(Boolean);
const FIRST = new Set(["timestamp", "level", "event", "node", "logger", "exception"]);

let nodes = new Map(); // name -> {after, again, why}
let round = 0;
let timer;

const clock = (at) => {
  const text = at.toLocaleTimeString(undefined, { hour12: false });
  return h("td", { class: "time", title: at.toISOString() }, `${text}.${String(at.getMilliseconds()).padStart(3, "0")}`);
};
const level = (name) => h("td", {}, h("span", { class: `badge ${{ error: "bad", warning: "warn" }[name] ?? ""}` }, name));

const nodeCell = (node) => h("td", { class: "node-name" }, node);

function lineRow(node, line) {
  const more = Object.entries(line).filter(([name]) => !FIRST.has(name));
  const fields = more.map(([name, value]) => `${name}=${typeof value === "string" ? value : JSON.stringify(value)}`).join(" ");
  const at = new Date(line.timestamp);
  return [at.getTime(), h("tr", {}, clock(at), level(line.level), nodeCell(node), h("td", { class: "what" }, line.event, " ", h("span", { class: "fields" }, fields, line.exception && line.exception.split("\n").map((text) => [h("br"), text]))))];
}

function requestRow(node, one) {
  const failed = one.status >= 400 || one.status === 0;
  const response = one.status === 0 ? "disconnected" : `${one.status} ${one.code}`.trim();
  const at = new Date(one.finished_s * 1000);
  const cells = [one.operation, one.bucket];
  return [
    at.getTime(),
    h("tr", {}, clock(at), nodeCell(node), ...cells.map((text) => h("td", {}, text)), h("td", {}, h("span", { class: `badge ${one.status >= 500 ? "bad" : failed ? "warn" : "good"}` }, response)),
      h("td", { class: "number" }, `${(one.seconds * 1000).toFixed(one.seconds < 0.01 ? 1 : 0)} ms`), h("td", {}, one.client), h("td", { class: "mono" }, one.request_id)),
  ];
}

function matches(row) {
  const text = wanted.elements.text.value.trim().toLowerCase();
  return !text || row.textContent.toLowerCase().includes(text);
}

function filter() {
  let shown = 0;
  for (const row of lines.children) {
    row.hidden = !matches(row);
    shown += !row.hidden;
  }
  none.hidden = shown > 0;
  none.textContent = lines.children.length ? "No matching entries." : "No entries yet.";
}

let offline = new Set();
let checkedAt = 0;
async function updateOfflineNodes() {
  if (Date.now() - checkedAt < STATUS_INTERVAL_MS) return;
  checkedAt = Date.now();
  const found = await call("GET", "/admin/v1/cluster", undefined, { timeout: 5000 }).catch(() => ({ nodes: [] })); // the user may lack permission
  offline = new Set(found.nodes.filter((node) => node.state === "dead").map((node) => node.name));
}

async function readNode(name, mine) {
  const node = nodes.get(name);
  if (offline.has(name)) {
    node.why = "offline";
    return [];
  }
  if (Date.now() < node.again) return [];
  const asked = new URLSearchParams({ node: name });
  if (node.after !== null) asked.set("after", node.after);
  if (requests) {
    const which = wanted.elements.which.value;
    if (which === "failed" || which === "both") asked.set("failed", "true");
    if (which === "slow" || which === "both") asked.set("slow", "true");
  } else asked.set("level", wanted.elements.level.value);
  try {
    const found = await call("GET", `/admin/v1/${requests ? "trace" : "logs"}?${asked}`, undefined, { timeout: 5000 });
    if (mine !== round) return [];
    Object.assign(node, { after: found.next_after, why: "" });
    return (found.requests ?? found.lines).map((each) => (requests ? requestRow : lineRow)(name, each));
  } catch (error) {
    Object.assign(node, { again: Date.now() + BACKOFF_MS, why: error.message });
    return [];
  }
}

async function read() {
  const mine = round;
  const add = (rows) => {
    if (mine !== round || !rows.length) return;
    rows.sort(([one], [other]) => other - one);
    lines.prepend(...rows.map(([, row]) => row));
    while (lines.children.length > KEPT) lines.lastElementChild.remove();
  };
  if (!document.hidden && pause.getAttribute("aria-pressed") !== "true") {
    await updateOfflineNodes();
    const found = await Promise.all([...nodes.keys()].map((name) => readNode(name, mine)));
    if (mine !== round) return;
    add(found.flat());
    const quiet = [...nodes].filter(([, node]) => node.why).map(([name]) => name);
    silent.textContent = quiet.length ? `Unreachable: ${quiet.join(", ")}. Entries will appear when the connection is restored.` : "";
    filter();
  }
  if (mine === round) timer = setTimeout(read, POLL_INTERVAL_MS);
}

function restartPolling() {
  round += 1;
  clearTimeout(timer);
  const chosen = wanted.elements.node.value;
  nodes = new Map((chosen ? [chosen] : names).map((name) => [name, { after: null, again: 0, why: "" }]));
  lines.replaceChildren();
  read();
}

wanted.addEventListener("submit", (event) => event.preventDefault());
wanted.addEventListener("change", (event) => event.target.name !== "text" && restartPolling());
wanted.elements.text.addEventListener("input", filter);
pause.addEventListener("click", () => {
  const paused = pause.getAttribute("aria-pressed") !== "true";
  pause.setAttribute("aria-pressed", paused);
  pause.textContent = paused ? "Resume" : "Pause";
});
const given = new URLSearchParams(location.search);
for (const name of ["node", "text", "level", "which"]) {
  if (given.has(name) && wanted.elements[name]) wanted.elements[name].value = given.get(name);
}
restartPolling();
