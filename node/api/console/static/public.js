// The badge of a public bucket, in the heading of the bucket's pages.
import { h } from "./dom.js";
import { call } from "./http.js";
import { api } from "./s3.js";

export async function showPublicBadge(bucket) {
  const found = await call("GET", api(bucket)).catch(() => ({ public: null }));
  const unknown = found.public === null && h("span", { class: "badge", title: "The bucket's public access could not be read." }, "Access unknown");
  document.getElementById("public").replaceChildren(found.public ? h("span", { class: "badge bad" }, "Public") : unknown || "");
}
