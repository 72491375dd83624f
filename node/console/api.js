// Calls to the node, and the state of their results.

/** @import { Responses } from "./types.js" */
import { redraw } from "./dom.js";

const REFRESH_MS = 2000;
const HIDDEN_REFRESH_MS = 15_000;
/** Longer than the node's own timeouts. */
const TIMEOUT_MS = 15_000;
const VERIFY_TIMEOUT_MS = 250_000;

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
export async function call(name, query, signal) {
  let response, body;
  try {
    response = await fetch(`console/api/${name}?${new URLSearchParams(query)}`, {
      method: name === "verify" ? "POST" : "GET",
      headers: { "Imprint-Console": "1", ...(authorization && { authorization }) },
      signal: AbortSignal.any([signal, AbortSignal.timeout(name === "verify" ? VERIFY_TIMEOUT_MS : TIMEOUT_MS)]),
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
