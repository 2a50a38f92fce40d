// The dialogs of the Layout page. A change is planned first, and only the plan that the user saw is applied.
import { copyField } from "./clipboard.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { call } from "./http.js";
import { dialog, formDialog, showError, toast } from "./messages.js";

const TIMEOUT_MS = 70_000; // longer than the node's own

const post = (route, body) => call("POST", `/admin/v1/layout/${route}`, body, { timeout: TIMEOUT_MS });
// As in layout_advice.py, advice names this page's buttons instead of the commands that do the same.
const referToButtons = (text) => JSON.parse(document.getElementById("layout").dataset.buttons).reduce(
  (result, [pattern, label]) => result.replace(new RegExp(pattern, "g"), (_, verb, argument) =>
    `${verb?.replace("run", "choose").replace("Run", "Choose") ?? ""}“${label}${typeof argument === "string" ? ` ${argument}` : ""}”`),
  text,
);
const sentence = (text) => referToButtons(text).split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));
const checkbox = (label, attributes) => h("label", { class: "check" }, h("input", { type: "checkbox", ...attributes }), label);
const textField = (label, hint, attributes) =>
  h("label", {}, label, h("input", { required: true, autocomplete: "off", spellcheck: "false", ...attributes }), h("span", { class: "hint" }, hint));
const lostField = () => checkbox("It has failed for good: give it up, and rebuild its data elsewhere", { name: "lost" });

function describePlan({ before, after, bytes_to_move, share_to_move, tolerance_note, warnings, advice }) {
  const row = (name, value, kind) => [h("dt", {}, name), h("dd", { class: kind }, value)];
  function compare(name, read, note) {
    const notes = [read(before) !== read(after) && `before: ${read(before)}`, note].filter(Boolean);
    return row(name, [read(after), " ", h("small", {}, `(${notes.join("; ") || "unchanged"})`)]);
  }
  const objects = share_to_move ? `, in ${Math.round(share_to_move * 100)}% of the objects` : "";
  return h(
    "dl", { class: "facts" },
    compare("Erasure code", (each) => each.codes.join(", ")),
    compare("Capacity", (each) => bytes(each.capacity_bytes)),
    compare("Redundancy", (each) => each.tolerance.description, tolerance_note),
    row("Data to move", bytes_to_move ? `about ${bytes(bytes_to_move)}${objects}` : "none"),
    after.limits.map((line) => row("Capacity limit", sentence(line))),
    warnings.map((line) => row("Warning", sentence(line), "warn")),
    advice.map((line) => row("Advice", sentence(line))),
  );
}

async function review(route, body) {
  const plan = await post(route, body);
  if (!plan.steps.length) return toast("There is nothing to change");
  const consent = plan.weaker && checkbox("Accept the lower fault tolerance", { name: "weaker", required: true });
  formDialog("Apply this plan?", [h("ul", { class: "steps" }, plan.steps.map((step) => h("li", {}, sentence(step)))), describePlan(plan), consent], "Apply", async (form) => {
    await post(route, { ...body, confirm: plan.id, weaker: form.has("weaker") });
    toast("Layout changed");
    document.querySelector("[data-refresh]").dispatchEvent(new Event("refresh"));
  });
}

const askForChange = (title, fields, route, read) => formDialog(title, fields, "Show plan", (form) => review(route, read(form)));

const ACTIONS = {
  addDrive(nodes) {
    const node = h("label", { hidden: document.querySelectorAll(".node").length === 1 }, "Node", h("select", { name: "node" }, nodes.map((id) => h("option", {}, id))));
    const path = textField("Path", "An empty directory on the new drive, such as /mnt/disk5. Mount the drive there first.", { name: "path", pattern: "/.*" });
    askForChange("Add drive", [node, path], "drives/add", (form) => ({ drives: [`${form.get("node")}:${form.get("path")}`] }));
  },
  setCode() {
    const code = textField("Data and parity shards", "1+1 is a mirror on two drives. 4+2 splits each object into four data and two parity shards: it needs six drives, and any two may fail.", { name: "code" });
    askForChange("Set erasure code", code, "code", (form) => ({ code: form.get("code") }));
  },
  removeDrive({ id, name }) {
    askForChange(`Remove ${name}`, lostField(), "drives/remove", (form) => ({ drive: id, lost: form.has("lost") }));
  },
  removeNode({ node, offline }) {
    // If half of the nodes are lost, one change must name them all.
    const others = offline.includes(node) ? offline.filter((id) => id !== node) : [];
    const fields = [lostField(), others.map((id) => checkbox(`Also remove ${id}`, { name: "also", value: id }))];
    askForChange(`Remove ${node}`, fields, "nodes/remove", (form) => ({ nodes: [node, ...form.getAll("also")], lost: form.has("lost") }));
  },
  inviteNode() {
    const hint = "HOST:PORT at which the new node reaches this one. Leave it empty to use this node's own address.";
    const address = textField("Peer address", hint, { name: "address", required: false });
    formDialog("Invite node", address, "Create invitation", async (form) => {
      const { command, expires_s, required_settings } = await call("POST", "/admin/v1/nodes/invite", { address: form.get("address") });
      dialog("Run this on the new machine", [
        copyField("Command", command),
        h("p", {}, `It works once, until ${new Date(expires_s * 1000).toLocaleString()}. Keep it secret, because it gives full access to the cluster.`),
        h("p", {}, "After the join, objects move to its drives if that adds capacity or tolerance with the present code. Otherwise they stay spares."),
        required_settings.length > 0 && h("p", {}, `Also set ${required_settings.join(", ")} there.`),
      ]);
    });
  },
  cancel: () => review("cancel", {}).catch(showError),
};

document.addEventListener("click", (event) => {
  const { layout, body = "null" } = event.target.closest("button[data-layout]")?.dataset ?? {};
  if (layout) ACTIONS[layout](JSON.parse(body));
});
