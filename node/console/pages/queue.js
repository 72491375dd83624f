// One work queue: its backlog over time, its workers, its delivery state and its settings.

/** @import { Context } from "../main.js" */
/** @import { Blocker, Member, Queue, QueuePartition } from "../types.js" */
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { compact, duration, integer, plural } from "../format.js";
import { sum } from "../history.js";
import { numeric, Table } from "../table.js";
import { card, empty, facts, link, messageLink, notice, stats } from "../widgets.js";
import { hostOf } from "./groups.js";

/** One cause often affects every partition. */
const MAX_WARNINGS = 3;

/** @type {Record<Blocker["state"], string>} */
const STATES = {
  AVAILABLE: "Waiting for a worker",
  IN_FLIGHT: "In flight",
  WAITING: "Waiting for a retry",
  DEAD_LETTER_PENDING: "Waiting for its dead letter",
};

/**
 * @param {Context["history"]} history
 * @param {string} name
 */
export function queueView(history, name) {
  /** @type {Table<Member>} */
  const workers = new Table([
    { title: "Worker", cell: (member) => h("b.name", {}, member.id) },
    { title: "Client", cell: (member) => h("span.name", {}, member.client) },
    { title: "Host", cell: hostOf },
    numeric("Since heartbeat", (member) => member.last_heartbeat_ms ?? NaN, duration),
  ]);
  /** @type {Table<QueuePartition>} */
  const partitions = new Table(
    [
      { title: "Topic", cell: (one) => link("topics", one.topic), sort: (one) => one.topic },
      { title: "Partition", cell: (one) => `${one.partition}`, sort: (one) => one.partition },
      { title: "Oldest unfinished", numeric: true, cell: (one) => messageLink(one.topic, one.partition, one.start) },
      numeric("Backlog", (one) => one.backlog ?? NaN),
      numeric("In flight", (one) => one.in_flight),
      numeric("Waiting", (one) => one.waiting),
      numeric("Delayed", (one) => one.delayed ?? NaN),
      numeric("Redeliveries", (one) => one.redeliveries),
      numeric("Accepted", (one) => one.accepted),
      numeric("Rejected", (one) => one.rejected),
      numeric("Exhausted", (one) => one.exhausted),
      numeric("Kept", (one) => one.kept),
      { title: "First kept", numeric: true, cell: (one) => messageLink(one.topic, one.partition, one.first_kept) },
    ],
    (one, filter) => one.topic.toLowerCase().includes(filter),
  );
  /** @type {Table<Blocker & { topic: string, partition: number }>} */
  const blockers = new Table([
    { title: "Topic", cell: (one) => link("topics", one.topic), sort: (one) => one.topic },
    { title: "Partition", cell: (one) => `${one.partition}`, sort: (one) => one.partition },
    numeric("Blocked", (one) => one.blocked),
    { title: "Behind offset", numeric: true, cell: (one) => messageLink(one.topic, one.partition, one.offset) },
    { title: "Which is", cell: (one) => STATES[one.state] },
  ]);

  /** @param {Queue} data */
  return (data) => {
    /** @param {(one: QueuePartition) => number | null} of */
    const total = (of) => integer(sum(data.partitions.map((one) => of(one) ?? 0)));
    const unknown = data.partitions.filter((one) => one.start !== null && one.backlog === null).length;
    const stuck = data.partitions.find((one) => one.dead_letter_error);
    const dropped = sum(data.partitions.map((one) => one.dropped));
    const kept = sum(data.partitions.map((one) => one.kept));
    const trimmed = sum(data.partitions.map((one) => one.trimmed));
    const warnings = data.partitions.flatMap((one) => one.warnings.map((text) => `${one.topic}/${one.partition}: ${text}.`));
    const nextDue = data.partitions.reduce((least, one) => Math.min(least, one.next_due_ms ?? Infinity), Infinity);
    const isOrdered = data.partitions.some((one) => one.ordered);
    const blocking = data.partitions
      .flatMap(({ topic, partition, blockers }) => blockers.map((one) => ({ topic, partition, ...one })))
      .sort((a, b) => b.blocked - a.blocked);
    return [
      trimmed > 0 && notice("warning", `${plural(trimmed, "unfinished message")} removed by retention or a trim.`),
      warnings.length > 0 && notice("warning", warnings.slice(0, MAX_WARNINGS).join(" ")),
      kept > 0 &&
        notice(
          "warning",
          `${plural(kept, "message")} kept after too many failed deliveries. "imprint group retry" delivers them again.`,
        ),
      dropped > 0 &&
        notice("warning", `${plural(dropped, "message")} dropped at the delivery limit, or removed from the topic while kept.`),
      unknown > 0 && notice("warning", `The backlog of ${plural(unknown, "unavailable partition")} is unknown.`),
      stuck && notice("warning", `Dead letters cannot be written: ${stuck.dead_letter_error}`),
      stats({
        Backlog: total((one) => one.backlog),
        "In flight": total((one) => one.in_flight),
        ...(kept > 0 && { Kept: integer(kept) }),
        ...(isOrdered && { Blocked: total((one) => one.blocked) }),
        ...(nextDue < Infinity && {
          "Not due": total((one) => one.waiting + (one.delayed ?? 0)),
          "Next due in": duration(nextDue),
        }),
        Redeliveries: total((one) => one.redeliveries),
        Workers: integer(data.members.length),
        Coordinator: `Node ${data.coordinator}`,
      }),
      h("div.pair", {}, chart("Backlog over time", history, { Messages: `lag ${name}` }, compact), settings(data)),
      card("Workers", null, workers.view(data.members, empty("No worker is connected"))),
      card("Partitions", partitions.search("Filter by topic"), partitions.view(data.partitions, empty("No partitions"))),
      isOrdered && card("Blocked by key order", null, blockers.view(blocking, empty("No message is blocked"))),
    ];
  };
}

/** @param {Queue} queue */
function settings({ settings }) {
  if (!settings) return card("Settings", null, empty("You may not see this queue's settings"));
  const { lock_ms, delivery_limit, max_in_flight, dead_letter_topic, drops_exhausted, backoff_ms, delay_ms, ordered } = settings;
  return card(
    "Settings",
    null,
    facts([
      ["Lock time", duration(lock_ms)],
      ["Delivery limit", integer(delivery_limit)],
      ["Backoff", backoff_ms.map((pause) => duration(pause)).join(", ") || "None"],
      ["Delay", delay_ms ? duration(delay_ms) : "None"],
      ["Order", ordered ? "By key" : "None"],
      ["In flight per partition", integer(max_in_flight)],
      [
        "Dead letters",
        dead_letter_topic
          ? link("topics", dead_letter_topic)
          : drops_exhausted
            ? "Dropped"
            : "None; exhausted messages are kept, rejected ones dropped",
      ],
    ]),
  );
}
