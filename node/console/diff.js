// The difference between two texts, line by line.

/** Beyond this many pairs of lines, all between the first and the last change counts as replaced. */
const MAX_PAIRS = 4_000_000;

/** @typedef {{ change: "same" | "removed" | "added", text: string }} Line */

/**
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Line[]}
 */
export function diff(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  /** @type {(lines: string[]) => Line[]} */
  const same = (lines) => lines.map((text) => ({ change: "same", text }));
  const middle = align(before.slice(head, before.length - tail), after.slice(head, after.length - tail));
  return [...same(before.slice(0, head)), ...middle, ...same(before.slice(before.length - tail))];
}

/**
 * By their longest common subsequence.
 * @param {string[]} before
 * @param {string[]} after
 */
function align(before, after) {
  const width = after.length + 1;
  const isSmall = before.length * after.length <= MAX_PAIRS;
  const common = new Uint16Array(isSmall ? (before.length + 1) * width : 0);
  const from = (/** @type {number} */ i, /** @type {number} */ j) => common[i * width + j] ?? 0;
  for (let i = before.length - 1; isSmall && i >= 0; i--) {
    for (let j = after.length - 1; j >= 0; j--) {
      common[i * width + j] = before[i] === after[j] ? from(i + 1, j + 1) + 1 : Math.max(from(i + 1, j), from(i, j + 1));
    }
  }
  /** @type {Line[]} */
  const lines = [];
  for (let [i, j] = [0, 0]; i < before.length || j < after.length;) {
    if (before[i] === after[j]) {
      lines.push({ change: "same", text: before[i++] });
      j++;
    } else if (i < before.length && (j === after.length || from(i + 1, j) >= from(i, j + 1))) {
      lines.push({ change: "removed", text: before[i++] });
    } else lines.push({ change: "added", text: after[j++] });
  }
  return lines;
}
