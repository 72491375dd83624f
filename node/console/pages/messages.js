// A topic's messages, from the newest, the oldest, an offset or a time, and live.

/** @import { Content, View } from "../dom.js" */
/** @import { Context } from "../main.js" */
/** @import { Row } from "../reader.js" */
/** @import { Responses } from "../types.js" */
import { ApiError, call, Remote } from "../api.js";
import { h } from "../dom.js";
import { digits, epochMs, Form, localTime, OFFSET, TIME } from "../form.js";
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
  const { signal } = context;
  const browser = new Remote(async () => new Browser(topic, await call("messages", { topic, reads: "" }, signal), query, signal));
  browser.load();
  return () => [heading(), loaded(browser, (browser) => browser.view())];
}

export function messagesOff() {
  const hint = ["To turn it on, start the node with ", code("console.messages = true")];
  return h("div.card", {}, empty("Message browsing is off on this node", hint));
}

/**
 * Why some partitions were not read to their end.
 * @param {string} topic
 * @param {{ partition: number, problem: string, openTransaction?: boolean }[]} cursors
 */
export function partitionNotices(topic, cursors) {
  const failed = cursors.filter((one) => one.problem);
  const open = ranges(cursors.filter((one) => one.openTransaction).map((one) => one.partition));
  const holder = h("a", { href: `${route("transactions")}?${new URLSearchParams({ topic })}` }, "An open transaction");
  return [
    failed.length > 0 &&
      notice("warning", h("b", {}, `Could not read ${plural(failed.length, "partition")}.`), problemLines(failed)),
    open && notice("info", holder, ` holds back newer messages in partition ${open}.`),
  ];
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
  /** Whether paging has dropped the first rows. */
  isCut = false;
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
      if (this.rows.splice(0, this.rows.length - MAX_ROWS).length > 0) this.isCut = true;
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
  #isRecreated = false;

  /**
   * @param {string} topic
   * @param {Responses["messages"]} found
   * @param {URLSearchParams} query
   * @param {AbortSignal} signal
   */
  constructor(topic, found, query, signal) {
    this.topic = topic;
    this.id = found.topic_id;
    this.count = found.partitions;
    this.choices = partitionChoices(found.partitions);
    this.signal = signal;
    /** @type {(name: string, allowed: string[]) => string} */
    const chosen = (name, allowed) => allowed.find((one) => one === query.get(name)) ?? allowed[0];
    const time = Date.parse(query.get("time") ?? "") || Date.now() - 5 * 60_000;
    this.form = new Form({
      partition: chosen("partition", [...this.choices.keys()]),
      from: chosen("from", Object.keys(STARTS)),
      offset: query.get("offset") ?? "0",
      time: localTime(time),
    });
    this.listing = this.search();
  }

  /** Reads what the form asks for, and makes the address a link to it. */
  search() {
    this.#search.abort();
    this.#search = new AbortController();
    const signal = AbortSignal.any([this.signal, this.#search.signal]);
    const { partition, from, ...values } = this.form.values;
    const [offset, time] = [digits(values.offset), epochMs(values.time)];
    this.#isRecreated = false;
    const query = new URLSearchParams({ partition, from });
    if (from === "offset") query.set("offset", offset);
    if (from === "time") query.set("time", new Date(time).toISOString());
    history.replaceState(null, "", `${route("topics", this.topic, "messages")}?${query}`);

    const position = { oldest: "0", offset, time: `@${time}000` }[from] ?? "end";
    const reader = new Reader((reads) => this.request(reads, signal), this.choices.get(partition) ?? [], position);
    return new Listing(reader, signal);
  }

  /**
   * Starts again if "All" has become more, or the name now belongs to another topic, whose offsets have nothing to do with the rows.
   * @param {string} reads
   * @param {AbortSignal} signal
   */
  async request(reads, signal) {
    const found = await call("messages", { topic: this.topic, reads }, signal);
    const isRecreated = found.topic_id !== this.id;
    if (!isRecreated && found.partitions <= this.count) return found;
    const [wasLive, chosen] = [this.listing.tail, this.form.values.partition];
    const wasAll = this.choices.get(chosen)?.length === this.count;
    [this.id, this.count, this.choices] = [found.topic_id, found.partitions, partitionChoices(found.partitions)];
    if (!isRecreated && !wasAll && this.choices.has(chosen)) return found;
    const block = isRecreated ? 0 : Math.floor(parseInt(chosen) / MAX_PARTITIONS);
    this.form.values.partition = [...this.choices.keys()][block];
    this.listing = this.search();
    this.#isRecreated = isRecreated;
    if (wasLive) this.listing.follow();
    throw new ApiError(404, "the topic has changed");
  }

  toggleTail() {
    if (this.listing.tail) return this.listing.pause();
    this.form.values.from = "newest";
    this.listing = this.search();
    this.listing.follow();
  }

  view() {
    const { tail, pages, reader } = this.listing;
    const notices = [
      this.#isRecreated && notice("warning", "The topic was deleted and created again. These are the new topic's messages."),
      ...partitionNotices(this.topic, reader.cursors),
      reader.skipped > 0n && notice("info", `The tail could not keep up, and skipped ${plural(reader.skipped, "offset")}.`),
    ];
    return [this.toolbar(), loaded(tail ?? pages, (rows) => [...notices, this.table(rows)]), this.#dialog?.()];
  }

  toolbar() {
    const { form, listing } = this;
    const isAll = (/** @type {number[]} */ partitions) => partitions.length === this.choices.size - 1;
    const partitions = [...this.choices].map(([value, some]) => [value, isAll(some) ? "All" : ranges(some)]);
    return h(
      "form.toolbar",
      {
        onsubmit: () => (this.listing = this.search()),
        onchange: ({ target }) => target.tagName === "SELECT" && target.form.requestSubmit(),
      },
      form.select("Partitions", "partition", partitions),
      form.select("Start from", "from", Object.entries(STARTS)),
      form.values.from === "offset" && form.input("Offset", "offset", { ...OFFSET, required: true }),
      form.values.from === "time" && form.input("Local time", "time", { ...TIME, required: true }),
      h("button", {}, "Load"),
      h("span.aside.live", { role: "status" }, listing.tail && !listing.tail.error && "Live"),
      h("button.primary", { type: "button", onclick: () => this.toggleTail() }, listing.tail ? "Pause" : "Tail live"),
    );
  }

  /** @param {Row[]} rows */
  table(rows) {
    const { reader, pages, tail, overflowed, isCut } = this.listing;
    const hasMore = reader.hasMore && !tail && !overflowed;
    if (rows.length === 0 && !hasMore) {
      if (reader.cursors.some((one) => one.problem)) return null;
      const hint = reader.backwards
        ? ["Write one with ", code(`echo hello | imprint produce ${this.topic}`)]
        : "Try an earlier start.";
      return h("div.card", {}, empty(tail ? "Waiting for messages" : "No messages", hint));
    }
    const table = messageTable(rows.map((row) => this.#rowViews.get(row) ?? this.row(row)));
    const count = `${isCut || overflowed ? "Only the last " : ""}${plural(rows.length, "message")}`;
    const more = hasMore && h("button", { onclick: () => pages.load() }, pages.busy ? "Loading…" : "Load more");
    return h(
      "div.card",
      {},
      table,
      h("footer", {}, h("span", {}, `${count}, ${reader.backwards ? "newest" : "oldest"} first`), more),
    );
  }

  /** @param {Row} row */
  row(row) {
    const onclick = () => {
      this.#dialog = messageDialog(this.topic, this.id, row, this.signal, () => (this.#dialog = undefined));
    };
    const view = messageRow(row, onclick);
    this.#rowViews.set(row, view);
    return view;
  }
}
