// Sends JSON requests to this node, with the session's CSRF token and a timeout.
import { consoleUrl } from "./base.js";
import { csrf, loginUrl } from "./session.js";

const TIMEOUT_MS = 30_000;

/** An error with advice for the user and the request ID for searching the node's log. */
export class ApiError extends Error {
  constructor(message, { status = 0, code = "", advice = "", request = "" } = {}) {
    super(message);
    Object.assign(this, { status, code, advice, request });
  }
}

export async function errorOf(response) {
  const text = await response.text().catch(() => "");
  let body = {};
  try {
    body = JSON.parse(text);
  } catch {
    body = { message: response.status < 500 ? text.slice(0, 300) : "" };
  }
  return new ApiError(body.message || `The node returned status ${response.status}.`, {
    status: response.status,
    code: body.code ?? "",
    advice: body.advice ?? "",
    request: response.headers.get("x-request-id") ?? "",
  });
}

/** Returns the headers that every modifying request requires. */
export const csrfHeaders = () => ({ "X-CSRF-Token": csrf });

export function toLogin() {
  location.assign(loginUrl());
  return new Promise(() => {}); // never resolves, because the page is unloading
}

/** Returns the response as JSON or text, or null if it is empty. A string body is sent unchanged, anything else as JSON.
`more` adds request headers, and `onheaders` receives the response headers. Throws ApiError. */
export async function call(method, path, body, { signal, timeout = TIMEOUT_MS, type = "application/json", more = {}, onheaders } = {}) {
  const headers = { ...csrfHeaders(), ...more };
  if (body !== undefined) headers["Content-Type"] = type;
  const signals = [AbortSignal.timeout(timeout), ...(signal ? [signal] : [])];
  let response;
  try {
    response = await fetch(consoleUrl(path), {
      method,
      headers,
      body: body === undefined || typeof body === "string" ? body : JSON.stringify(body),
      signal: AbortSignal.any(signals),
    });
    if (response.status === 401 && !path.endsWith("/login")) return await toLogin();
    if (!response.ok) throw await errorOf(response);
    onheaders?.(response.headers);
    if (response.status === 204) return null;
    const json = response.headers.get("content-type")?.startsWith("application/json");
    return await (json ? response.json() : response.text());
  } catch (error) {
    if (error instanceof ApiError || signal?.aborted) throw error;
    throw new ApiError("This node is not responding.", {
      code: "NoAnswer",
      advice:
        method === "GET"
          ? "Try again, or open the console of another node."
          : "The change may have been applied. Check before you try again.",
    });
  }
}

/** Throws if `read` no longer returns what the form was built from. A save replaces the whole setting. */
export async function checkCurrent(read, shown) {
  if (JSON.stringify(await read()) === JSON.stringify(shown)) return;
  throw new ApiError("This setting was changed elsewhere after the page was loaded. Nothing was saved.", { advice: "Reload the page and repeat your edit." });
}
