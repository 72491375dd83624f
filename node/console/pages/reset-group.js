// The action that resets the offsets of a consumer group or a queue in one topic. A dry run supplies its review.

/** @import { Remote } from "../api.js" */
/** @import { Context } from "../main.js" */
/** @import { Group, Queue, Reset } from "../types.js" */
import { Action } from "../action.js";
import { post } from "../api.js";
import { h } from "../dom.js";
import { digits, epochMs, Form, localTime, OFFSET, partitionOptions, TIME } from "../form.js";
import { integer, plural, UNKNOWN } from "../format.js";
import { Table } from "../table.js";
import { card, notice, problemLines } from "../widgets.js";

const TARGETS = Object.entries({ start: "The oldest message", end: "The end", time: "A time", offset: "An offset" });

/**
 * @param {Context} context
 * @param {string} name
 * @param {Remote<Group | Queue>} group
 */
export function resetGroupAction({ session, signal }, name, group) {
  return new Action(session, "Reset offsets", () => {
    /** @type {{ topic: string, partition: number }[]} */
    const known = group.data?.partitions ?? [];
    const queue = Boolean(group.data?.queue);
    const topics = Map.groupBy(known, (one) => one.topic);
    const [first = ""] = topics.keys();
    const form = new Form({ topic: first, partition: "", to: "start", time: localTime(Date.now() - 3_600_000), offset: "" });
    const { values } = form;
    const fields = () => {
      const partitions = topics.get(values.topic)?.map((one) => one.partition) ?? [];
      if (!partitions.includes(Number(values.partition))) values.partition = "";
      const names = [...topics.keys()].map((topic) => [topic, topic]);
      return [
        first ? form.select("Topic", "topic", names) : form.input("Topic", "topic", { required: true }),
        form.select("Partition", "partition", [["", "All"], ...partitionOptions(partitions)]),
        form.select("Reset to", "to", TARGETS),
        values.to === "time" && form.input("Local time", "time", { ...TIME, required: true }),
        values.to === "offset" && form.input("Offset", "offset", { ...OFFSET, required: true }),
      ];
    };
    async function review() {
      const { topic } = values;
      const to = { time: { time_us: 1000 * epochMs(values.time) }, offset: { offset: digits(values.offset) } }[values.to];
      const request = {
        group: name,
        queue,
        topic,
        partition: values.partition ? Number(values.partition) : null,
        to: to ?? values.to,
      };
      const planned = await post("reset-group", { ...request, dry_run: true }, signal);
      async function apply() {
        const results = await post("reset-group", { ...request, dry_run: false }, signal);
        await group.load();
        const count = results.filter((one) => !one.problem).length;
        return [count > 0 && notice("good", `Reset ${plural(count, "partition")}.`), ...changes(topic, results)];
      }
      const isPossible = planned.every((one) => !one.problem);
      const question =
        isPossible &&
        h(
          "p",
          {},
          "Reset the group ",
          h("b", {}, name),
          " to these offsets?",
          queue && " It forgets which later messages were finished.",
        );
      return { summary: [question, ...changes(topic, planned)], apply: isPossible && apply };
    }
    return { form: fields, review };
  });
}

/**
 * @param {string} topic
 * @param {Reset[]} results
 */
function changes(topic, results) {
  const [failed, moved] = [results.filter((one) => one.problem), results.filter((one) => !one.problem)];
  /** @type {Table<Reset>} */
  const table = new Table(
    [
      { title: "Partition", cell: (one) => `${one.partition}`, sort: (one) => one.partition },
      { title: "Effect", cell: effect },
      { title: "Old offset", numeric: true, cell: (one) => integer(one.from) },
      { title: "New offset", numeric: true, cell: (one) => integer(one.to) },
    ],
    undefined,
    moved.length,
  );
  return [
    failed.length > 0 && notice("bad", h("b", {}, `Cannot reset ${plural(failed.length, "partition")}.`), problemLines(failed)),
    moved.length > 0 && card(topic, null, table.view(moved)),
  ];
}

/** @param {Reset} reset */
function effect({ from, to }) {
  if (from === null) return UNKNOWN;
  const ahead = BigInt(to) - BigInt(from);
  if (ahead === 0n) return "No change";
  return ahead > 0n ? `Skips ${plural(ahead, "message")}` : `Repeats ${plural(-ahead, "message")}`;
}
