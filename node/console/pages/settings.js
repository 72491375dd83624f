// The settings in force, of a topic, a node or the cluster.

/** @import { Content } from "../dom.js" */
/** @import { Context } from "../main.js" */
/** @import { ClusterNode, ClusterSetting, NodeSetting, Responses, Topic, TopicSetting } from "../types.js" */
import { call, Remote } from "../api.js";
import { h } from "../dom.js";
import { sentence } from "../format.js";
import { Table } from "../table.js";
import { badge, card, code, empty, facts, heading, loaded, notice } from "../widgets.js";
import { changeClusterAction } from "./change-cluster.js";
import { changeSettingsAction, deleteTopicAction } from "./change-topic.js";
import { nodeBadges } from "./overview.js";
import { topicHeading } from "./topic.js";

/** @typedef {{ name: string, alias?: string | null, value: string, origin: string, meaning: string }} Row */

/** @param {string} text With code between backticks. */
function withCode(text) {
  return text.split("`").map((part, at) => (at % 2 ? code(part) : part));
}

/** Those that are set come first. */
function settingsCard() {
  /** @type {Table<Row>} */
  const table = new Table(
    [
      {
        title: "Setting",
        cell: (row) => [h("b.data", {}, row.name), row.alias && h("div.muted.data", { title: "Kafka's name" }, row.alias)],
        sort: (row) => row.name,
      },
      { title: "Value", cell: (row) => h(row.value ? "span.name.data" : "span.muted", {}, row.value || "not set") },
      { title: "Source", cell: (row) => (row.origin ? h("span.name", {}, row.origin) : h("span.muted", {}, "default")) },
      { title: "Meaning", cell: (row) => h("div.name.muted.meaning", {}, withCode(row.meaning)) },
    ],
    (row, filter) => `${row.name} ${row.alias ?? ""} ${row.value} ${row.origin || "default"}`.toLowerCase().includes(filter),
  );
  return (/** @type {Row[]} */ rows) => {
    const sorted = rows.toSorted((a, b) => Number(!a.origin) - Number(!b.origin));
    return card("Effective settings", table.search("Filter by name or value"), table.view(sorted));
  };
}

/**
 * @param {Context} context
 * @param {string} name
 */
export function topicSettingsPage(context, name) {
  const topic = new Remote(() => call("topic", { name }, context.signal)).follow(context.signal);
  const [head, settings] = [topicHeading(context, name, "settings"), settingsCard()];
  /** @type {(one: TopicSetting) => Row} */
  const row = ({ kafka, is_set, ...one }) => ({ ...one, alias: kafka, origin: is_set ? "topic" : "" });
  const hidden = h("div.card", {}, empty("Not allowed", "The settings need DESCRIBE_CONFIGS on this topic."));
  const [change, remove] = [changeSettingsAction(context, name, topic), deleteTopicAction(context, name)];
  /** @param {Topic} data */
  const view = ({ effective, may_configure, may_delete }) => [
    !name.startsWith("@") &&
      h(
        "div.buttons",
        {},
        change.view(!may_configure && "Needs the admin right"),
        remove.button(!may_delete && "Needs the admin right"),
      ),
    effective ? settings(effective.map(row)) : hidden,
  ];
  return () => [head(), loaded(topic, view), remove.dialog()];
}

/**
 * @param {Context} context
 * @param {string} id
 */
export function nodePage({ cluster, signal }, id) {
  const described = new Remote(() => call("node", { id }, signal)).follow(signal);
  const settings = settingsCard();
  /** @param {{ not_ready: string, settings: NodeSetting[] }} data */
  const view = (data) => [
    data.not_ready && notice("warning", "This node is not ready. ", sentence(data.not_ready)),
    settings(data.settings),
  ];
  return () => {
    const details = cluster.data?.details;
    const node = details?.nodes.find((node) => node.id === id);
    const badges = node && [...nodeBadges(node, details?.controller), badge("neutral", `Version ${node.version}`)];
    return [heading(`Node ${id}`, badges), node && addresses(node), loaded(described, view)];
  };
}

const SOURCES = {
  command: "a command",
  nodes: "all nodes",
  default: "",
  earlier: "all nodes, earlier",
  highest: "the highest of the nodes",
  node: "this node",
};

/** @param {Context} context */
export function clusterSettingsPage(context) {
  const config = new Remote(() => call("cluster-config", {}, context.signal)).follow(context.signal);
  const [settings, change] = [settingsCard(), changeClusterAction(context, config)];
  /** @type {(one: ClusterSetting) => Row} */
  const row = ({ kafka, source, node_values, ...one }) => {
    const own = source === "command" ? [] : Object.entries(node_values).map(([id, value]) => `node ${id} has ${value || "none"}`);
    return { ...one, alias: kafka, origin: [SOURCES[source], ...own].join("; ") };
  };
  /** @param {Responses["cluster-config"]} data */
  const view = (data) => [
    data.may_be_stale && notice("warning", "This node does not reach the controller, so these may be out of date."),
    h("div.buttons", {}, change.view(!data.may_configure && "Needs the admin right")),
    settings(data.settings.map(row)),
  ];
  return () => [heading("Cluster settings"), loaded(config, view)];
}

/** @param {ClusterNode} node */
function addresses({ address, kafka }) {
  /** @type {[string, Content][]} */
  const listeners = Object.entries(kafka).map(([name, at]) => [
    name === "default" ? "Kafka" : `Kafka (${name})`,
    h("span.data", {}, at),
  ]);
  if (listeners.length === 0) listeners.push(["Kafka", h("span.muted", {}, "No listener: see kafka.listeners")]);
  return card("Advertised addresses", null, facts([["gRPC", h("span.data", {}, address)], ...listeners]));
}
