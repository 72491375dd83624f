// One topic: the map of its replicas, their lag and moves, and the check that they are identical.

/** @import { Content } from "../dom.js" */
/** @import { Context } from "../main.js" */
/** @import { Move, Partition, Replica, Topic, Verification } from "../types.js" */
import { call, Remote } from "../api.js";
import { chart } from "../chart.js";
import { h } from "../dom.js";
import { clock, duration, figure, integer, plural, rate, sentence, size, UNKNOWN } from "../format.js";
import { sum } from "../history.js";
import { numeric, Table } from "../table.js";
import {
  badge,
  card,
  facts,
  heading,
  healthBadge,
  link,
  loaded,
  meter,
  navigation,
  notice,
  problemLines,
  route,
  stats,
} from "../widgets.js";
import { topicClients } from "./clients.js";
import { produceAction } from "./produce.js";
import { tenantsCard } from "./tenants.js";

/** With more partitions, the map's cells are small and have no numbers. */
const MAX_NUMBERED = 64;
const ROLES = {
  leader: "Leader",
  follower: "In sync",
  lagging: "Not in sync",
  incoming: "Moving in",
  damaged: "Damaged",
  offline: "Offline",
};
/** The most urgent is first. */
const STATES = /** @type {const} */ ({
  "No leader": "bad",
  Damaged: "bad",
  "Under-replicated": "warning",
  Moving: "info",
  Healthy: "good",
});

/** @typedef {Partition & { move: Move | undefined }} Row */

/**
 * @param {Context} context
 * @param {string} name
 * @param {...string} tab
 */
export function topicHeading(context, name, ...tab) {
  const { cluster } = context;
  const produce = produceAction(context, name);
  const at = (/** @type {string[]} */ ...tab) => route("topics", name, ...tab);
  const tabs = { Partitions: at(), Messages: at("messages"), Search: at("search"), Settings: at("settings") };
  return () => {
    const summary = cluster.data?.topics.find((topic) => topic.name === name);
    return heading(
      name,
      summary && !cluster.error && healthBadge(summary),
      summary && !summary.internal && produce.view(!summary.may_write && "Needs the write right"),
      navigation("Topic", tabs, at(...tab)),
    );
  };
}

/**
 * @param {Context} context
 * @param {string} name
 */
export function topicPage(context, name) {
  const { cluster, history, signal } = context;
  const topic = new Remote(() => call("topic", { name }, signal)).follow(signal);
  const verification = new Remote(async () => verdict(await call("verify", { name }, signal)));
  const [partitions, moves, tiers] = [partitionTable(name), moveTable(), tierTable()];
  const clients = topicClients(context, name);
  const tenant = tenantsCard(signal, name);
  const traffic = { Produced: `bytes_in topic ${name}`, Consumed: `bytes_out topic ${name}` };

  /** @param {Topic} data */
  function view(data) {
    const moving = new Map(data.moves.map((move) => [move.partition, move]));
    const rows = data.partitions.map((partition) => ({ ...partition, move: moving.get(partition.index) }));
    const obstacle = !data.may_verify ? "Needs the admin right on this topic" : data.replication === 1 && "Only one replica";
    const verify = [
      h("span.muted", {}, obstacle),
      h("button.primary", { disabled: Boolean(obstacle), onclick: () => verification.load() }, "Verify replicas"),
    ];
    const { busy, error } = verification;
    const outcome = error ? notice("bad", sentence(error.message)) : verification.data;
    const groups = cluster.data?.lags.filter((lag) => lag.topics.includes(name)) ?? [];
    const isTiered = data.settings.tiered === "true" || rows.some((row) => row.tier?.remote_bytes);
    const refusal = cluster.data?.topics.find((one) => one.name === name)?.refusal;
    return [
      refusal && notice("bad", sentence(refusal)),
      data.warning && notice("warning", sentence(data.warning)),
      stats({
        Partitions: integer(rows.length),
        "Replication factor": integer(data.replication),
        Messages: figure(data.messages),
        "Size before replication": figure(data.bytes, size),
      }),
      tenant(),
      card(
        "Replica map",
        verify,
        busy ? notice("info", "Reading and comparing every replica…") : outcome,
        replicaMap(rows, partitions),
      ),
      isTiered && tierCard(figure(data.remote_bytes, size), rows, tiers),
      moving.size > 0 && card("Moves", null, moves.view(data.moves)),
      h("div.pair", {}, chart("Throughput", history, traffic, rate), details(data, groups)),
      clients(),
      card("Partitions", partitions.search("Filter by number or status"), partitions.view(rows)),
    ];
  }
  const head = topicHeading(context, name);
  return () => [head(), loaded(topic, view)];
}

/**
 * @param {Topic} topic
 * @param {{ group: string }[]} groups
 */
function details(topic, groups) {
  const links = groups.flatMap(({ group }, at) => [at > 0 && ", ", link("groups", group)]);
  const settings = Object.entries(topic.settings).map(setting);
  return card("Details", null, facts([["Consumer groups", links.length ? links : "None sampled that you may see"], ...settings]));
}

/**
 * @param {[string, string]} entry
 * @returns {[string, Content]}
 */
function setting([key, value]) {
  const format = key.endsWith("_ms") ? duration : key.endsWith("_bytes") && size;
  return [key, format && Number(value) > 0 ? [format(Number(value)), h("span.muted", {}, ` (${value})`)] : value];
}

/** @param {string} topic */
function partitionTable(topic) {
  const messages = route("topics", topic, "messages");
  /** @type {Table<Row>} */
  const table = new Table(
    [
      { title: "Partition", cell: (row) => h("b", {}, `${row.index}`), sort: (row) => row.index },
      {
        title: "Status",
        cell: (row) => badge(STATES[state(row)], state(row)),
        sort: (row) => Object.keys(STATES).indexOf(state(row)),
      },
      { title: "Leader", cell: (row) => (row.leader ? `Node ${row.leader}` : UNKNOWN), sort: (row) => Number(row.leader) },
      {
        title: "Replicas",
        cell: (row) =>
          h(
            "span.cells",
            {},
            row.replicas.map((replica) => cell(row, replica, replica.node)),
          ),
      },
      numeric("Replica lag", (row) => Math.max(...row.replicas.map((replica) => Number(replica.lag ?? NaN)))),
      { title: "Start offset", numeric: true, cell: (row) => integer(row.log?.start) },
      { title: "High watermark", numeric: true, cell: (row) => integer(row.log?.end) },
      numeric("Size", (row) => row.log?.bytes ?? NaN, size),
      { title: "Messages", numeric: true, cell: (row) => h("a", { href: `${messages}?partition=${row.index}` }, "Browse") },
    ],
    (row, filter) => `${row.index}` === filter || state(row).toLowerCase().includes(filter),
  );
  return table;
}

/**
 * @param {string} total
 * @param {Row[]} rows
 * @param {Table<Row>} table
 */
function tierCard(total, rows, table) {
  const failing = rows.find((row) => row.tier?.problem);
  return card(
    "Tiered storage",
    h("span.muted", {}, `${total} in the bucket`),
    failing && notice("warning", sentence(`Partition ${failing.index} ${failing.tier?.problem}`)),
    table.view(rows),
  );
}

/** @returns {Table<Row>} */
function tierTable() {
  return new Table([
    { title: "Partition", cell: (row) => h("b", {}, `${row.index}`), sort: (row) => row.index },
    numeric("On disk", (row) => row.log?.bytes ?? NaN, size),
    numeric("In the bucket", (row) => row.tier?.remote_bytes ?? NaN, size),
    numeric("Upload lag", (row) => row.tier?.upload_lag_bytes ?? NaN, size),
  ]);
}

/** @returns {Table<Move>} */
function moveTable() {
  return new Table([
    { title: "Partition", cell: (move) => h("b", {}, `${move.partition}`), sort: (move) => move.partition },
    { title: "Nodes", cell: (move) => `${move.from.join(", ")} → ${move.to.join(", ")}` },
    { title: "State", cell: (move) => [badge(move.blocked_by ? "bad" : "info", move.state), " ", move.blocked_by] },
    {
      title: "Copied",
      cell: ({ copied_bytes: done, total_bytes: all }) => meter("info", done / all, `${size(done)} of ${size(all)}`),
    },
  ]);
}

/**
 * @param {Row} row
 * @param {Replica} replica
 * @returns {keyof typeof ROLES}
 */
function role({ leader, move }, replica) {
  if (replica.damaged) return "damaged";
  if (replica.lag === null) return "offline";
  if (replica.node === leader) return "leader";
  if (move && !move.from.includes(replica.node)) return "incoming";
  return leader && replica.in_sync ? "follower" : "lagging";
}

/**
 * @param {Row} row
 * @returns {keyof typeof STATES}
 */
function state(row) {
  const roles = row.replicas.map((replica) => role(row, replica));
  if (!row.leader) return "No leader";
  if (roles.includes("damaged")) return "Damaged";
  if (roles.includes("offline") || roles.includes("lagging")) return "Under-replicated";
  return row.move ? "Moving" : "Healthy";
}

/**
 * @param {Row} row
 * @param {Replica} replica
 * @param {string | false} label
 */
function cell(row, replica, label) {
  const kind = role(row, replica);
  const lag = Number(replica.lag) > 0 && `${plural(Number(replica.lag), "message")} behind`;
  const lines = [`Partition ${row.index} on node ${replica.node}`, ROLES[kind], lag, replica.error];
  return h(`span.cell.${kind}`, { role: "img", title: lines.filter(Boolean).join("\n"), "data-partition": row.index }, label);
}

/**
 * One lane for each node. A partition has the same place in every lane.
 * @param {Row[]} rows
 * @param {Table<Row>} table Shows the partition that is clicked.
 */
function replicaMap(rows, table) {
  const numbered = rows.length <= MAX_NUMBERED;
  const nodes = [...new Set(rows.flatMap((row) => row.replicas.map((replica) => replica.node)))];
  nodes.sort((a, b) => Number(a) - Number(b));
  const lanes = nodes.flatMap((node) => {
    const cells = rows.map((row) => {
      const replica = row.replicas.find((replica) => replica.node === node);
      return replica ? cell(row, replica, numbered && `${row.index}`) : h("span.cell");
    });
    const leaders = plural(rows.filter((row) => row.leader === node).length, "leader");
    // Screen readers get the same facts from the table.
    return [h("div", {}, h("b", {}, `Node ${node}`), h("small", {}, leaders)), h("div.cells", { "aria-hidden": "true" }, cells)];
  });
  /** @param {{ target: HTMLElement }} event */
  const onclick = ({ target }) => {
    if (!target.dataset.partition) return;
    table.filter(target.dataset.partition);
    document.querySelector("[aria-label=Partitions]")?.scrollIntoView();
  };
  const key = Object.entries(ROLES).map(([kind, label]) => h("span.cells", {}, h(`span.cell.${kind}`), label));
  return [
    h(numbered ? "div.map" : "div.map.dense", { onclick, style: `--partitions: ${rows.length}` }, lanes),
    h("footer.key", {}, key),
  ];
}

/** @param {Verification[]} results */
function verdict(results) {
  const differing = results.filter((result) => !result.equal && !result.incomplete);
  const problems = differing.length ? differing : results.filter((result) => result.incomplete);
  if (problems.length === 0) {
    const read = `${size(sum(results.map((result) => result.bytes)))} in ${plural(results.length, "partition")}`;
    return notice("good", h("b", {}, "The replicas are byte-identical."), ` Compared ${read} at ${clock(Date.now())}.`);
  }
  const count = plural(problems.length, "partition");
  const summary = differing.length ? `Verification failed for ${count}.` : `Could not compare all replicas of ${count}.`;
  return notice(differing.length ? "bad" : "warning", h("b", {}, summary), problemLines(problems));
}
