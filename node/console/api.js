// Calls to the node, and the state of their results.

/** @import { Posts, Responses } from "./types.js" */
import { redraw } from "./dom.js";

const REFRESH_MS = 2000;
const HIDDEN_REFRESH_MS = 15_000;
/** Longer than the node's own timeouts. */
const TIMEOUT_MS = 15_000;
const POST_TIMEOUT_MS = 45_000;
const VERIFY_TIMEOUT_MS = 250_000;
const MAX_LISTED = 5000;

let authorization = sessionStorage.getItem("authorization");

/**
 * A token survives a reload of this tab. A password stays in memory, since browsers write session storage to disk.
 * @param {string | null} header
 */
export function setAuthorization(header) {
  authorization = header;
  if (header?.startsWith("Bearer ")) sessionStorage.setItem("authorization", header);
  else sessionStorage.removeItem("authorization");
}

export class ApiError extends Error {
  /**
   * @param {number} status 0 if there was no response.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * @template {keyof Responses} Name
 * @param {Name} name
 * @param {Record<string, string>} query
 * @param {AbortSignal} signal
 * @returns {Promise<Responses[Name]>}
 */
export function call(name, query, signal) {
  const [method, timeout] = name === "verify" ? ["POST", VERIFY_TIMEOUT_MS] : ["GET", TIMEOUT_MS];
  return send(`${name}?${new URLSearchParams(query)}`, { method }, signal, timeout);
}

/**
 * @template {keyof Posts} Name
 * @param {Name} name
 * @param {object} request
 * @param {AbortSignal} signal
 * @returns {Promise<Posts[Name]>}
 */
export function post(name, request, signal) {
  return send(name, { method: "POST", body: JSON.stringify(request) }, signal, POST_TIMEOUT_MS);
}

/**
 * Reads a list page by page, up to a limit.
 * @template {"groups" | "transactions" | "subjects"} Name
 * @template Item
 * @param {Name} name
 * @param {(page: Responses[Name]) => Item[]} itemsOf
 * @param {AbortSignal} signal
 */
export async function pages(name, itemsOf, signal, query = {}) {
  /** @type {Item[]} */
  const items = [];
  let after = "";
  do {
    /** @type {Responses[Name]} */
    const page = await call(name, { ...query, after }, signal);
    items.push(...itemsOf(page));
    after = page.next;
  } while (after && items.length < MAX_LISTED);
  return { items, isCut: Boolean(after) };
}

/**
 * @param {string} path
 * @param {RequestInit} request
 * @param {AbortSignal} signal
 * @param {number} timeoutMs
 */
async function send(path, request, signal, timeoutMs) {
  let response, body;
  try {
    response = await fetch(`console/api/${path}`, {
      ...request,
      headers: { "Imprint-Console": "1", ...(authorization && { authorization }) },
      signal: AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]),
    });
    body = await response.json();
  } catch {
    throw new ApiError(0, `the node at ${location.host} does not answer`);
  }
  if (response.ok) return body;
  if (response.status === 401) {
    dispatchEvent(new CustomEvent("unauthenticated", { detail: authorization ? body.message : "" }));
  }
  throw new ApiError(response.status, body.message);
}

/**
 * Something that is loaded from the node. A temporary error keeps the last data.
 * @template T
 */
export class Remote {
  /** @type {T | undefined} */
  data;
  /** @type {ApiError | undefined} */
  error;
  busy = false;

  /** @param {() => Promise<T>} request */
  constructor(request) {
    this.request = request;
  }

  async load() {
    if (this.busy) return;
    this.busy = true;
    try {
      this.data = await this.request();
      this.error = undefined;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      this.error = error;
      if (error.status === 403 || error.status === 404) this.data = undefined;
    } finally {
      this.busy = false;
      redraw();
    }
  }

  /**
   * Reloads until the signal aborts. Slow responses stretch the interval, to spare a busy cluster.
   * @param {AbortSignal} signal
   */
  follow(signal, intervalMs = REFRESH_MS) {
    (async () => {
      while (!signal.aborted) {
        const started = performance.now();
        // Every refusal would add a line to the audit log.
        if (this.error?.status !== 403) await this.load();
        const backoff = Math.min(3 * (performance.now() - started), 5 * intervalMs);
        await pause(document.hidden ? HIDDEN_REFRESH_MS : Math.max(intervalMs, backoff));
      }
    })();
    return this;
  }
}

/**
 * Ends early when the tab is shown or hidden.
 * @param {number} ms
 */
function pause(ms) {
  return new Promise((resolve) => {
    document.addEventListener("visibilitychange", resolve, { signal: AbortSignal.timeout(ms) });
    setTimeout(resolve, ms);
  });
}
