// One work queue: its backlog over time, its workers, its delivery state and its settings.

/** @import { Context } from "../main.js" */
/** @import { Blocker, Member, Queue, QueuePartition } from "../types.js" */
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { compact, duration, figure, integer } from "../format.js";
import { numeric, Table } from "../table.js";
import { card, empty, facts, link, messageLink, stats, warnings } from "../widgets.js";
import { hostOf } from "./groups.js";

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
    const isOrdered = data.partitions.some((one) => one.ordered);
    const blocking = data.partitions
      .flatMap(({ topic, partition, blockers }) => blockers.map((one) => ({ topic, partition, ...one })))
      .sort((a, b) => b.blocked - a.blocked);
    return [
      warnings(data.problems),
      stats({
        Backlog: figure(data.backlog),
        "In flight": figure(data.in_flight),
        ...(Boolean(data.kept.value) && { Kept: figure(data.kept) }),
        ...(isOrdered && { Blocked: figure(data.blocked) }),
        ...(data.next_due_ms !== null && { "Not due": figure(data.not_due), "Next due in": duration(data.next_due_ms) }),
        Redeliveries: figure(data.redeliveries),
        Workers: integer(data.members.length),
        Coordinator: `Node ${data.coordinator}`,
      }),
      h("div.pair", {}, chart("Backlog over time", history, { Messages: `lag ${name}` }, compact), settings(data)),
      card("Workers", null, workers.view(data.members, empty("No worker is connected"))),
      card(
        "Partitions",
        partitions.search("Filter by topic"),
        partitions.view(data.partitions, empty(`The partitions are ${data.missing}`)),
      ),
      isOrdered &&
        card(
          "Blocked by key order",
          data.blockers > blocking.length &&
            h("span.muted", {}, `${blocking.length} of ${integer(data.blockers)} blocking offsets`),
          blockers.view(
            blocking,
            empty(data.blocked.missing ? `Blocked messages are ${data.blocked.missing}` : "No message is blocked"),
          ),
        ),
    ];
  };
}

/** @param {Queue} queue */
function settings({ settings }) {
  if (!settings) return card("Settings", null, empty("You may not see this queue's settings"));
  const { lock_ms, delivery_limit, max_in_flight, dead_letter_topic, drops_exhausted, backoff_ms, delay_ms, ordered } = settings;
  const kept = settings.keeps_rejected ? "such messages are kept" : "exhausted messages are kept, rejected ones dropped";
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
      ["Dead letters", dead_letter_topic ? link("topics", dead_letter_topic) : drops_exhausted ? "Dropped" : `None; ${kept}`],
    ]),
  );
}
