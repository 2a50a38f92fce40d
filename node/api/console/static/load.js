// Draws the charts of the Metrics page from the nodes' in-memory history.
import { consoleUrl } from "./base.js";
import uPlot from "./vendor/uplot.js";
import { call } from "./http.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { autoRefresh } from "./live.js";

const charts = document.getElementById("charts");
const range = document.getElementById("range");
const STEP_MS = 10_000;

const rate = (value) => (value === null ? "–" : value >= 100 ? Math.round(value).toLocaleString("en") : value.toFixed(1));
const time = (value) => (value === null ? "–" : value >= 1 ? `${value.toFixed(1)} s` : `${(value * 1000).toFixed(value < 0.01 ? 1 : 0)} ms`);
const speed = (value) => (value === null ? "–" : `${bytes(value)}/s`);

const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", ...(seconds % 60 && { second: "2-digit" }) });

const CHARTS = [
  { title: "Requests per second", show: rate, lines: [["total", "requests_per_s", "--link"], ["failed (5xx)", "failed_per_s", "--bad"]] },
  { title: "Time to first byte", show: time, lines: [["median", "answer_median_s", "--link"], ["99th percentile", "answer_p99_s", "--warn"]] },
  { title: "Client throughput", show: speed, lines: [["received", "received_per_s", "--accent"], ["sent", "sent_per_s", "--warn"]] },
  { title: "Drive sync latency", show: time, lines: [["median", "sync_median_s", "--link"], ["99th percentile", "sync_p99_s", "--warn"]] },
];

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
let drawn = [];

function draw(found) {
  const warning = found.silent.length
    ? h("p", { class: "warn" }, `No data from ${found.silent.map((each) => `${each.node} (${each.reason})`).join(", ")}.`)
    : null;
  if (!found.at_s.length) {
    drawn = [];
    charts.replaceChildren(...[warning, h("p", { class: "card empty" }, "No data yet. A node's metrics reset when it restarts.")].filter(Boolean));
    return;
  }
  const places = CHARTS.map(({ title, show, lines }) => {
    const now = lines.map(([name, key]) => `${name} ${show(found[key].findLast((value) => value !== null) ?? null)}`);
    const place = h("figure", { class: "card" }, h("figcaption", {}, h("b", {}, title), h("small", {}, now.join(", "))));
    return place;
  });
  charts.replaceChildren(...[warning && h("div", { class: "spanned" }, warning), ...places].filter(Boolean));
  drawn = CHARTS.map(({ show, lines }, at) => {
    const axis = { stroke: colour("--dim"), grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false }, font: "11px Inter, sans-serif" };
    const options = {
      width: places[at].clientWidth - 36,
      height: 190,
      cursor: { sync: { key: "load" }, drag: { x: false } },
      scales: { y: { range: (_, low, high) => [0, high > 0 ? high * 1.1 : 1] } },
      axes: [{ ...axis, space: 70, values: (_, values) => values.map(clock) }, { ...axis, size: 62, values: (_, values) => values.map(show) }],
      series: [
        { label: "time", value: (_, value) => (value === null ? "–" : new Date(value * 1000).toLocaleTimeString()) },
        ...lines.map(([label, , name]) => ({ label, stroke: colour(name), width: 1.75, points: { show: found.at_s.length < 4 }, value: (_, value) => show(value) })),
      ],
    };
    return new uPlot(options, [found.at_s, ...lines.map(([, key]) => found[key])], places[at]);
  });
}

async function read() {
  const { node, hours } = Object.fromEntries(new FormData(range));
  const asked = new URLSearchParams({ node, ...(hours && { hours: "true" }) });
  draw(await call("GET", `/admin/v1/history?${asked}`, undefined, { timeout: 5000 }));
  charts.setAttribute("aria-busy", "false");
}

range.addEventListener("change", () => {
  const chosen = [...new FormData(range)].filter(([, value]) => value);
  history.replaceState(null, "", consoleUrl(`/load${chosen.length ? `?${new URLSearchParams(chosen)}` : ""}`));
  charts.dispatchEvent(new Event("refresh"));
});
new ResizeObserver(() => {
  for (const chart of drawn) {
    const width = chart.root.parentElement.clientWidth - 36;
    if (Math.abs(width - chart.width) > 1) chart.setSize({ width, height: chart.height });
  }
}).observe(charts);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => charts.dispatchEvent(new Event("refresh")));
autoRefresh(charts, read, STEP_MS);
charts.dispatchEvent(new Event("refresh"));
