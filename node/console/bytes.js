// Keys, values and headers as text, JSON or hex.

/** @import { Bytes } from "./types.js" */

const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/gs;
/** Without a limit, the output would grow with the square of the nesting. */
const MAX_INDENT = 12;

/** @param {Bytes} bytes */
export function decode(bytes) {
  return Uint8Array.from(atob(bytes.base64), (c) => c.charCodeAt(0));
}

/**
 * Null if the bytes are not UTF-8, or hold a NUL.
 * @param {Bytes} bytes
 */
export function asText(bytes) {
  const data = decode(bytes);
  if (data.includes(0)) return null;
  try {
    // The cut may have split a character.
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data, { stream: data.length < bytes.size });
  } catch {
    return null;
  }
}

/** @param {Uint8Array} data */
export function hex(data) {
  return Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/** @param {Uint8Array} data */
export function hexDump(data) {
  const lines = [];
  for (let at = 0; at < data.length; at += 16) {
    const line = data.subarray(at, at + 16);
    const ascii = String.fromCharCode(...line).replace(/[^ -~]/g, ".");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${hex(line).padEnd(47)}  ${ascii}`);
  }
  return lines.join("\n");
}

/**
 * The tokens of a JSON document with indentation, or null for other text. They are copied, since parsing would round large
 * numbers and drop duplicate keys.
 * @param {string} text
 */
export function indentJson(text) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  const newline = (change = 0) => `\n${"  ".repeat(Math.min((depth += change), MAX_INDENT))}`;
  return Array.from(text.matchAll(JSON_TOKEN), ([token]) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline();
    return token === ":" ? ": " : token;
  });
}

/**
 * The value of a numeric or boolean header, or null for other kinds. The node has checked its length.
 * @param {string} kind
 * @param {Bytes} bytes
 */
export function scalar(kind, bytes) {
  const data = decode(bytes);
  const view = new DataView(data.buffer);
  if (kind === "bool") return String(data[0] !== 0);
  if (kind === "float32") return String(view.getFloat32(0, true));
  if (kind === "float64") return String(view.getFloat64(0, true));
  if (!/^u?int/.test(kind)) return null;
  const unsigned = data.reduceRight((high, byte) => (high << 8n) | BigInt(byte), 0n);
  return String(kind.startsWith("u") ? unsigned : BigInt.asIntN(8 * data.length, unsigned));
}
