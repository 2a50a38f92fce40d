// Refreshes part of a page periodically, and marks it as stale when a refresh fails.
import { h } from "./dom.js";
import { visible } from "./escaping.js";
import { duration } from "./format.js";

/** Calls `read`, which renders into `element`, every `everyMs` while the page is visible and on a "refresh" event.

If it fails, the old content is dimmed and its age is shown. Returns a function that stops refreshing. */
export function autoRefresh(element, read, everyMs = 2000) {
  let asOf = Date.now(), timer, ended = false, reading = false;
  const age = h("p", { class: "problem", role: "status", hidden: true });
  element.before(age);

  async function refreshNow() {
    clearTimeout(timer);
    if (ended || reading) return;
    if (!document.hidden) {
      reading = true;
      try {
        await read();
        asOf = Date.now();
        element.classList.remove("stale");
        age.hidden = true;
      } catch (error) {
        element.classList.add("stale");
        age.textContent = visible(`${error.message} Last updated ${duration((Date.now() - asOf) / 1000)} ago. ${error.advice ?? ""}`);
        age.hidden = false;
      }
      reading = false;
    }
    timer = setTimeout(refreshNow, everyMs);
  }

  element.addEventListener("refresh", refreshNow);
  document.addEventListener("visibilitychange", refreshNow);
  timer = setTimeout(refreshNow, everyMs);
  return () => {
    ended = true;
    clearTimeout(timer);
  };
}
