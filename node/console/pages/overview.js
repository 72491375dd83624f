// The cluster: what needs attention, its traffic and its nodes.

/** @import { Content, View } from "../dom.js" */
/** @import { Context } from "../main.js" */
/** @import { Cluster, ClusterNode, Details, Report } from "../types.js" */
import { call, Remote } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { compact, duration, figure, integer, plural, rate, sentence, size, UNKNOWN } from "../format.js";
import { sum } from "../history.js";
import { numeric, Table } from "../table.js";
import { badge, card, code, empty, heading, loaded, meter, notice, route, stats } from "../widgets.js";

const MAX_FINDINGS = 20;
/** More findings with one code are folded. */
const MAX_ALIKE = 3;
const CHECK_EVERY_MS = 5000;
const DISK_TONES = /** @type {const} */ ({ enough: "info", low: "warning", full: "bad" });

/** @param {Context} context */
export function overviewPage({ cluster, history, signal }) {
  /** @type {Remote<Report> | undefined} */
  let health;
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
    health ??= new Remote(() => call("health", { keys: `${!health?.data}` }, signal)).follow(signal, CHECK_EVERY_MS);
    const id = data.id && h("span.muted.aside", { title: data.id }, `Cluster ${data.id.slice(0, 8)}`);
    return [
      heading("Overview", !cluster.error && verdict(health), id),
      health.error ? notice("warning", sentence(health.error.message)) : health.data && attention(health.data, details),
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
function totals({ topics, topic_count, partition_count }, { nodes, messages, bytes }) {
  const internal = sum(topics.map((topic) => (topic.internal ? topic.partitions : 0)));
  return stats({
    "Nodes up": `${nodes.filter((node) => node.alive).length} of ${nodes.length}`,
    Topics: integer(topic_count),
    Partitions: [integer(partition_count), internal > 0 && h("small", {}, ` + ${internal} internal`)],
    Messages: figure(messages, compact),
    "Size before replication": figure(bytes, size),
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

/** @param {Remote<Report>} health */
function verdict({ data, error }) {
  if (error || !data) return badge("neutral", error ? "Health unknown" : "Checking");
  return data.problems.length ? badge("bad", "Unhealthy") : badge("good", "Healthy");
}

/**
 * @param {Report} health
 * @param {Details} details
 */
function attention({ findings }, { moves, joining }) {
  const notes = joining.map((id) => `node ${id} was added and has not started yet`);
  if (moves) notes.push(`${plural(moves, "partition")} moving: see \`imprint cluster moves\``);
  const problemsFirst = findings.toSorted((one, other) => one.severity.localeCompare(other.severity));
  /** @type {(one: Report["findings"][0], ...rest: Content[]) => View} */
  const item = ({ severity, text, more, ...one }, ...rest) => {
    const line = sentence(more ? `${text} (and ${integer(more)} more)` : text);
    return h(`li.${severity === "problem" ? "bad" : "warning"}`, { title: one.remedy }, line, " ", code(one.code), ...rest);
  };
  // One dead node is a finding for each of its topics.
  const kinds = [...Map.groupBy(problemsFirst, (one) => `${one.severity} ${one.code}`).values()];
  const lines = kinds.flatMap((alike) => (alike.length > MAX_ALIKE ? [alike] : alike.map((one) => [one])));
  const items = lines.map(([first, ...rest]) => {
    if (rest.length === 0) return item(first);
    const count = rest.reduce((sum, one) => sum + 1 + one.more, 0);
    const folded = rest.map((one) => item(one));
    return item(
      first,
      h("details", {}, h("summary", {}, `and ${integer(count)} more of this kind`), h("ul.findings", {}, folded)),
    );
  });
  items.push(...notes.map((text) => h("li.info", {}, sentence(text))));
  const more = [...lines, ...notes].slice(MAX_FINDINGS).flat().length;
  const footer = more > 0 && h("footer", {}, `and ${more} more: see `, code("imprint cluster health"));
  return items.length > 0 && card("Needs attention", null, h("ul.findings", {}, items.slice(0, MAX_FINDINGS)), footer);
}
