// Ties the session to the console's origin. A stored page on another port or a sibling domain can replace the cookie
// with that of its author's session, but cannot write to this origin's storage. So a login leaves a mark there, and a
// page that was rendered for another session is not shown.
import { consoleUrl, currentPath } from "./base.js";

const MARK = `holdfast-session:${consoleUrl("/")}`;
const PROOF = `holdfast-login:${consoleUrl("/")}`;

const meta = (name) => document.querySelector(`meta[name="${name}"]`)?.content ?? "";
const markOf = (token) => token.slice(0, 16); // too short to authorize a change

/** Accepts the session with this CSRF token, which a login on this page has started. */
export function adoptSession(token) {
  localStorage.setItem(MARK, markOf(token));
  localStorage.removeItem(PROOF);
}

export const loginUrl = () => consoleUrl(`/login?next=${encodeURIComponent(currentPath())}`);

// An OpenID login ends on another page, which gets this random value back to see that it was started here.
for (const link of document.querySelectorAll("a[data-provider]")) {
  const fresh = Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
  localStorage.setItem(PROOF, localStorage.getItem(PROOF) ?? fresh);
  link.href += `&proof=${localStorage.getItem(PROOF)}`;
}
if (meta("login-proof") === localStorage.getItem(PROOF)) adoptSession(meta("login-csrf"));

const isForeign = meta("csrf") !== "" && markOf(meta("csrf")) !== localStorage.getItem(MARK);
if (isForeign) {
  document.documentElement.hidden = true;
  location.replace(loginUrl());
}

/** The CSRF token of this page's session. Without it, the node refuses the page's calls. */
export const csrf = isForeign ? "" : meta("csrf");

/** Shows the node that a download link is the console's own, which a browser does not say without TLS. */
export const mark = markOf(csrf);
