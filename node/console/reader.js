// Reads several partitions, forwards or backwards, and merges their messages by time.

/** @import { Preview, Read, Responses } from "./types.js" */

/** The node's limits for one request. */
export const MAX_PARTITIONS = 32;
const PREVIEWS = 50n;

const PAGE_ROWS = 50;
/** Requests for one page. Large messages, aborted transactions or a quota can make a page shorter. */
const MAX_ROUNDS = 12;
/** A tail that falls further behind in a partition skips ahead. */
const MAX_TAIL_LAG = 200n;

/** @typedef {Preview & { partition: number }} Row */

/** @type {(a: bigint, b: bigint) => bigint} */
const max = (a, b) => (a > b ? a : b);

class Cursor {
  /** @type {Row[]} */
  buffer = [];
  done = false;
  /** The offsets that the next backward read covers. */
  window = PREVIEWS;
  /** @type {bigint | undefined} */
  tailOffset;
  openTransaction = false;
  problem = "";

  /**
   * @param {number} partition
   * @param {string} position
   */
  constructor(partition, position) {
    this.partition = partition;
    this.position = position;
  }

  /** @param {Read} read */
  rows(read) {
    return read.messages.map((message) => ({ ...message, partition: this.partition }));
  }

  /** @param {Read} read */
  advance(read) {
    this.buffer = this.rows(read);
    this.position = read.next;
    this.done = BigInt(read.next) >= BigInt(read.end);
  }

  rangeBefore() {
    return this.position === "end" ? "end" : `${max(BigInt(this.position) - this.window, 0n)}:${this.position}`;
  }

  /** @param {Read} read */
  retreat(read) {
    const [from, next] = [BigInt(read.from), BigInt(read.next)];
    if (this.position === "end") {
      this.tailOffset = from;
    } else if (next < BigInt(this.position)) {
      // The node reached its byte limit before the newest messages of the window.
      const covered = next - from;
      if (covered > 0n) this.window = max(2n * covered < this.window ? covered : this.window / 2n, 1n);
      return;
    } else {
      this.buffer = this.rows(read).reverse();
      if (this.buffer.length < PREVIEWS) this.window *= this.buffer.length ? 2n : 8n;
      else this.window = next - from;
    }
    this.position = read.from;
    this.done = from <= BigInt(read.start);
  }
}

export class Reader {
  /** Offsets that the tail passed over. */
  skipped = 0n;

  /**
   * @param {(reads: string) => Promise<Responses["messages"]>} request
   * @param {number[]} partitions
   * @param {string} from An offset or `@MICROSECONDS` to read forwards, or `end` to read backwards.
   */
  constructor(request, partitions, from) {
    this.request = request;
    this.backwards = from === "end";
    this.cursors = partitions.map((partition) => new Cursor(partition, from));
  }

  get hasMore() {
    return this.cursors.some((cursor) => cursor.buffer.length > 0 || !cursor.done);
  }

  /**
   * Appends the next page, so that a failed request loses no row.
   * @param {Row[]} rows
   */
  async page(rows) {
    const sign = this.backwards ? -1 : 1;
    const wanted = rows.length + PAGE_ROWS;
    let rounds = 0;
    while (rows.length < wanted && this.hasMore) {
      const drained = this.cursors.filter((cursor) => cursor.buffer.length === 0 && !cursor.done);
      if (drained.length > 0) {
        if (rounds++ === MAX_ROUNDS) return;
        await this.#refill(drained);
        continue;
      }
      const buffers = this.cursors.map((cursor) => cursor.buffer).filter((buffer) => buffer.length > 0);
      const next = buffers.reduce((a, b) => (sign * (b[0].time_us - a[0].time_us) < 0 ? b : a));
      rows.push(...next.splice(0, 1));
    }
  }

  /** The messages that arrived since the last call, or since the first backward page. The newest is first. */
  async tail() {
    const behind = [];
    for (const [cursor, read] of await this.#read(this.cursors, () => "end")) {
      const end = BigInt(read.from);
      // The first page could not read this partition.
      if (cursor.tailOffset === undefined) this.skipped += end - BigInt(read.start);
      cursor.tailOffset ??= end;
      if (end - cursor.tailOffset > MAX_TAIL_LAG) {
        this.skipped += end - PREVIEWS - cursor.tailOffset;
        cursor.tailOffset = end - PREVIEWS;
      }
      if (cursor.tailOffset !== end) behind.push(cursor);
    }
    const rows = [];
    for (const [cursor, read] of await this.#read(behind, (cursor) => `${cursor.tailOffset}`)) {
      cursor.tailOffset = BigInt(read.next);
      rows.push(...cursor.rows(read));
    }
    return rows.sort((a, b) => a.time_us - b.time_us).reverse();
  }

  /** @param {Cursor[]} cursors */
  async #refill(cursors) {
    const reads = await this.#read(cursors, (cursor) => (this.backwards ? cursor.rangeBefore() : cursor.position));
    for (const [cursor, read] of reads) {
      if (this.backwards) cursor.retreat(read);
      else cursor.advance(read);
    }
    for (const cursor of cursors) cursor.done ||= cursor.problem !== "";
  }

  /**
   * Returns the reads that succeeded.
   * @param {Cursor[]} cursors
   * @param {(cursor: Cursor) => string} range
   * @returns {Promise<[Cursor, Read][]>}
   */
  async #read(cursors, range) {
    if (cursors.length === 0) return [];
    const { reads } = await this.request(cursors.map((cursor) => `${cursor.partition}:${range(cursor)}`).join());
    return reads.flatMap((read, at) => {
      cursors[at].problem = "error" in read ? read.error : "";
      if ("error" in read) return [];
      cursors[at].openTransaction = read.open_transaction;
      return [[cursors[at], read]];
    });
  }
}
