// The action that writes one message.

/** @import { Context } from "../main.js" */
import { Action } from "../action.js";
import { call, post } from "../api.js";
import { h, redraw } from "../dom.js";
import { Form, pairs, partitionOptions } from "../form.js";
import { integer } from "../format.js";
import { badge, card, facts, messageAt, notice } from "../widgets.js";

const MAX_SHOWN_CHARACTERS = 2000;
/** By the name that the server has for them. `other` leaves the choice to the user. */
const HASHES = new Map([
  ["topic", "The topic's partitioner"],
  ["murmur2", "murmur2 of the key, as Kafka's Java client"],
  ["crc32", "CRC32 of the key, as librdkafka"],
  ["fnv1a", "FNV-1a of the key, as Sarama"],
  ["xxh3", "XXH3 of the key"],
  ["other", "Hand"],
]);

/**
 * @param {Context} context
 * @param {string} topic
 */
export function produceAction({ session, signal }, topic) {
  return new Action(session, "Produce message", () => {
    const texts = { key: "", value: "", headers: "", key_subject: "", value_subject: "", key_message: "", value_message: "" };
    const form = new Form({ ...texts, hash: "topic", partition: "0", tombstone: "" });
    const { values } = form;
    let [count, fitting] = [0, ""];
    async function lookUp() {
      const found = await call("key-hash", { name: topic }, signal);
      [count, fitting] = [found.partitions, found.key_hash];
      values.key_subject ||= found.key_subject ?? "";
      values.value_subject ||= found.value_subject ?? "";
    }
    let lookup = lookUp();
    // The review repeats a lookup that failed, and shows its error.
    lookup.then(redraw, redraw);
    const isByHand = () => !values.key || values.hash === "other";
    const advice = () => `The topic's recent keys fit ${fitting === "other" ? "none of these hashes" : fitting}.`;
    const fields = () => [
      form.input("Key", "key", { placeholder: "None", required: Boolean(values.tombstone), autofocus: true }),
      Boolean(values.key) && form.select("Choose the partition by", "hash", [...HASHES]),
      Boolean(values.key && fitting) && h("p.muted", {}, advice()),
      isByHand() && form.select("Partition", "partition", partitionOptions([...Array(count).keys()])),
      form.input("Value", "value", { rows: 8, disabled: Boolean(values.tombstone) }, "textarea"),
      h(
        "div.pair",
        {},
        form.input("Encode the value's JSON with subject", "value_subject", { placeholder: "None: send the text" }),
        Boolean(values.key) && form.input("Encode the key with subject", "key_subject", { placeholder: "None: send the text" }),
      ),
      Boolean(values.value_subject) &&
        form.input("With Protobuf, the message to encode", "value_message", { placeholder: "The first" }),
      Boolean(values.key && values.key_subject) &&
        form.input("With Protobuf, the message for the key", "key_message", { placeholder: "The first" }),
      form.checkbox("Tombstone: deletes the key in a compacted topic", "tombstone"),
      form.pairs("Headers, one name=value per line", "headers", "content-type=application/json"),
    ];
    async function review() {
      await (lookup = lookup.catch(lookUp));
      const { key, key_subject, value_subject, key_message, value_message } = values;
      const [value, headers] = [values.tombstone ? null : values.value, pairs(values.headers)];
      const place = { topic, partition: Number(values.partition), key_hash: isByHand() ? null : values.hash };
      const encoding = { key_subject, value_subject, key_message, value_message };
      const message = { ...place, ...encoding, key, value, headers: Object.fromEntries(headers) };
      const plan = await post("produce", message, signal);
      const schemas = plan.schemas.flatMap((id, at) => (id === null ? [] : `${[key_subject, value_subject][at]} (id ${id})`));
      const all = facts([
        ["Topic", h("b", {}, topic)],
        ["Partition", `${plan.partition}`],
        ["Key", shown(key, "none")],
        ["Value", value === null ? badge("warning", "tombstone") : shown(value, "empty")],
        ["Encoded with", shown(schemas.join(", "), "no schema")],
      ]);
      async function apply() {
        const { offset } = await post("produce", { ...message, plan }, signal);
        const href = messageAt(topic, plan.partition, offset);
        return notice("good", "Stored at ", h("a", { href }, `offset ${integer(offset)} of partition ${plan.partition}`), ".");
      }
      const question = h("p", {}, "Write this message? Consumers will receive it, and it cannot be taken back.");
      return { summary: [question, h("div.card", {}, all), headers.length > 0 && card("Headers", null, facts(headers))], apply };
    }
    return { form: fields, review };
  });
}

/**
 * @param {string} text
 * @param {string} ifEmpty
 */
function shown(text, ifEmpty) {
  if (!text) return h("span.muted", {}, ifEmpty);
  return h("bdi.data", { dir: "ltr" }, text.slice(0, MAX_SHOWN_CHARACTERS), text.length > MAX_SHOWN_CHARACTERS && "…");
}
