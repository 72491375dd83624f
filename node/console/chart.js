// Line charts of the history. The SVG stretches to its box, and the labels are HTML around it.

/** @import { History } from "./history.js" */
import { h } from "./dom.js";
import { clock, rate } from "./format.js";
import { card } from "./widgets.js";

const MIN_SPAN_MS = 30_000;
const BOX = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };

/**
 * The pointer's position from 0 to 100. All charts share it.
 * @type {number | null}
 */
let pointer = null;

/**
 * @param {string} title
 * @param {History} history
 * @param {Record<string, string>} series The history's key for each label.
 * @param {(value: number) => string} format
 */
export function chart(title, history, series, format) {
  const lines = Object.values(series).map((key) => history.values(key));
  const known = lines.flat().filter(Number.isFinite);
  const top = ceiling(Math.max(0, ...known), format === rate ? 1024 : 1000);
  const { start, end, xs } = timeAxis(history);
  const distances = xs.map((x) => Math.abs(x - (pointer ?? 100)));
  const at = distances.lastIndexOf(Math.min(...distances));
  const legend = Object.keys(series).map((label, index) =>
    h(`span.legend.series-${index}`, {}, `${label} `, h("b", {}, format(lines[index][at] ?? NaN))),
  );
  /** @param {PointerEvent & { currentTarget: Element }} event */
  const onpointermove = (event) => (pointer = (100 * event.offsetX) / event.currentTarget.clientWidth);
  const plot = h(
    "div.plot",
    { onpointermove, onpointerleave: () => (pointer = null) },
    h(
      "svg",
      BOX,
      lines.flatMap((values, index) => paths(xs, values, top, index)),
    ),
    known.length === 0 && h("p", {}, xs.length < 2 ? "Collecting samples…" : "No data yet"),
    pointer !== null && h("div.cursor", { style: `left: ${xs[at]}%` }, h("span", {}, clock(history.times[at]))),
  );
  const yLabels = [top, top / 2, 0].map((value) => h("span", {}, known.length > 0 && format(value)));
  const xLabels = [start, (start + end) / 2, end].map((time) => h("span", {}, clock(time)));
  return card(title, legend, h("div.chart", {}, h("div.y-axis", {}, yLabels), plot, h("div.x-axis", {}, xLabels)));
}

/**
 * @param {History} history
 * @param {string} key
 */
export function sparkline(history, key) {
  const values = history.values(key);
  const top = Math.max(1, ...values.filter(Number.isFinite));
  return h("svg.sparkline", BOX, paths(timeAxis(history).xs, values, top, 0));
}

/** @param {History} history */
function timeAxis({ times }) {
  const end = times.at(-1) ?? Date.now();
  // The first sample has no rates.
  const start = Math.min(times[1] ?? end, end - MIN_SPAN_MS);
  return { start, end, xs: times.map((time) => Math.max(0, (100 * (time - start)) / (end - start))) };
}

/**
 * A round number of units above the value.
 * @param {number} value
 * @param {number} base The factor between units.
 */
function ceiling(value, base) {
  const unit = base ** Math.floor(Math.log(Math.max(value, 1)) / Math.log(base));
  const steps = [2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600];
  return unit * (steps.find((step) => step * unit > value) ?? base);
}

/**
 * An area and a line, both interrupted at gaps.
 * @param {number[]} xs
 * @param {number[]} values
 * @param {number} top
 * @param {number} series
 */
function paths(xs, values, top, series) {
  let [line, area] = ["", ""];
  for (const [at, value] of values.entries()) {
    if (!Number.isFinite(value)) continue;
    const [x, y] = [xs[at].toFixed(2), (100 - (100 * value) / top).toFixed(2)];
    const [begins, ends] = [at - 1, at + 1].map((neighbour) => !Number.isFinite(values[neighbour]));
    line += begins ? `M${x},${y}h${ends ? -0.5 : 0}` : `L${x},${y}`;
    area += `${begins ? `M${x},100` : ""}L${x},${y}${ends ? "V100Z" : ""}`;
  }
  return [h(`path.area.series-${series}`, { d: area }), h(`path.line.series-${series}`, { d: line })];
}
