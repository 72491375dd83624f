// The list of consumer groups and queues. A queue's lag is its backlog.

/** @import { Context } from "../main.js" */
/** @import { GroupSummary, Member } from "../types.js" */
import { pages, Remote } from "../api.js";
import { sparkline } from "../chart.js";
import { h } from "../dom.js";
import { integer, plural, UNKNOWN } from "../format.js";
import { figures, numeric, Table } from "../table.js";
import { badge, card, code, empty, heading, link, loaded, notice } from "../widgets.js";

/** @param {number} members */
export function groupBadge(members) {
  return members > 0 ? badge("good", "Active") : badge("neutral", "No members");
}

/** @param {number} count */
function keptBadge(count) {
  return count > 0 && badge("warning", `${integer(count)} kept`);
}

/** @param {Member} member */
export function hostOf({ host }) {
  return host.replace(/^\//, "") || UNKNOWN;
}

/** @param {Context} context */
export function groupsPage({ cluster, history, session, signal }) {
  const list = new Remote(() => pages("groups", (page) => page.groups, signal)).follow(signal);

  /** @param {GroupSummary} group */
  const sampled = ({ name, queue }) =>
    cluster.data?.lags.find((lag) => lag.group === name) ?? {
      topics: [],
      kept: 0,
      lag: {
        value: null,
        missing: cluster.data?.all_report === false ? "unavailable" : queue ? "without a position yet" : "not sampled",
      },
    };
  /** @param {GroupSummary} group */
  const topics = (group) => sampled(group).topics.flatMap((topic, at) => [at > 0 && ", ", link("topics", topic)]);
  /** @type {Table<GroupSummary>} */
  const table = new Table(
    [
      { title: "Name", cell: (group) => link("groups", group.name), sort: (group) => group.name },
      { title: "Type", cell: (group) => (group.queue ? "Queue" : "Consumer"), sort: (group) => Number(group.queue) },
      { title: "Status", cell: (group) => [groupBadge(group.members), " ", keptBadge(sampled(group).kept)] },
      { title: "Topics", cell: (group) => h("span.name", {}, topics(group)) },
      numeric("Members", (group) => group.members),
      figures("Lag", (group) => sampled(group).lag),
      { title: "Trend", cell: (group) => sparkline(history, `lag ${group.name}`) },
    ],
    (group, filter) => group.name.toLowerCase().includes(filter),
  );
  const title = session.user ? "No consumer groups that you may see" : "No consumer groups yet";
  const none = empty(title, "Start one with ", code("imprint consume TOPIC --group NAME"));

  /** @param {{ items: GroupSummary[], isCut: boolean }} data */
  const view = ({ items: groups, isCut }) => [
    isCut && notice("info", "This list omits further groups. See ", code("imprint group list")),
    card(plural(groups.length, "group"), table.search("Filter by name"), table.view(groups, none)),
  ];
  return () => [heading("Consumer groups"), loaded(list, view)];
}
