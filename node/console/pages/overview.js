// The cluster: what needs attention, its traffic and its nodes.

/** @import { Content } from "../dom.js" */
/** @import { Context } from "../main.js" */
/** @import { Cluster, ClusterNode, Details } from "../types.js" */
/** @import { Tone } from "../widgets.js" */
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { compact, duration, integer, plural, rate, sentence, size, UNKNOWN } from "../format.js";
import { sum } from "../history.js";
import { numeric, Table } from "../table.js";
import { badge, card, code, empty, heading, link, loaded, meter, route, stats } from "../widgets.js";
import { stored, threeReplicasHint } from "./topics.js";

/** @typedef {[tone: Tone, problem: string, hint?: Content]} Finding */

const MAX_FINDINGS = 20;
const MAX_TOPIC_LINKS = 5;
const DISK_TONES = /** @type {const} */ ({ enough: "info", low: "warning", full: "bad" });

/** @param {Context} context */
export function overviewPage({ cluster, history }) {
  /** @type {Table<ClusterNode>} */
  const nodes = new Table([
    { title: "Node", cell: (node) => h("a", { href: route("nodes", node.id) }, `Node ${node.id}`) },
    { title: "Status", cell: (node) => nodeBadges(node, cluster.data?.details?.controller) },
    { title: "Addresses", cell: addresses },
    { title: "Version", cell: (node) => node.version },
    numeric("Leaders", (node) => (node.activity ? node.leaders : NaN)),
    numeric("Replicas", (node) => node.replicas),
    numeric("Produced", (node) => history.latest(`bytes_in node ${node.id}`), rate),
    numeric("Consumed", (node) => history.latest(`bytes_out node ${node.id}`), rate),
    { title: "Disk", cell: diskUsage },
  ]);

  /** @param {Cluster} data */
  function view(data) {
    const { details } = data;
    if (!details) {
      const topics = h("a", { href: route("topics") }, "See your topics");
      return [heading("Overview"), h("div.card", {}, empty("The overview needs the describe right on the cluster", topics))];
    }
    const found = findings(data, details);
    const id = data.id && h("span.muted.aside", { title: data.id }, `Cluster ${data.id.slice(0, 8)}`);
    return [
      heading("Overview", !cluster.error && verdict(details, found), id),
      found.length > 0 && attention(found),
      totals(data, details),
      h(
        "div.pair",
        {},
        chart("Throughput", history, { Produced: "bytes_in", Consumed: "bytes_out" }, rate),
        chart("Commit latency", history, { p50: "commits p50", p99: "commits p99" }, duration),
        chart("Messages per second", history, { Produced: "messages_in" }, compact),
        chart("Disk sync latency", history, { p50: "syncs p50", p99: "syncs p99" }, duration),
      ),
      card("Nodes", null, nodes.view(details.nodes, empty("No node has registered yet"))),
    ];
  }
  return () => loaded(cluster, view);
}

/**
 * @param {Cluster} cluster
 * @param {Details} details
 */
function totals({ topics, topic_count, partition_count }, { nodes }) {
  const own = topics.filter((topic) => !topic.internal).map(stored);
  const internal = sum(topics.map((topic) => (topic.internal ? topic.partitions : 0)));
  return stats({
    "Nodes up": `${nodes.filter((node) => node.alive).length} of ${nodes.length}`,
    Topics: integer(topic_count),
    Partitions: [integer(partition_count), internal > 0 && h("small", {}, ` + ${internal} internal`)],
    Messages: compact(sum(own.map((topic) => topic.messages))),
    "Size before replication": size(sum(own.map((topic) => topic.bytes))),
  });
}

/**
 * @param {ClusterNode} node
 * @param {string | undefined} controller
 */
export function nodeBadges(node, controller) {
  return [
    node.alive ? badge("good", "Up") : badge("bad", "Down"),
    node.alive && node.id === controller && badge("neutral", "Controller"),
    node.drained && badge("info", "Drained"),
    node.leaving && badge("info", "Leaving"),
  ];
}

/** @param {ClusterNode} node */
function addresses({ address, kafka, rack }) {
  const listeners = Object.values(kafka).map((at) => h("div", {}, at, h("span.muted", {}, " Kafka")));
  return [h("div", {}, address, h("span.muted", {}, " gRPC", rack && ` · ${rack}`)), ...listeners];
}

/** @param {ClusterNode} node */
function diskUsage({ disk, alive }) {
  if (!disk || !alive) return UNKNOWN;
  return meter(DISK_TONES[disk.state], 1 - disk.free / disk.total, `${size(disk.free)} free`);
}

/**
 * @param {Details} details
 * @param {Finding[]} found
 */
function verdict(details, found) {
  if (details.not_ready) return badge("bad", "Not ready");
  if (details.health?.leaderless) return badge("bad", "Partly unavailable");
  return found.some(([tone]) => tone !== "info") ? badge("warning", "Degraded") : badge("good", "Healthy");
}

/** @param {Finding[]} found */
function attention(found) {
  const sorted = ["bad", "warning", "info"].flatMap((severity) => found.filter(([tone]) => tone === severity));
  const items = sorted.map(([tone, problem, hint]) => h(`li.${tone}`, {}, h("b", {}, problem), " ", h("span.muted", {}, hint)));
  const more = items.splice(MAX_FINDINGS).length;
  return card("Needs attention", null, h("ul.findings", {}, items), more > 0 && h("footer", {}, `and ${more} more`));
}

/**
 * @param {Cluster} cluster
 * @param {Details} details
 */
function findings(cluster, { nodes, health, not_ready, moves, joining }) {
  /** @param {"leaderless" | "under_replicated"} state */
  const affected = (state) => {
    const topics = cluster.topics.filter((topic) => topic.health?.[state]);
    const more = topics.splice(MAX_TOPIC_LINKS).length;
    const links = topics.flatMap((topic, at) => [at ? ", " : "In ", link("topics", topic.name)]);
    return [...links, more > 0 && ` and ${more} more`];
  };
  const found = nodes.flatMap((node) => [...nodeFindings(node)]);
  if (not_ready) found.unshift(["bad", "This node is not ready.", sentence(not_ready)]);
  if (health?.leaderless) {
    found.push(["bad", `${plural(health.leaderless, "partition")} without a leader.`, affected("leaderless")]);
  }
  if (health?.under_replicated) {
    found.push(["warning", `${plural(health.under_replicated, "under-replicated partition")}.`, affected("under_replicated")]);
  }
  for (const problem of new Set(nodes.flatMap((node) => node.activity?.problems ?? []))) {
    found.push(["warning", sentence(problem)]);
  }
  for (const { name } of cluster.topics.filter((topic) => topic.replication === 2 && !topic.internal)) {
    found.push(["info", `Topic ${name} has two replicas, which survive no failure.`, threeReplicasHint(name)]);
  }
  if (moves) found.push(["info", `${plural(moves, "partition")} moving.`, ["See ", code("imprint cluster moves")]]);
  for (const id of joining) found.push(["info", `Node ${id} was added and has not started yet.`]);
  return found;
}

/**
 * @param {ClusterNode} node
 * @returns {Generator<Finding>}
 */
function* nodeFindings({ id, alive, activity, disk, drained, leaving }) {
  if (drained) yield ["info", `Node ${id} is drained.`, ["After maintenance, run ", code(`imprint member undrain ${id}`)]];
  if (leaving) yield ["info", `Node ${id} is being removed.`, ["See ", code("imprint member list")]];
  if (!alive) {
    yield ["bad", `Node ${id} is down.`, "Start it, or check its network."];
    return;
  }
  if (!activity) {
    yield ["warning", `Node ${id} reports no figures.`, "It is overloaded or runs an older release. The charts leave it out."];
  }
  if (disk?.cause) {
    yield [DISK_TONES.full, `Node ${id} has a full disk: ${disk.cause}.`, "Delete files or raise the limit."];
  } else if (disk && disk.state !== "enough") {
    const state = disk.state === "full" ? "out of" : "low on";
    yield [DISK_TONES[disk.state], `Node ${id} is ${state} disk space.`, "Add space, trim a topic or shorten its retention."];
  }
  if (disk?.slow) yield ["warning", `Node ${id} has a slow disk.`, "A write or sync is taking too long."];
}
