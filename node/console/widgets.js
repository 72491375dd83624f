// The parts that pages share.

/** @import { ApiError, Remote } from "./api.js" */
/** @import { Content } from "./dom.js" */
/** @import { Health, Part } from "./types.js" */
import { asText, decode, hex } from "./bytes.js";
import { h } from "./dom.js";
import { integer, ranges, sentence, UNKNOWN } from "./format.js";

/** @typedef {"good" | "warning" | "bad" | "info" | "neutral"} Tone */

const MAX_PROBLEMS = 5;

/** @param {...string} segments */
export function route(...segments) {
  return `#/${segments.map(encodeURIComponent).join("/")}`;
}

/**
 * @param {"topics" | "groups" | "transactions" | "schemas"} section
 * @param {string} name
 */
export function link(section, name) {
  return h("a.name", { href: route(section, name) }, name);
}

/**
 * The address of a partition's messages from an offset on.
 * @param {string} topic
 * @param {number} partition
 * @param {string} offset
 */
export function messageAt(topic, partition, offset) {
  return `${route("topics", topic, "messages")}?partition=${partition}&from=offset&offset=${offset}`;
}

/**
 * @param {string} label
 * @param {Record<string, string>} links
 * @param {string} current
 */
export function navigation(label, links, current) {
  const items = Object.entries(links).map(([text, href]) => h("a", { href, "aria-current": href === current && "page" }, text));
  return h("nav", { "aria-label": label }, items);
}

/**
 * @param {string} title
 * @param {...Content} beside
 */
export function heading(title, ...beside) {
  return h("div.heading", {}, h("h1", {}, title), ...beside);
}

/**
 * @param {string} title
 * @param {Content} tools
 * @param {...Content} content
 */
export function card(title, tools, ...content) {
  return h("section.card", { "aria-label": title }, h("header", {}, h("h2", {}, title), tools), ...content);
}

/**
 * @param {string} title
 * @param {() => void} onclose
 * @param {Content} content
 * @param {"any" | "closerequest"} closedby With `any`, a click beside it closes it.
 */
export function dialog(title, onclose, content, closedby = "any") {
  const close = h("button", { onclick: (event) => event.target.closest("dialog").close() }, "Close");
  return h("dialog", { "aria-label": title, closedby, onclose }, h("div.heading", {}, h("h2", {}, title), close), content);
}

/** @param {Record<string, Content>} figures */
export function stats(figures) {
  const items = Object.entries(figures).map(([label, value]) => h("div", {}, h("dt", {}, label), h("dd", {}, value)));
  return h("dl.stats", {}, items);
}

/** @param {[Content, Content][]} pairs */
export function facts(pairs) {
  return h(
    "dl.facts",
    {},
    pairs.flatMap(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
  );
}

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return h(`span.badge.${tone}`, {}, text);
}

/** @param {{ health: Health, refusal: string | null }} topic */
export function healthBadge({ health, refusal }) {
  if (refusal) return badge("bad", "Takes no writes");
  if (!health) return badge("neutral", "Unknown");
  if (health.leaderless) return badge("bad", `${integer(health.leaderless)} without a leader`);
  if (health.under_replicated) return badge("warning", `${integer(health.under_replicated)} under-replicated`);
  return badge("good", "Healthy");
}

/**
 * @param {Tone} tone
 * @param {number} fraction
 * @param {string} text
 */
export function meter(tone, fraction, text) {
  const bar = h("span", { style: `width: ${Math.min(100 * fraction || 0, 100)}%` });
  return [h(`span.meter.${tone}`, {}, bar), text];
}

/**
 * @param {Tone} tone
 * @param {...Content} content
 */
export function notice(tone, ...content) {
  return h(`div.notice.${tone}`, { role: tone === "bad" ? "alert" : "status" }, ...content);
}

/**
 * One cause often affects every partition, so only the first are shown.
 * @param {string[]} problems
 */
export function warnings(problems) {
  const lines = problems.map((text) => h("p", {}, sentence(text)));
  const more = lines.splice(MAX_PROBLEMS).length;
  return lines.length > 0 && notice("warning", ...lines, more > 0 && h("p", {}, `and ${integer(more)} more`));
}

/**
 * @param {string} title
 * @param {...Content} hint
 */
export function empty(title, ...hint) {
  return h("div.empty", {}, h("strong", {}, title), h("p", {}, ...hint));
}

/** @param {string} text */
export function code(text) {
  return h("code", {}, text);
}

/**
 * Decoded or text if possible, otherwise hex.
 * @param {Part | null} part
 */
export function inline(part) {
  const bytes = part?.decoded?.json ?? part;
  if (!bytes?.size) return h("span.muted", {}, bytes ? "empty" : "none");
  const [data, text] = [decode(bytes), asText(bytes)];
  return h(text === null ? "bdi.data.hex" : "bdi.data", { dir: "ltr" }, text ?? hex(data), data.length < bytes.size && "…");
}

/**
 * One line for each distinct problem.
 * @param {{ partition: number, problem: string }[]} problems
 */
export function problemLines(problems) {
  const lines = [...Map.groupBy(problems, (one) => one.problem)].map(([problem, some]) =>
    h("p", {}, `Partition${some.length > 1 ? "s" : ""} ${ranges(some.map((one) => one.partition))}: ${problem}`),
  );
  const more = lines.splice(MAX_PROBLEMS).length;
  return [...lines, more > 0 && h("p", {}, `and ${integer(more)} more`)];
}

/**
 * @param {ApiError} error
 * @param {() => void} onclick
 */
function failure({ status, message }, onclick) {
  const title = { 403: "Not allowed", 404: "Not found" }[status] ?? "Could not load this";
  return h("div.card", { role: "alert" }, empty(title, sentence(message), h("button", { onclick }, "Try again")));
}

/**
 * Shows the data, or why there is none.
 * @template T
 * @param {Remote<T>} remote
 * @param {(data: T) => Content} view
 */
export function loaded(remote, view) {
  const { data, error } = remote;
  if (data === undefined) return error ? failure(error, () => remote.load()) : h("p.loading", { role: "status" }, "Loading…");
  return h("div.stack", {}, error && notice("bad", sentence(error.message), " The data below is out of date."), view(data));
}

/**
 * An offset, as a link to the messages from there on.
 * @param {string} topic
 * @param {number} partition
 * @param {string | null} offset
 */
export function messageLink(topic, partition, offset) {
  if (offset === null) return UNKNOWN;
  return h("a", { href: messageAt(topic, partition, offset) }, integer(offset));
}
