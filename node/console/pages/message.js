// The dialog with one message: its key, its headers, and its value as JSON, text or hex.

/** @import { Content, View } from "../dom.js" */
/** @import { Row } from "../reader.js" */
/** @import { Bytes, Message, Part } from "../types.js" */
import { call, Remote } from "../api.js";
import { asText, decode, hexDump, indentJson, scalar } from "../bytes.js";
import { h } from "../dom.js";
import { dateTime, integer, plural, sentence, size } from "../format.js";
import { card, code, dialog, facts, inline, loaded, notice } from "../widgets.js";
import { FORMATS } from "./schemas.js";

/** Beyond these, laying out the value would freeze the page. */
const MAX_HIGHLIGHTED_TOKENS = 20_000;
const MAX_BINARY_BYTES = 64 * 1024;

/**
 * @param {string} topic
 * @param {string} topic_id
 * @param {Row} row
 * @param {AbortSignal} signal
 * @param {() => void} onclose
 */
export function messageDialog(topic, topic_id, { partition, offset }, signal, onclose) {
  const command = `imprint consume ${topic} -p ${partition} --from ${offset} -n 1`;
  const body = new Remote(async () => {
    const message = await call("message", { topic, topic_id, partition: `${partition}`, offset }, signal);
    const tombstone = () => notice("info", "This is a tombstone: its value is null, which deletes its key in a compacted topic.");
    return { summary: summary(message), value: message.tombstone ? tombstone : valueCard(message.value, command) };
  });
  body.load();
  const content = () => loaded(body, ({ summary, value }) => [...summary, value()]);
  return () => dialog(`Partition ${partition}, offset ${offset}`, onclose, content());
}

/** @param {Message} message */
function summary(message) {
  /** @type {[Content, Content][]} */
  const headers = message.headers.map(({ name, kind, value }) => {
    if (!value) return [inline(name), h("span.muted", {}, "null")];
    const text = kind && scalar(kind, value);
    return [inline(name), text ? [h("span.data", {}, text), h("span.muted", {}, ` ${kind}`)] : inline(value)];
  });
  const cut = headers.length < message.header_count && `The first ${headers.length} of ${integer(message.header_count)}`;
  const general = facts([
    ["Key", inline(message.key)],
    ["Server time", dateTime(message.time_us / 1000)],
    ["Producer time", dateTime(message.producer_time_us / 1000)],
    ["Value size", message.tombstone ? "null" : plural(message.value.size, "byte")],
    ...schemaFact("Key schema", message.key),
    ...schemaFact("Value schema", message.value),
  ]);
  const problems = Object.entries({ key: message.key, value: message.value }).map(
    ([name, part]) => part?.undecoded && notice("warning", h("b", {}, `The ${name} is not decoded. `), sentence(part.undecoded)),
  );
  return [h("div.card", {}, general), ...problems, headers.length > 0 && card("Headers", cut, facts(headers))];
}

/**
 * @param {string} label
 * @param {Part | null} part
 * @returns {[string, string][]}
 */
function schemaFact(label, part) {
  return part?.decoded ? [[label, `${FORMATS[part.decoded.format]}, id ${part.decoded.id}`]] : [];
}

/**
 * @param {Part} value
 * @param {string} command Prints the whole value.
 */
function valueCard(value, command) {
  const [data, text] = [decode(value), asText(value)];
  const binary = data.subarray(0, MAX_BINARY_BYTES);
  const json = value.decoded?.json ?? value;
  const [jsonData, jsonText] = [decode(json), asText(json)];
  const tokens = jsonText && (jsonData.length === json.size ? indentJson(jsonText) : value.decoded && [jsonText]);
  /** @type {(selector: string, content: Content, shown: Uint8Array, whole?: Bytes) => (View | false)[]} */
  const block = (selector, content, { length }, whole = value) => {
    const all = code(whole === value ? command : `${command} --decode`);
    const cut = length < whole.size && notice("info", `Showing the first ${size(length)}. For all of it, run `, all);
    return [cut, h(selector, { tabindex: 0 }, content)];
  };
  /** @type {Record<string, Content>} */
  const formats = {
    JSON: tokens && block("pre.wrap", highlight(tokens), jsonData, json),
    Text: text === null ? block("pre.wrap", new TextDecoder().decode(binary), binary) : block("pre.wrap", text, data),
    Hex: block("pre", hexDump(binary), binary),
  };
  let chosen = tokens ? "JSON" : text === null ? "Hex" : "Text";
  return () => {
    const buttons = Object.entries(formats).map(([name, content]) =>
      h("button", { disabled: !content, "aria-pressed": `${name === chosen}`, onclick: () => (chosen = name) }, name),
    );
    return card("Value", h("div.segments", { role: "group", "aria-label": "Format" }, buttons), formats[chosen]);
  };
}

/** @param {string[]} tokens */
function highlight(tokens) {
  if (tokens.length > MAX_HIGHLIGHTED_TOKENS) return tokens.join("");
  return tokens.map((token, at) => {
    if (token.startsWith('"')) return h(tokens[at + 1] === ": " ? "bdi.json-key" : "bdi.json-string", { dir: "ltr" }, token);
    return /^[\w-]/.test(token) ? h("span.json-literal", {}, token) : token;
  });
}
