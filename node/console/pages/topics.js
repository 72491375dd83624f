// The list of topics.

/** @import { Context } from "../main.js" */
/** @import { Cluster, TopicSummary } from "../types.js" */
import { sparkline } from "../chart.js";
import { h } from "../dom.js";
import { plural, rate, sentence, size } from "../format.js";
import { figures, numeric, Table } from "../table.js";
import { card, code, empty, heading, healthBadge, link, loaded, notice } from "../widgets.js";
import { createTopicAction } from "./create-topic.js";
import { tenantsCard } from "./tenants.js";

/** @param {Context} context */
export function topicsPage(context) {
  const { cluster, history, session } = context;
  const create = createTopicAction(context);
  let showInternal = false;
  /** @type {Table<TopicSummary>} */
  const table = new Table(
    [
      { title: "Name", cell: (topic) => link("topics", topic.name), sort: (topic) => topic.name },
      { title: "Status", cell: (topic) => healthBadge(topic), sort: urgency },
      numeric("Partitions", (topic) => topic.partitions),
      numeric("Replication", (topic) => topic.replication),
      figures("Messages", (topic) => topic.stored_messages),
      figures("Size", (topic) => topic.stored_bytes, size),
      numeric("Consumed", (topic) => history.latest(`bytes_out topic ${topic.name}`), rate),
      numeric("Produced", (topic) => history.latest(`bytes_in topic ${topic.name}`), rate),
      { title: "Trend", cell: (topic) => sparkline(history, `bytes_in topic ${topic.name}`) },
    ],
    (topic, filter) => topic.name.toLowerCase().includes(filter),
  );
  const title = session.user ? "No topics that you may see" : "No topics yet";
  const none = empty(title, "Create one with ", code("imprint topic create NAME"));

  /** @param {Cluster} data */
  function view(data) {
    const topics = data.topics.filter((topic) => showInternal || !topic.internal);
    const omitted = data.topic_count - data.topics.filter((topic) => !topic.internal).length;
    const toggle = h("input", { type: "checkbox", onchange: (event) => (showInternal = event.target.checked) });
    const tools = [h("label.check", {}, toggle, "Show internal topics"), table.search("Filter by name")];
    const notReady = data.details?.not_ready;
    return [
      notReady && notice("warning", "This node is not ready, so the list may be incomplete. ", sentence(notReady)),
      omitted > 0 && notice("info", `This list omits ${plural(omitted, "topic")}. See `, code("imprint topic list")),
      card(plural(topics.length, "topic"), tools, table.view(topics, !notReady && none)),
    ];
  }
  const tenants = tenantsCard(context.signal);
  return () => [heading("Topics", create.view()), loaded(cluster, view), tenants()];
}

/** @param {TopicSummary} topic */
function urgency({ health, refusal }) {
  return refusal || health?.leaderless ? 0 : health?.under_replicated ? 1 : 2;
}
