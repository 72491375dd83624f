// Finds a topic's messages by key, value or header.

/** @import { View } from "../dom.js" */
/** @import { Context } from "../main.js" */
/** @import { Bytes, Filter } from "../types.js" */
import { call, Remote } from "../api.js";
import { asText, decode } from "../bytes.js";
import { h } from "../dom.js";
import { digits, epochMs, Form, localTime, OFFSET, partitionOptions, TIME } from "../form.js";
import { integer, plural, sentence, size, UNKNOWN } from "../format.js";
import { Search } from "../search.js";
import { empty, inline, loaded, meter, notice, route } from "../widgets.js";
import { messageDialog } from "./message.js";
import { messageRow, messagesOff, messageTable, partitionNotices } from "./messages.js";
import { topicHeading } from "./topic.js";

const HOUR_MS = 3_600_000;
/** @type {Record<string, number | undefined>} */
const RECENT = { hour: HOUR_MS, day: 24 * HOUR_MS };
/** The first of each is the default, except for the limit. */
const CHOICES = {
  in: Object.entries({
    any: "Anywhere",
    key: "Key",
    value: "Value",
    path: "Field of the value",
    header: "Header",
    tombstone: "Key of a tombstone",
  }),
  match: Object.entries({ contains: "Contains", equals: "Equals", above: "Is above", below: "Is below" }),
  range: Object.entries({ all: "All messages", hour: "Last hour", day: "Last day", times: "Times", offsets: "Offsets" }),
  limit: [1, 16, 256, 1024, 16_384].map((mib) => [`${mib}`, size(mib * 2 ** 20)]),
};
/** Only a field can be compared. */
const isOrder = (/** @type {string} */ match) => match === "above" || match === "below";
const OUTCOMES = {
  running: "Searching…",
  done: "Finished",
  cancelled: "Cancelled",
  bytes: "Stopped at the read limit",
  matches: "Stopped with a full page",
  failed: "Failed",
};

/**
 * A link fills in the form, but only the user starts the reading.
 * @param {Context} context
 * @param {string} topic
 * @param {URLSearchParams} query
 */
export function searchPage(context, topic, query) {
  const { session, signal } = context;
  const heading = topicHeading(context, topic, "search");
  if (!session.messages) return () => [heading(), messagesOff()];
  const partitions = new Remote(async () => {
    const { partitions } = await call("messages", { topic, reads: "" }, signal);
    return [["", "All"], ...partitionOptions([...Array(partitions).keys()])];
  });
  partitions.load();
  const form = formFrom(query);
  /** @type {Search | undefined} */
  let search;
  /** @type {(() => View) | undefined} */
  let dialog;

  function start() {
    const { values } = form;
    history.replaceState(null, "", `${route("topics", topic, "search")}?${linkTo(values)}`);
    const filter = {
      field: values.in,
      header: values.in === "header" ? values.header : "",
      path: values.path.trim(),
      text: values.text,
      whole: values.match === "equals",
      side: isOrder(values.match) ? values.match : null,
      ignore_case: !values.case,
    };
    search?.cancel();
    const limit = Number(values.limit) * 2 ** 20;
    search = new Search({ topic, bounds: bounds(values), filter, limit }, signal);
  }

  /** @param {string[][]} partitions */
  function toolbar(partitions) {
    const { values } = form;
    if (values.in !== "path" && isOrder(values.match)) values.match = "contains";
    const matches = CHOICES.match.filter(([match]) => values.in === "path" || !isOrder(match));
    return h(
      "form.card.stack.fields",
      { onsubmit: start, role: "search" },
      h(
        "div.toolbar",
        {},
        form.select("Look in", "in", CHOICES.in),
        values.in === "header" && form.input("Header name", "header", { placeholder: "Any", maxlength: 255 }),
        values.in === "path" && form.input("Field", "path", { placeholder: "customer.city", required: true, maxlength: 1024 }),
        form.select("Match", "match", matches),
        h("div.grow", {}, form.input("Text", "text", { maxlength: 1024 })),
        form.checkbox("Case-sensitive", "case"),
      ),
      h(
        "div.toolbar",
        {},
        form.select("Partition", "partition", partitions),
        form.select("Range", "range", CHOICES.range),
        values.range === "times" && form.input("From local time", "from", { ...TIME, required: true }),
        values.range === "times" && form.input("Until", "until", { ...TIME, min: values.from }),
        values.range === "offsets" && form.input("First offset", "first", { ...OFFSET, placeholder: "Start" }),
        values.range === "offsets" && form.input("Last offset", "last", { ...OFFSET, placeholder: "End" }),
        form.select("Read at most", "limit", CHOICES.limit),
        h("button.primary.aside", {}, "Find"),
      ),
    );
  }

  /** @param {Search} search */
  function results(search) {
    const { state, rows, earlier, progress, cursors = [], unsure } = search;
    const percent = Math.floor(100 * progress);
    const bar = { role: "progressbar", "aria-label": "Searched", "aria-valuenow": percent >= 0 && percent };
    const body = rows.map((row) => {
      const open = () => (dialog = messageDialog(topic, search.topicId, row, signal, () => (dialog = undefined)));
      const header = row.header && h("span.muted", {}, inline(row.header), ": ");
      return messageRow(row, open, row.excerpt && [header, ...excerpt(row.excerpt, search.query.filter)]);
    });
    const isComplete = state === "done" && progress === 1 && unsure === 0;
    const found = `${isComplete ? "" : "At least "}${plural(earlier + rows.length, "message")} found`;
    const order = earlier ? `${integer(earlier)} of them on earlier pages` : "oldest first";
    const none = earlier ? "No further match" : isComplete ? "No message matches" : "No match so far";
    const header = h(
      "header.progress",
      {},
      h("b", { role: "status" }, state === "done" && !isComplete ? "Incomplete" : OUTCOMES[state]),
      h("span", bar, meter(isComplete ? "good" : "info", progress, percent >= 0 ? `${percent}%` : UNKNOWN)),
      h("span.muted.grow", {}, `${plural(search.messages, "message")} searched, ${size(search.bytes)} read`),
      state === "running" && h("button", { onclick: () => search.cancel() }, "Cancel"),
      state !== "running" && (state !== "done" || progress < 1) && h("button", { onclick: () => search.resume() }, "Continue"),
    );
    const footer = earlier + rows.length > 0 && h("footer", {}, h("span", {}, `${found}, ${order}`));
    const doubt = h("b", {}, `${plural(unsure, "message")} could not be decoded or compared, and may match. `);
    return [
      unsure > 0 && notice("warning", doubt, sentence(search.unsureWhy)),
      state === "failed" && notice("bad", sentence(search.error)),
      ...partitionNotices(topic, cursors),
      h("div.card", {}, header, rows.length > 0 ? messageTable(body) : empty(none), footer),
    ];
  }
  return () => [heading(), loaded(partitions, (all) => [toolbar(all), ...(search ? results(search) : [])]), dialog?.()];
}

/** @param {URLSearchParams} query */
function formFrom(query) {
  const text = (/** @type {string} */ name) => query.get(name) ?? "";
  /** @type {(name: keyof typeof CHOICES, otherwise?: string) => string} */
  const chosen = (name, otherwise = CHOICES[name][0][0]) => CHOICES[name].find(([one]) => one === text(name))?.[0] ?? otherwise;
  const until = Date.parse(text("until"));
  return new Form({
    in: chosen("in"),
    header: text("header"),
    path: text("path"),
    match: chosen("match"),
    text: text("text"),
    case: text("case"),
    partition: text("partition"),
    range: chosen("range"),
    from: localTime(Date.parse(text("from")) || Date.now() - HOUR_MS),
    until: until ? localTime(until) : "",
    first: text("first"),
    last: text("last"),
    limit: chosen("limit", "256"),
  });
}

/** @typedef {ReturnType<typeof formFrom>["values"]} Values */

/** @param {Values} values */
function linkTo({ from, until, ...values }) {
  const utc = (/** @type {string} */ time) => (values.range === "times" && time ? new Date(epochMs(time)).toISOString() : "");
  return new URLSearchParams(Object.entries({ ...values, from: utc(from), until: utc(until) }).filter(([, value]) => value));
}

/** @param {Values} values */
function bounds({ partition, range, from, until, first, last }) {
  const recent = RECENT[range];
  const all = {
    partition,
    ...(range === "offsets" && { first: digits(first), last: digits(last) }),
    ...(range === "times" && { from_us: `${epochMs(from)}000`, until_us: until && `${epochMs(until)}000` }),
    ...(recent && { from_us: `${Date.now() - recent}000` }),
  };
  return Object.fromEntries(Object.entries(all).filter(([, value]) => value));
}

/**
 * The part of a value around its match, which is marked.
 * @param {Bytes & { skipped: number }} bytes
 * @param {Filter} filter
 */
function excerpt(bytes, filter) {
  const before = bytes.skipped > 0 && "…";
  const pattern = new RegExp(filter.text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), filter.ignore_case ? "iu" : "u");
  const text = asText(bytes) ?? "";
  const found = pattern.exec(text);
  if (!found?.[0]) return [before, inline(bytes)];
  const parts = [text.slice(0, found.index), h("mark", {}, found[0]), text.slice(found.index + found[0].length)];
  return [before, h("bdi.data", { dir: "ltr" }, parts, decode(bytes).length < bytes.size && "…")];
}
