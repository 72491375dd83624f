// Who is connected and who causes a load, and the writers and readers of a topic.

/** @import { Content } from "../dom.js" */
/** @import { Context } from "../main.js" */
/** @import { Column } from "../table.js" */
/** @import { ClientRow, Clients } from "../types.js" */
import { call, Remote } from "../api.js";
import { h } from "../dom.js";
import { compact, duration, figure, integer, rate, sentence, size, UNKNOWN } from "../format.js";
import { numeric, Table } from "../table.js";
import {
  badge,
  card,
  code,
  empty,
  facts,
  heading,
  link,
  loaded,
  navigation,
  notice,
  route,
  stats,
  warnings,
} from "../widgets.js";

/** A shorter window misses the clients that send in bursts, so it serves only until the first long one has passed. */
const WINDOW_MS = 10_000;
const FIRST_WINDOW_MS = 1000;
const PAUSE_MS = 100;
const TOPIC_REFRESH_MS = 5000;
/** The writers, and the readers, that a topic's page names. */
const MAX_NAMED = 10;
const TABS = { user: "Users", client: "Clients", topic: "Topics", connection: "Connections" };

/**
 * @param {string} by
 * @param {string | null} topic
 */
function address(by, topic) {
  return `${route("clients", by)}${topic ? `?${new URLSearchParams({ topic })}` : ""}`;
}

/** @param {ClientRow} row */
function userOf({ user, claimed_user }) {
  if (claimed_user !== null) return badge("bad", `Failed login as ${claimed_user}`);
  return user === null ? h("span.muted", {}, "Anonymous") : h("b.name", {}, user);
}

/**
 * @param {string} title
 * @param {(row: ClientRow) => string | null} of
 * @returns {Column<ClientRow>}
 */
function text(title, of) {
  return { title, cell: (row) => h("bdi.name", {}, of(row) ?? UNKNOWN), sort: (row) => of(row) ?? "" };
}

/**
 * @param {string} title
 * @param {"topics" | "groups"} section
 * @param {(row: ClientRow) => string[]} of
 * @returns {Column<ClientRow>}
 */
function links(title, section, of) {
  /** @param {ClientRow} row */
  const cell = (row) => [...of(row).flatMap((name, at) => [at > 0 && ", ", link(section, name)]), row.has_more_names && " …"];
  return { title, cell };
}

/**
 * @param {string} by
 * @param {() => number} seconds The window of the rows.
 * @returns {Column<ClientRow>[]}
 */
function columns(by, seconds) {
  const isSingle = by === "connection";
  /** @type {(bytes: number) => string} */
  const bytes = (bytes) => rate(bytes / seconds());
  /** @type {(count: number) => string} */
  const count = (count) => `${compact(count / seconds())}/s`;
  /** @type {[boolean, Column<ClientRow>][]} */
  const all = [
    [by === "topic", { title: "Topic", cell: (row) => link("topics", row.topic ?? ""), sort: (row) => row.topic ?? "" }],
    [by !== "topic", { title: "User", cell: userOf, sort: (row) => row.user ?? "" }],
    [isSingle || by === "client", text("Address", (row) => row.address)],
    [true, numeric("In", (row) => row.bytes_in, bytes)],
    [true, numeric("Out", (row) => row.bytes_out, bytes)],
    [isSingle, links("Writes", "topics", (row) => row.topics_written)],
    [isSingle, links("Reads", "topics", (row) => row.topics_read)],
    [isSingle, links("Groups", "groups", (row) => row.groups)],
    [isSingle || by === "client", text("Client id", (row) => row.client_id)],
    [isSingle || by === "client", text("Software", (row) => row.software)],
    [isSingle || by === "client", text("Protocol", (row) => row.protocol)],
    [isSingle, numeric("Node", (row) => row.node ?? NaN)],
    [!isSingle, numeric("Connections", (row) => row.connections)],
    [by !== "topic", numeric("Requests", (row) => row.requests, count)],
    [by !== "topic", numeric("Errors", (row) => row.errors, count)],
    [by !== "topic", numeric("Failed logins", (row) => row.failed_logins, count)],
    [by !== "topic", numeric("Throttled", (row) => row.throttled, count)],
    [isSingle, numeric("Idle for", (row) => row.idle_ms, duration)],
  ];
  return all.filter(([isShown]) => isShown).map(([, column]) => column);
}

/** @param {Clients} list */
function unanswered(list) {
  return list.unanswered.map(({ node, message }) => `the clients of node ${node} are missing: ${message}`);
}

/**
 * @param {Context} context
 * @param {string | undefined} tab
 * @param {string | null} topic Shows only the clients that have written or read it.
 */
export function clientsPage({ signal }, tab, topic) {
  const [by, title] = Object.entries(TABS).find(([by]) => by === tab) ?? ["user", TABS.user];
  let windowMs = FIRST_WINDOW_MS;
  const list = new Remote(async () => {
    const data = await call("clients", { by, window_ms: `${windowMs}`, ...(topic && { topic }) }, signal);
    windowMs = WINDOW_MS;
    return data;
  }).follow(signal, PAUSE_MS);
  const seconds = () => (list.data?.window_ms ?? WINDOW_MS) / 1000;
  const table = new Table(columns(by, seconds), (row, filter) => {
    const names = [row.user, row.claimed_user, row.address, row.client_id, row.software, row.protocol, row.topic];
    return [...names, ...row.topics_written, ...row.topics_read, ...row.groups].join(" ").toLowerCase().includes(filter);
  });
  const tabs = Object.fromEntries(Object.entries(TABS).map(([by, title]) => [title, address(by, topic)]));

  /** @param {Clients} data */
  function view(data) {
    const { total } = data;
    /** @type {(bytes: number) => string} */
    const bytes = (bytes) => rate(bytes / seconds());
    const omitted = `This list omits ${integer(data.omitted_rows)} rows with fewer bytes. Filter or sort them with `;
    return [
      warnings(unanswered(data)),
      data.omitted_rows > 0 && notice("info", omitted, code("imprint client list")),
      stats({
        "Open connections": figure(total.connections),
        In: figure(total.bytes_in, bytes),
        Out: figure(total.bytes_out, bytes),
        "Averaged over": `${seconds()} s`,
      }),
      card(title, table.search("Filter by any name"), table.view(data.rows, empty("None now"))),
    ];
  }
  return () => [
    heading(topic ? `Clients of ${topic}` : "Clients", navigation("Clients", tabs, address(by, topic))),
    loaded(list, view),
  ];
}

/**
 * The card of a topic's page.
 * @param {Context} context
 * @param {string} topic
 */
export function topicClients({ cluster, signal }, topic) {
  // Every refusal would add a line to the audit log.
  const load = async () => (cluster.data?.details === null ? null : call("clients", { by: "client", topic }, signal));
  const list = new Remote(load).follow(signal, TOPIC_REFRESH_MS);

  /**
   * @param {Clients} data
   * @param {"topics_written" | "topics_read"} role
   * @param {"produced_bytes" | "consumed_bytes"} bytes
   * @returns {Content}
   */
  function named(data, role, bytes) {
    const rows = data.rows.filter((row) => row[role].includes(topic)).sort((a, b) => b[bytes] - a[bytes]);
    const lines = rows.slice(0, MAX_NAMED).map((row) => {
      const client = [row.client_id ?? row.software, row.address, row.ended && "ended"].filter(Boolean).join(", ");
      return h("div", {}, userOf(row), " (", h("bdi.name", {}, client), `): ${size(row[bytes])}`);
    });
    const isComplete = !data.total.connections.missing && data.omitted_rows === 0;
    if (rows.length === 0) return isComplete ? "None in the last 15 minutes" : "None known";
    return [
      ...lines,
      rows.length > MAX_NAMED && `and ${integer(rows.length - MAX_NAMED)} more`,
      !isComplete && " There may be others.",
    ];
  }

  return () => {
    const { data, error } = list;
    const title = "Writers and readers";
    if (data === null || error?.status === 403)
      return card(title, h("span.muted", {}, "Shown with the describe right on the cluster"));
    if (!data || error) return card(title, h("span.muted", {}, error ? sentence(error.message) : "Asking the nodes…"));
    const silent = data.unanswered.map(({ node }) => node).join(", ");
    return card(
      title,
      [
        h("span.muted", {}, silent && `No answer from node ${silent}`),
        h("a", { href: address("client", topic) }, "Show their rates"),
      ],
      facts([
        ["Writers", named(data, "topics_written", "produced_bytes")],
        ["Readers", named(data, "topics_read", "consumed_bytes")],
      ]),
    );
  };
}
