// The action that resets the offsets of a consumer group or a queue in one topic.

/** @import { Remote } from "../api.js" */
/** @import { Context } from "../main.js" */
/** @import { Column } from "../table.js" */
/** @import { Group, Queue, Reset } from "../types.js" */
import { Action, planned } from "../action.js";
import { h } from "../dom.js";
import { digits, epochMs, Form, localTime, OFFSET, partitionOptions, TIME } from "../form.js";
import { integer, plural, UNKNOWN } from "../format.js";
import { Table } from "../table.js";
import { card, notice, problemLines } from "../widgets.js";

const TARGETS = Object.entries({
  start: "The oldest message",
  end: "The end",
  time: "A time",
  offset: "An offset",
  shift: "The present offset, shifted",
});
const SHIFT = { pattern: "\\s*[+\\-]?(\\d,?){1,15}\\s*", title: "A number of offsets, such as +1 or -100" };
const CLOCKS = Object.entries({ server: "Server time: the append", record: "Record time: the producer's, as in Kafka" });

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
    const time = localTime(Date.now() - 3_600_000);
    const form = new Form({ topic: first, partition: "", to: "start", time, clock: "server", offset: "", shift: "" });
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
        values.to === "time" && form.select("Clock", "clock", CLOCKS),
        values.to === "offset" && form.input("Offset", "offset", { ...OFFSET, required: true }),
        values.to === "shift" && form.input("Shift by", "shift", { ...SHIFT, required: true }),
      ];
    };
    function review() {
      const { topic } = values;
      const to = {
        time: { time_us: 1000 * epochMs(values.time) },
        offset: { offset: digits(values.offset) },
        shift: { shift: Number(digits(values.shift)) },
      }[values.to];
      const request = {
        group: name,
        queue,
        topic,
        partition: values.partition ? Number(values.partition) : null,
        to: to ?? values.to,
        by_record_time: values.clock === "record",
      };
      /** @param {Reset[]} results */
      async function done(results) {
        await group.load();
        const count = results.filter((one) => !one.problem).length;
        return [count > 0 && notice("good", `Reset ${plural(count, "partition")}.`), ...changes(topic, results)];
      }
      return planned({ reset_group: request }, signal, done, (resets) => changes(topic, resets));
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
  const clocksDiffer = moved.some((one) => one.by_record_time !== null && one.by_record_time !== one.by_server_time);
  /** @type {Column<Reset>[]} */
  const clocks = [
    { title: "By server time", numeric: true, cell: (one) => integer(one.by_server_time) },
    { title: "By record time", numeric: true, cell: (one) => integer(one.by_record_time) },
  ];
  /** @type {Table<Reset>} */
  const table = new Table(
    [
      { title: "Partition", cell: (one) => `${one.partition}`, sort: (one) => one.partition },
      { title: "Effect", cell: effect },
      { title: "Old offset", numeric: true, cell: (one) => integer(one.from) },
      { title: "New offset", numeric: true, cell: (one) => integer(one.to) },
      ...(clocksDiffer ? clocks : []),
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
function effect({ replayed, skipped }) {
  if (replayed === null || skipped === null) return UNKNOWN;
  if (replayed && skipped) return `Repeats ${plural(replayed, "message")}, skips ${plural(skipped, "message")}`;
  if (replayed) return `Repeats ${plural(replayed, "message")}`;
  return skipped ? `Skips ${plural(skipped, "message")}` : "No change";
}
