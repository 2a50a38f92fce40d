// Questions to this node: JSON there and back, with the session's CSRF token and a bound on each.

const csrf = document.querySelector('meta[name="csrf"]')?.content ?? "";
const PATIENCE_MS = 30_000;

/** What went wrong, what to do about it, and by which id the node's log knows it. */
export class Fault extends Error {
  constructor(message, { status = 0, code = "", advice = "", request = "" } = {}) {
    super(message);
    Object.assign(this, { status, code, advice, request });
  }
}

export async function faultOf(answer) {
  const text = await answer.text().catch(() => "");
  let told = {};
  try {
    told = JSON.parse(text);
  } catch {
    told = { message: answer.status < 500 ? text.slice(0, 300) : "" };
  }
  return new Fault(told.message || `The node answered ${answer.status}.`, {
    status: answer.status,
    code: told.code ?? "",
    advice: told.advice ?? "",
    request: answer.headers.get("x-request-id") ?? "",
  });
}

/** Headers that a change needs. */
export const proof = () => ({ "X-CSRF-Token": csrf });

export function toLogin() {
  location.assign(`/login?next=${encodeURIComponent(location.pathname + location.search)}`);
  return new Promise(() => {}); // the page ends here
}

/** JSON or text; null for an answer without a body. A string is sent as it is, anything else as JSON;
`more` are further headers; `onheaders` is called with those of the answer. Raises Fault. */
export async function ask(method, path, body, { signal, timeout = PATIENCE_MS, type = "application/json", more = {}, onheaders } = {}) {
  const headers = { ...proof(), ...more };
  if (body !== undefined) headers["Content-Type"] = type;
  const bounds = [AbortSignal.timeout(timeout), ...(signal ? [signal] : [])];
  let answer;
  try {
    answer = await fetch(path, {
      method,
      headers,
      body: body === undefined || typeof body === "string" ? body : JSON.stringify(body),
      signal: AbortSignal.any(bounds),
    });
    if (answer.status === 401 && !path.endsWith("/login")) return await toLogin();
    if (!answer.ok) throw await faultOf(answer);
    onheaders?.(answer.headers);
    if (answer.status === 204) return null;
    const json = answer.headers.get("content-type")?.startsWith("application/json");
    return await (json ? answer.json() : answer.text());
  } catch (error) {
    if (error instanceof Fault || signal?.aborted) throw error;
    throw new Fault("This node does not answer.", {
      code: "NoAnswer",
      advice:
        method === "GET"
          ? "Try again, or open the console of another node."
          : "The change may have been made all the same: look before you repeat it.",
    });
  }
}

/** Raises a Fault if `read` no longer returns what the form was built from. A save replaces the whole setting. */
export async function checkCurrent(read, shown) {
  if (JSON.stringify(await read()) === JSON.stringify(shown)) return;
  throw new Fault("This setting was changed elsewhere after the page was loaded. Nothing was saved.", { advice: "Reload the page and repeat your edit." });
}
