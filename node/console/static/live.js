// Things that change by themselves: read again and again, and dated when nobody answers.
import { h } from "./dom.js";
import { duration } from "./format.js";

/** Calls `read`, which draws into `element`, every `everyMs` while the page is looked at, and at once on a "refresh" event.

What could not be read anew stays, is greyed, and says how old it is. Gives a function that ends it. */
export function keepFresh(element, read, everyMs = 2000) {
  let asOf = Date.now(), timer, ended = false, reading = false;
  const age = h("p", { class: "problem", role: "status", hidden: true });
  element.before(age);

  async function once() {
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
        age.textContent = `${error.message} What you see is as of ${duration((Date.now() - asOf) / 1000)} ago. ${error.advice ?? ""}`;
        age.hidden = false;
      }
      reading = false;
    }
    timer = setTimeout(once, everyMs);
  }

  element.addEventListener("refresh", once);
  document.addEventListener("visibilitychange", once);
  timer = setTimeout(once, everyMs);
  return () => {
    ended = true;
    clearTimeout(timer);
  };
}
