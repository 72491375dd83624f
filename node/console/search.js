// Runs a search: short steps through a range of each partition, until it is done, reaches a limit or is cancelled.

/** @import { Filter, Match } from "./types.js" */
import { ApiError, call, post } from "./api.js";
import { redraw } from "./dom.js";
import { sum } from "./history.js";

const MAX_MATCHES = 500;
const STEPS_AT_ONCE = 4;
/** After steps that read nothing, as under a quota. */
const IDLE_MS = 250;

/** @typedef {{ partition: number, from: bigint, next: bigint, until: bigint, problem: string, openTransaction?: boolean }} Cursor */

export class Search {
  /** @type {"running" | "done" | "cancelled" | "bytes" | "matches" | "failed"} */
  state = "running";
  /** @type {(Match & { partition: number })[]} */
  rows = [];
  /** @type {Cursor[] | undefined} */
  cursors;
  /** The steps read only the topic that had the name when the search began. */
  topicId = "";
  /** The matches of the pages before `rows`. */
  earlier = 0;
  bytes = 0;
  messages = 0;
  unsure = 0;
  unsureWhy = "";
  error = "";
  #run = new AbortController();

  /**
   * @param {{ topic: string, bounds: Record<string, string>, filter: Filter, limit: number }} query
   * @param {AbortSignal} signal
   */
  constructor(query, signal) {
    this.query = query;
    this.signal = signal;
    this.resume();
  }

  /** The share of the range's offsets that was searched. NaN if a partition's range is unknown. */
  get progress() {
    if (!this.cursors) return 0;
    if (this.cursors.some(({ from, until, problem }) => problem && from === until)) return NaN;
    const total = sum(this.cursors.map(({ from, until }) => Number(until - from)));
    return total ? sum(this.cursors.map(({ from, next }) => Number(next - from))) / total : 1;
  }

  cancel() {
    this.#run.abort();
    if (this.state === "running") this.state = "cancelled";
  }

  /** Goes on from where it stopped, with a new allowance of bytes. */
  async resume() {
    if (this.state === "matches") this.earlier += this.rows.splice(0).length;
    this.#run = new AbortController();
    const signal = AbortSignal.any([this.signal, this.#run.signal]);
    this.state = "running";
    try {
      this.cursors ??= await this.#ranges(signal);
      const state = await this.#scan(this.cursors, signal);
      if (!signal.aborted) this.state = state;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (signal.aborted) return;
      this.#run.abort();
      [this.state, this.error] = ["failed", error.message];
    }
    redraw();
  }

  /** @param {AbortSignal} signal */
  async #ranges(signal) {
    const { topic_id, ranges } = await call("search-range", { topic: this.query.topic, ...this.query.bounds }, signal);
    this.topicId = topic_id;
    return ranges.map(({ partition, from = 0, until = 0, problem = "" }) => {
      return { partition, from: BigInt(from), next: BigInt(from), until: BigInt(until), problem };
    });
  }

  /**
   * @param {Cursor[]} cursors
   * @param {AbortSignal} signal
   */
  async #scan(cursors, signal) {
    const limit = this.bytes + this.query.limit;
    const queue = cursors.filter(({ next, until }) => next < until);
    while (queue.length > 0 && !signal.aborted) {
      if (this.rows.length >= MAX_MATCHES) return "matches";
      if (this.bytes >= limit) return "bytes";
      const [some, before] = [queue.splice(0, STEPS_AT_ONCE), this.bytes];
      await Promise.all(some.map((cursor) => this.#step(cursor, Math.ceil((limit - before) / some.length), signal)));
      queue.push(...some.filter((one) => one.next < one.until && !one.problem && !one.openTransaction));
      if (queue.length > 0 && this.bytes === before) await new Promise((resolve) => setTimeout(resolve, IDLE_MS));
    }
    return "done";
  }

  /**
   * @param {Cursor} cursor
   * @param {number} max_bytes
   * @param {AbortSignal} signal
   */
  async #step(cursor, max_bytes, signal) {
    const { partition, next, until } = cursor;
    const range = { topic: this.query.topic, topic_id: this.topicId, partition, from: `${next}`, until: `${until}` };
    try {
      const step = await post("search", { ...range, max_bytes, filter: this.query.filter }, signal);
      if (signal.aborted) return;
      [cursor.next, cursor.problem, cursor.openTransaction] = [BigInt(step.next), "", step.open_transaction];
      this.bytes += step.bytes;
      this.messages += step.messages;
      this.unsure += step.unsure;
      this.unsureWhy ||= step.unsure_why;
      this.rows.push(...step.matches.map((match) => ({ ...match, partition })));
      this.rows.sort((a, b) => a.time_us - b.time_us);
      redraw();
    } catch (error) {
      // Other partitions may be available.
      if (!(error instanceof ApiError) || error.status < 500) throw error;
      cursor.problem = error.message;
    }
  }
}
