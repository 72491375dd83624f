// Transactional ids, and the latest transaction of one.

/** @import { Context } from "../main.js" */
/** @import { Responses, Transaction } from "../types.js" */
import { call, pages, Remote } from "../api.js";
import { h } from "../dom.js";
import { duration, integer, plural, ranges, UNKNOWN } from "../format.js";
import { numeric, Table } from "../table.js";
import { badge, card, code, empty, heading, link, loaded, notice, stats } from "../widgets.js";

const STATES = /** @type {const} */ ({
  OPEN: ["info", "Open"],
  COMMITTING: ["info", "Committing"],
  ABORTING: ["warning", "Aborting"],
  COMMITTED: ["good", "Committed"],
  ABORTED: ["warning", "Aborted"],
  EMPTY: ["neutral", "None yet"],
});

/** @param {Transaction} transaction */
function stateBadge({ state }) {
  const [tone, text] = STATES[state] ?? ["neutral", "Unknown"];
  return badge(tone, text);
}

/**
 * @param {Context} context
 * @param {string | null} topic Lists only the unfinished transactions that write to it.
 */
export function transactionsPage({ session, signal }, topic) {
  const list = new Remote(() => pages("transactions", (page) => page.transactions, signal, topic ? { topic } : {})).follow(
    signal,
  );
  /** @type {Table<Transaction>} */
  const table = new Table(
    [
      { title: "Transactional id", cell: (one) => link("transactions", one.id), sort: (one) => one.id },
      { title: "Latest transaction", cell: stateBadge, sort: (one) => one.state },
      { title: "Coordinator", cell: (one) => `Node ${one.coordinator}` },
      numeric("Open for", (one) => one.open_ms ?? NaN, duration),
      numeric("Timeout", (one) => one.timeout_ms, duration),
      { title: "Producer id", numeric: true, cell: (one) => one.producer_id },
      numeric("Epoch", (one) => one.epoch),
    ],
    (one, filter) => `${one.id} ${one.state}`.toLowerCase().includes(filter),
  );
  const title = `No ${topic ? "open transactions" : "transactional ids"}${session.user ? " that you may see" : ""}`;
  const none = empty(title, "Start one with ", code("imprint produce TOPIC --transactional-id ID"));

  /** @param {{ items: Responses["transactions"]["transactions"], isCut: boolean }} data */
  function view({ items, isCut }) {
    // The oldest open transaction is the one that holds consumers back.
    const sorted = items.toSorted((a, b) => (b.open_ms ?? -1) - (a.open_ms ?? -1));
    return [
      isCut && notice("info", "This list omits further ids. See ", code("imprint transaction list")),
      card(plural(items.length, "transactional id"), table.search("Filter by id or state"), table.view(sorted, none)),
    ];
  }
  return () => [heading(topic ? `Open transactions in ${topic}` : "Transactions"), loaded(list, view)];
}

/**
 * @param {Context} context
 * @param {string} name
 */
export function transactionPage({ session, signal }, name) {
  const transaction = new Remote(() => call("transaction", { name }, signal)).follow(signal);
  /** @type {Table<[string, Transaction["partitions"]]>} */
  const table = new Table([
    { title: "Topic", cell: ([topic]) => (topic === "@groups" ? "Consumer offsets" : link("topics", topic)) },
    {
      title: "Partition numbers",
      cell: ([, some]) => h("span.name", {}, ranges(some.map((one) => one.partition).sort((a, b) => a - b))),
    },
  ]);
  const waiting = "Committed reads of these partitions wait until the transaction ends. To end it now, run ";
  const none = empty(session.user ? "No open partitions that you may see" : "No open partitions");
  /** @param {Transaction} data */
  const view = (data) => [
    data.state === "OPEN" && notice("info", waiting, code("imprint transaction abort ID")),
    stats({
      "Open for": data.open_ms === null ? UNKNOWN : duration(data.open_ms),
      Timeout: duration(data.timeout_ms),
      "Producer id": data.producer_id,
      Epoch: integer(data.epoch),
      Coordinator: `Node ${data.coordinator}`,
    }),
    card("Participants", null, table.view([...Map.groupBy(data.partitions, (one) => one.topic)], none)),
  ];
  return () => [heading(name, transaction.data && stateBadge(transaction.data)), loaded(transaction, view)];
}
