// Numbers and times as text. NaN and null mean unknown.

import { h } from "./dom.js";

/** @import { Figure } from "./types.js" */

export const UNKNOWN = "–";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {number | string | bigint | null | undefined} value A string is a 64-bit integer. */
export function integer(value) {
  if (value === null || value === undefined || Number.isNaN(value)) return UNKNOWN;
  return whole.format(typeof value === "string" ? BigInt(value) : value);
}

/**
 * @param {Figure} figure
 * @param {(value: number) => string} format
 */
export function figure({ value, missing }, format = integer) {
  if (value === null) return `unknown (${missing})`;
  return missing ? `at least ${format(value)} (the rest is ${missing})` : format(value);
}

/** @param {number} value */
export function compact(value) {
  return Number.isNaN(value) ? UNKNOWN : short.format(value);
}

/**
 * @param {number | bigint} count
 * @param {string} noun
 */
export function plural(count, noun) {
  return `${integer(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;
}

/**
 * @param {number} value
 * @param {[number, string][]} units Ascending.
 */
function scaled(value, units) {
  if (Number.isNaN(value)) return UNKNOWN;
  const [factor, unit] = units.findLast(([factor]) => value >= factor) ?? units[0];
  return `${(value / factor < 1000 ? rounded : whole).format(value / factor)} ${unit}`;
}

/** @param {number} bytes */
export function size(bytes) {
  const names = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  return scaled(
    bytes,
    names.map((name, power) => [1024 ** power, name]),
  );
}

/** @param {number} bytesPerSecond */
export function rate(bytesPerSecond) {
  return Number.isNaN(bytesPerSecond) ? UNKNOWN : `${size(bytesPerSecond)}/s`;
}

/** @param {number | null} ms */
export function duration(ms) {
  return scaled(ms ?? NaN, [
    [1, "ms"],
    [1000, "s"],
    [60_000, "min"],
    [3_600_000, "h"],
    [86_400_000, "d"],
  ]);
}

/**
 * In the browser's time zone, as `2025-01-31 23:59:59.999`.
 * @param {number} ms
 */
export function dateTime(ms) {
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return Number.isNaN(shifted.getTime()) ? UNKNOWN : shifted.toISOString().replace("T", " ").slice(0, -1);
}

/** @param {number} ms */
export function clock(ms) {
  return dateTime(ms).slice(11, 19);
}

/**
 * Abbreviates ascending numbers, as in `0–3, 7`.
 * @param {number[]} numbers
 */
export function ranges(numbers) {
  const firsts = numbers.filter((number, at) => numbers[at - 1] !== number - 1);
  const lasts = numbers.filter((number, at) => numbers[at + 1] !== number + 1);
  return firsts.map((first, at) => (first === lasts[at] ? first : `${first}–${lasts[at]}`)).join(", ");
}

/**
 * Shows its commands as code, and drops the names of the request's fields. A name at its start keeps its case.
 * @param {string} message One of the node's, which have no capital and no full stop.
 */
export function sentence(message) {
  const plain = message.replace(/^(set|unset|settings|before|shift)(: |\.)|\bto\.\w+: /g, "");
  const text = `${plain.replace(/^[a-z](?=[a-z']*[ ,])/, (first) => first.toUpperCase())}.`;
  return text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", {}, part) : part));
}
