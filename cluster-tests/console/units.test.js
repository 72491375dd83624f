// What a real cluster cannot produce quickly: offsets above 2^53, and exact counters.

/** @import { Row } from "../../node/console/reader.js" */
import assert from "node:assert/strict";
import { test } from "node:test";
import { indentJson } from "../../node/console/bytes.js";
import { diff } from "../../node/console/diff.js";
import { dateTime, integer } from "../../node/console/format.js";
import { History } from "../../node/console/history.js";
import { Reader } from "../../node/console/reader.js";

test("offsets above 2^53 stay exact", async () => {
  const [start, end] = [2n ** 63n + 1n, 2n ** 63n + 121n];
  const offsets = Array.from({ length: 120 }, (_, at) => start + BigInt(at));
  /** @param {string} reads */
  const request = async (reads) => {
    const [, from, next = end] = reads.replace("end", `${end}`).split(":").map(BigInt);
    const covered = offsets.filter((offset) => from <= offset && offset < next);
    const messages = covered.map((offset) => ({ offset: `${offset}`, time_us: 0, key: null, value: { base64: "", size: 0 } }));
    const read = { from: `${from}`, next: `${next}`, start: `${start}`, end: `${end}`, open_transaction: false, messages };
    return { topic_id: "1", partitions: 1, reads: [read] };
  };
  const reader = new Reader(request, [0], "end");
  /** @type {Row[]} */
  const rows = [];
  while (reader.hasMore) await reader.page(rows);
  assert.deepEqual(rows.map((row) => BigInt(row.offset)).reverse(), offsets);
  assert.equal(integer(`${start}`), "9,223,372,036,854,775,809");
});

test("rates and percentiles cover all nodes, and a restart is a gap", () => {
  const history = new History();
  /** @type {(time_ms: number, counts: number[]) => any} */
  const sample = (time_ms, counts) => {
    // Each node's commits fall into a bucket of their own.
    const nodes = counts.map((n, id) => ({ id, activity: { bytes_in: n, commits: id ? [0, n, 0] : [n, 0, 0], syncs: [] } }));
    return { time_ms, reporting: [], topics: [], lags: [], details: { nodes, latency_bounds: [1, 2] } };
  };
  [
    [0, 0],
    [100, 100],
    [200, 10],
    [200, 30],
  ].forEach((counts, at) => history.record(sample(2000 * at, counts)));
  assert.deepEqual(history.values("bytes_in"), [NaN, 100, NaN, 10]);
  assert.deepEqual(history.values("commits p50"), [NaN, 1000, NaN, 1500]);
  assert.deepEqual(history.values("commits p99"), [NaN, 1980, NaN, 1990]);
  history.record(sample(3_600_000, [300, 300]));
  assert.deepEqual(history.values("bytes_in"), []);
});

test("indenting JSON changes only white space, and its output is bounded", () => {
  assert.equal(indentJson(String.raw`{"a":"\",{ \\","a":1.10}`)?.join(""), `{\n  "a": "\\",{ \\\\",\n  "a": 1.10\n}`);
  assert.equal(indentJson("{a}"), null);
  const nested = "[".repeat(2000) + "]".repeat(2000);
  assert.ok((indentJson(nested)?.join("").length ?? Infinity) < 30 * nested.length);
});

test("a producer's time may be out of range", () => {
  assert.equal(dateTime(2 ** 64 / 1000), "–");
});

test("a diff keeps both texts, and finds what they share", () => {
  for (const [before, after, changes] of /** @type {const} */ ([
    ["abcd", "axcdy", 3],
    ["aaa", "aa", 1],
    ["", "ab", 2],
    [`x${"a".repeat(3000)}`, `${"b".repeat(3000)}x`, 6002],
  ])) {
    const lines = diff([...before], [...after]);
    const without = (/** @type {string} */ change) => lines.flatMap((line) => (line.change === change ? [] : line.text)).join("");
    assert.deepEqual([without("added"), without("removed"), without("same").length], [before, after, changes]);
  }
});
