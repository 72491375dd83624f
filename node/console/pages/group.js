// One consumer group: its lag over time, its members and its committed offsets. A queue has a view of its own.

/** @import { Context } from "../main.js" */
/** @import { Group, GroupPartition, Member, Queue } from "../types.js" */
import { call, Remote } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { compact, duration, figure, integer, ranges, UNKNOWN } from "../format.js";
import { figures, numeric, Table } from "../table.js";
import { badge, card, empty, heading, link, loaded, messageLink, stats, warnings } from "../widgets.js";
import { deleteGroupAction } from "./delete-group.js";
import { groupBadge, hostOf } from "./groups.js";
import { queueView } from "./queue.js";
import { resetGroupAction } from "./reset-group.js";

/**
 * @param {Context} context
 * @param {string} name
 */
export function groupPage(context, name) {
  const { history, signal } = context;
  const group = new Remote(() => call("group", { name }, signal)).follow(signal);
  const [reset, remove] = [resetGroupAction(context, name, group), deleteGroupAction(context, name)];
  const queue = queueView(history, name);
  /** @param {Member} member */
  const owned = (member) => (group.data?.queue === false ? group.data.partitions.filter((one) => one.owner === member.id) : []);
  /** @param {string} id */
  const memberName = (id) => group.data?.members.find((member) => member.id === id)?.static_name || id;

  /** @type {Table<Member>} */
  const members = new Table([
    { title: "Member", cell: (member) => h("b.name", { title: member.id }, memberName(member.id)) },
    { title: "Client", cell: (member) => h("span.name", {}, member.client) },
    { title: "Host", cell: hostOf },
    { title: "Assignment", cell: (member) => assignment(owned(member)) },
    figures("Lag", (member) => member.lag),
    numeric("Since heartbeat", (member) => member.last_heartbeat_ms ?? NaN, duration),
  ]);
  /** @type {Table<GroupPartition>} */
  const offsets = new Table(
    [
      { title: "Topic", cell: (one) => link("topics", one.topic), sort: (one) => one.topic },
      { title: "Partition", cell: (one) => `${one.partition}`, sort: (one) => one.partition },
      { title: "Member", cell: (one) => h("span.name", {}, memberName(one.owner) || UNKNOWN), sort: (one) => one.owner },
      { title: "Committed offset", numeric: true, cell: (one) => messageLink(one.topic, one.partition, one.committed) },
      { title: "High watermark", numeric: true, cell: (one) => integer(one.end) },
      figures("Lag", (one) => one.lag),
      numeric("Oldest unread", (one) => one.lag_ms || NaN, duration),
    ],
    (one, filter) => `${one.topic} ${memberName(one.owner)}`.toLowerCase().includes(filter),
  );

  /** @param {Group} data */
  function view(data) {
    return [
      warnings(data.problems),
      stats({
        Lag: figure(data.lag),
        "Oldest unread": figure(data.oldest_ms, duration),
        Members: integer(data.members.length),
        Generation: integer(data.generation),
        Coordinator: `Node ${data.coordinator}`,
      }),
      chart("Lag over time", history, { Messages: `lag ${name}` }, compact),
      card("Members", null, members.view(data.members, empty("No consumer is connected"))),
      card(
        "Offsets",
        offsets.search("Filter by topic or member"),
        offsets.view(data.partitions, empty(data.missing ? `The offsets are ${data.missing}` : "No committed offsets")),
      ),
    ];
  }
  const actions = () =>
    group.data && [
      reset.view(!group.data.may_reset && "Needs the read right"),
      remove.button(!group.data.may_delete && "Needs the admin right"),
    ];
  return () => [
    heading(name, group.data && badges(group.data), actions()),
    remove.dialog(),
    loaded(group, (data) => (data.queue ? queue(data) : view(data))),
  ];
}

/** @param {Group | Queue} group */
function badges(group) {
  if (group.queue) return [groupBadge(group.members.length), badge("neutral", "Queue")];
  const { members, partitions, kafka_state } = group;
  const rebalancing = /Rebalance|Reconciling/.test(kafka_state) || partitions.some((one) => one.rebalancing);
  return [rebalancing ? badge("info", "Rebalancing") : groupBadge(members.length), kafka_state && badge("neutral", "Kafka")];
}

/** @param {GroupPartition[]} partitions */
function assignment(partitions) {
  return [...Map.groupBy(partitions, (one) => one.topic)].map(([topic, some]) =>
    h("div.name", {}, `${topic}: ${ranges(some.map((one) => one.partition))}`),
  );
}
