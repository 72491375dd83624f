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
  ["xxh3", "XXH3 of the key"],
  ["other", "Hand"],
]);

/**
 * @param {Context} context
 * @param {string} topic
 */
export function produceAction({ session, cluster, signal }, topic) {
  return new Action(session, "Produce message", () => {
    const form = new Form({
      key: "",
      hash: "",
      partition: "0",
      value: "",
      tombstone: "",
      headers: "",
      key_subject: "",
      value_subject: "",
    });
    const { values } = form;
    const count = cluster.data?.topics.find((one) => one.name === topic)?.partitions ?? 1;
    let fitting = "";
    let own = "auto";
    const detected = call("key-hash", { name: topic }, signal)
      .then(({ key_hash, partitioner, key_subject, value_subject }) => {
        [fitting, own] = [key_hash, partitioner];
        values.key_subject ||= key_subject;
        values.value_subject ||= value_subject;
      })
      .catch(() => undefined)
      .finally(() => {
        values.hash ||= fitting === "other" ? "other" : "topic";
        redraw();
      });
    /**
     * Whether this choice may miss the partition of a recent key. A partitioner that is not settled will follow the keys.
     * @param {string} hash
     */
    function misses(hash) {
      if (hash === "topic" && own === "auto") return fitting === "other";
      return Boolean(fitting) && fitting !== (hash === "topic" ? own : hash);
    }
    const isByHand = () => !values.key || values.hash === "other";
    const advice = () => {
      if (fitting === "other") return "The topic's recent keys fit none of these hashes.";
      return fitting && `The topic's recent keys fit ${fitting}.`;
    };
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
      form.checkbox("Tombstone: deletes the key in a compacted topic", "tombstone"),
      form.pairs("Headers, one name=value per line", "headers", "content-type=application/json"),
    ];
    async function review() {
      await detected;
      const { key } = values;
      const hash = isByHand() ? null : values.hash;
      const [value, headers] = [values.tombstone ? null : values.value, pairs(values.headers)];
      const subjects = {
        key_subject: key && values.key_subject.trim(),
        value_subject: value === null ? "" : values.value_subject.trim(),
      };
      const place = { topic, partition: Number(values.partition), key_hash: hash };
      const message = { ...place, ...subjects, key, value, headers: Object.fromEntries(headers) };
      const encoded = Object.values(subjects).filter(Boolean);
      if (encoded.length > 0) await post("produce", { ...message, dry_run: true }, signal);
      const all = facts([
        ["Topic", h("b", {}, topic)],
        [
          "Partition",
          hash ? `Chosen by ${hash === "topic" ? "the topic's partitioner" : `the key's ${hash}`}` : values.partition,
        ],
        ["Key", shown(key, "none")],
        ["Value", value === null ? badge("warning", "tombstone") : shown(value, "empty")],
        ["Encoded with", encoded.join(", ") || h("span.muted", {}, "no schema")],
      ]);
      async function apply() {
        const sent = await post("produce", message, signal);
        const href = messageAt(topic, sent.partition, sent.offset);
        return notice(
          "good",
          "Stored at ",
          h("a", { href }, `offset ${integer(sent.offset)} of partition ${sent.partition}`),
          ".",
        );
      }
      const question = h("p", {}, "Write this message? Consumers will receive it, and it cannot be taken back.");
      const warning = Boolean(hash && misses(hash)) && notice("warning", advice());
      const details = [h("div.card", {}, all), headers.length > 0 && card("Headers", null, facts(headers))];
      return { summary: [question, warning, ...details], apply };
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
