// The action that writes one message.

/** @import { Context } from "../main.js" */
import { Action } from "../action.js";
import { post } from "../api.js";
import { h } from "../dom.js";
import { Form, pairs, partitionOptions } from "../form.js";
import { integer } from "../format.js";
import { badge, card, facts, messageAt, notice } from "../widgets.js";

const MAX_SHOWN_CHARACTERS = 2000;

/**
 * @param {Context} context
 * @param {string} topic
 */
export function produceAction({ session, cluster, signal }, topic) {
  return new Action(session, "Produce message", () => {
    const form = new Form({ key: "", partition: "0", value: "", tombstone: "", headers: "" });
    const { values } = form;
    const count = cluster.data?.topics.find((one) => one.name === topic)?.partitions ?? 1;
    const fields = () => [
      form.input("Key", "key", { placeholder: "None", required: Boolean(values.tombstone), autofocus: true }),
      values.key
        ? h("p.muted", {}, "The key chooses the partition.")
        : form.select("Partition", "partition", partitionOptions([...Array(count).keys()])),
      form.input("Value", "value", { rows: 8, disabled: Boolean(values.tombstone) }, "textarea"),
      form.checkbox("Tombstone: deletes the key in a compacted topic", "tombstone"),
      form.pairs("Headers, one name=value per line", "headers", "content-type=application/json"),
    ];
    function review() {
      const { key } = values;
      const [value, headers] = [values.tombstone ? null : values.value, pairs(values.headers)];
      const all = facts([
        ["Topic", h("b", {}, topic)],
        ["Partition", key ? "Chosen by the key" : values.partition],
        ["Key", shown(key, "none")],
        ["Value", value === null ? badge("warning", "tombstone") : shown(value, "empty")],
      ]);
      async function apply() {
        const partition = key ? 0 : Number(values.partition);
        const sent = await post("produce", { topic, partition, key, value, headers: Object.fromEntries(headers) }, signal);
        const href = messageAt(topic, sent.partition, sent.offset);
        return notice(
          "good",
          "Stored at ",
          h("a", { href }, `offset ${integer(sent.offset)} of partition ${sent.partition}`),
          ".",
        );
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
