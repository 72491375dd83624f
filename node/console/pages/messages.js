// A topic's messages, from the newest, the oldest, an offset or a time, and live.

/** @import { Content, View } from "../dom.js" */
/** @import { Context } from "../main.js" */
/** @import { Row } from "../reader.js" */
import { call, Remote } from "../api.js";
import { h } from "../dom.js";
import { digits, epochMs, localTime, OFFSET, TIME } from "../form.js";
import { dateTime, plural, ranges, size } from "../format.js";
import { MAX_PARTITIONS, Reader } from "../reader.js";
import { badge, code, empty, inline, loaded, notice, problemLines, route } from "../widgets.js";
import { messageDialog } from "./message.js";
import { topicHeading } from "./topic.js";

const MAX_ROWS = 500;
const TAIL_INTERVAL_MS = 500;
const STARTS = { newest: "Newest", oldest: "Oldest", offset: "Offset", time: "Time" };

/**
 * @param {Context} context
 * @param {string} topic
 * @param {URLSearchParams} query
 */
export function messagesPage(context, topic, query) {
  const heading = topicHeading(context, topic, "messages");
  if (!context.session.messages) return () => [heading(), messagesOff()];
  const browser = new Remote(async () => {
    const { partitions } = await call("messages", { topic, reads: "" }, context.signal);
    return new Browser(topic, partitionChoices(partitions), query, context.signal);
  });
  browser.load();
  return () => [heading(), loaded(browser, (browser) => browser.view())];
}

export function messagesOff() {
  const hint = ["To turn it on, start the node with ", code("console.messages = true")];
  return h("div.card", {}, empty("Message browsing is off on this node", hint));
}

/** @param {View[]} rows */
export function messageTable(rows) {
  const head = ["Offset", "Partition", "Local time", "Key", "Value"].map((title) => h("th", {}, title));
  const table = h("table.messages", {}, h("thead", {}, h("tr", {}, head, h("th.number", {}, "Size"))), h("tbody", {}, rows));
  return h("div.scroll", {}, table);
}

/**
 * @param {Row} row
 * @param {() => void} onclick
 * @param {Content} [shown] In place of the value's first bytes.
 */
export function messageRow(row, onclick, shown) {
  const open = h("button.link", { "aria-label": `Offset ${row.offset} of partition ${row.partition}` }, row.offset);
  const undecoded = row.value.undecoded && [h("span", { title: row.value.undecoded }, badge("warning", "not decoded")), " "];
  const value = shown ?? (row.tombstone ? badge("warning", "tombstone") : [...(undecoded || []), inline(row.value)]);
  const contents = [open, `${row.partition}`, dateTime(row.time_us / 1000), inline(row.key), value];
  const cells = contents.map((content) => h("td", {}, content));
  return h("tr", { onclick }, cells, h("td.number", {}, row.tombstone ? "null" : size(row.value.size)));
}

/**
 * Ranges that fit one request, then single partitions.
 * @param {number} count
 */
function partitionChoices(count) {
  const all = [...Array(count).keys()];
  const blocks = all.filter((first) => first % MAX_PARTITIONS === 0).map((first) => all.slice(first, first + MAX_PARTITIONS));
  const choices = [...blocks, ...all.map((one) => [one])];
  return new Map(choices.map((partitions) => [ranges(partitions).replace("–", "-"), partitions]));
}

/** The results of one search. */
class Listing {
  /** @type {Row[]} */
  rows = [];
  /** Whether the tail has dropped old rows, so that the next page would leave a gap. */
  overflowed = false;
  /** @type {Remote<Row[]> | undefined} */
  tail;
  #pause = new AbortController();

  /**
   * @param {Reader} reader
   * @param {AbortSignal} signal
   */
  constructor(reader, signal) {
    this.reader = reader;
    this.signal = signal;
    this.pages = new Remote(async () => {
      await reader.page(this.rows);
      this.rows.splice(0, this.rows.length - MAX_ROWS);
      return this.rows;
    });
    this.firstPage = this.pages.load();
  }

  follow() {
    const signal = AbortSignal.any([this.signal, this.#pause.signal]);
    this.tail = new Remote(async () => {
      await this.firstPage;
      const rows = await this.reader.tail();
      if (!signal.aborted) this.rows.unshift(...rows);
      if (this.rows.splice(MAX_ROWS).length > 0) this.overflowed = true;
      return this.rows;
    }).follow(signal, TAIL_INTERVAL_MS);
  }

  pause() {
    this.#pause.abort();
    this.tail = undefined;
  }
}

class Browser {
  #search = new AbortController();
  /** @type {(() => View) | undefined} */
  #dialog;
  /** @type {WeakMap<Row, View>} */
  #rowViews = new WeakMap();

  /**
   * @param {string} topic
   * @param {Map<string, number[]>} choices
   * @param {URLSearchParams} query
   * @param {AbortSignal} signal
   */
  constructor(topic, choices, query, signal) {
    this.topic = topic;
    this.choices = choices;
    this.signal = signal;
    /** @type {(name: string, allowed: string[]) => string} */
    const chosen = (name, allowed) => allowed.find((one) => one === query.get(name)) ?? allowed[0];
    const time = Date.parse(query.get("time") ?? "") || Date.now() - 5 * 60_000;
    this.form = {
      partition: chosen("partition", [...choices.keys()]),
      from: chosen("from", Object.keys(STARTS)),
      offset: query.get("offset") ?? "0",
      time: localTime(time),
    };
    this.listing = this.search();
  }

  /** Reads what the form asks for, and makes the address a link to it. */
  search() {
    this.#search.abort();
    this.#search = new AbortController();
    const signal = AbortSignal.any([this.signal, this.#search.signal]);
    const { partition, from } = this.form;
    const offset = digits(this.form.offset);
    const time = epochMs(this.form.time);
    const query = new URLSearchParams({ partition, from });
    if (from === "offset") query.set("offset", offset);
    if (from === "time") query.set("time", new Date(time).toISOString());
    history.replaceState(null, "", `${route("topics", this.topic, "messages")}?${query}`);

    const position = { oldest: "0", offset, time: `@${time}000` }[from] ?? "end";
    const partitions = this.choices.get(partition) ?? [];
    const reader = new Reader((reads) => call("messages", { topic: this.topic, reads }, signal), partitions, position);
    return new Listing(reader, signal);
  }

  toggleTail() {
    if (this.listing.tail) return this.listing.pause();
    this.form.from = "newest";
    this.listing = this.search();
    this.listing.follow();
  }

  view() {
    const { tail, pages } = this.listing;
    return [this.toolbar(), loaded(tail ?? pages, (rows) => [...this.notices(), this.table(rows)]), this.#dialog?.()];
  }

  toolbar() {
    const { form, listing } = this;
    /** @type {(name: keyof typeof form) => import("../dom.js").Attributes} */
    const bound = (name) => ({ value: form[name], required: true, oninput: (event) => (form[name] = event.target.value) });
    /** @type {(name: keyof typeof form, options: string[][]) => View} */
    const select = (name, options) => {
      const items = options.map(([value, label]) => h("option", { value }, label));
      return h("select", { ...bound(name), onchange: (event) => event.target.form.requestSubmit() }, items);
    };
    const isAll = (/** @type {number[]} */ partitions) => partitions.length === this.choices.size - 1;
    const partitions = [...this.choices].map(([value, some]) => [value, isAll(some) ? "All" : ranges(some)]);
    const offset = h("input", { ...bound("offset"), ...OFFSET });
    const time = h("input", { ...bound("time"), ...TIME });
    return h(
      "form.toolbar",
      { onsubmit: () => (this.listing = this.search()) },
      h("label", {}, "Partitions", select("partition", partitions)),
      h("label", {}, "Start from", select("from", Object.entries(STARTS))),
      form.from === "offset" && h("label", {}, "Offset", offset),
      form.from === "time" && h("label", {}, "Local time", time),
      h("button", {}, "Load"),
      h("span.aside.live", { role: "status" }, listing.tail && !listing.tail.error && "Live"),
      h("button.primary", { type: "button", onclick: () => this.toggleTail() }, listing.tail ? "Pause" : "Tail live"),
    );
  }

  notices() {
    const { cursors, skipped } = this.listing.reader;
    const failed = cursors.filter((one) => one.problem);
    const open = ranges(cursors.filter((one) => one.openTransaction).map((one) => one.partition));
    return [
      failed.length > 0 &&
        notice("warning", h("b", {}, `Could not read ${plural(failed.length, "partition")}.`), problemLines(failed)),
      open && notice("info", `An open transaction holds back newer messages in partition ${open}.`),
      skipped > 0n && notice("info", `Messages arrive faster than they can be shown: skipped ${plural(skipped, "offset")}.`),
    ];
  }

  /** @param {Row[]} rows */
  table(rows) {
    const { reader, pages, tail, overflowed } = this.listing;
    const hasMore = reader.hasMore && !tail && !overflowed;
    if (rows.length === 0 && !hasMore) {
      if (reader.cursors.some((one) => one.problem)) return null;
      const hint = reader.backwards
        ? ["Write one with ", code(`echo hello | imprint produce ${this.topic}`)]
        : "Try an earlier start.";
      return h("div.card", {}, empty(tail ? "Waiting for messages" : "No messages", hint));
    }
    const table = messageTable(rows.map((row) => this.#rowViews.get(row) ?? this.row(row)));
    const count = `${plural(rows.length, "message")}, ${reader.backwards ? "newest" : "oldest"} first`;
    const more = hasMore && h("button", { onclick: () => pages.load() }, pages.busy ? "Loading…" : "Load more");
    return h("div.card", {}, table, h("footer", {}, h("span", {}, count), more));
  }

  /** @param {Row} row */
  row(row) {
    const onclick = () => {
      this.#dialog = messageDialog(this.topic, row, this.signal, () => (this.#dialog = undefined));
    };
    const view = messageRow(row, onclick);
    this.#rowViews.set(row, view);
    return view;
  }
}
