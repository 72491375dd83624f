// What the tenants that the user may see have used of their limits.
/** @import { Tenant } from "../types.js" */

import { call, Remote } from "../api.js";
import { h } from "../dom.js";
import { figure, integer, size } from "../format.js";
import { Table } from "../table.js";
import { badge, card } from "../widgets.js";

const REFRESH_MS = 10_000;

/**
 * A card, unless there is no tenant.
 * @param {AbortSignal} signal
 * @param {string} [topic] Shows only its tenant.
 */
export function tenantsCard(signal, topic) {
  const list = new Remote(() => call("tenants", {}, signal)).follow(signal, REFRESH_MS);
  /** @type {(limit: number | null, show: (limit: number) => string) => string} */
  const of = (limit, show) => (limit === null ? "" : ` of ${show(limit)}`);
  /** @type {Table<Tenant>} */
  const table = new Table([
    { title: "Prefix", cell: (one) => h("b.name", {}, one.prefix), sort: (one) => one.prefix },
    { title: "Status", cell: (one) => (one.is_full ? badge("bad", "Full") : badge("good", "Takes writes")) },
    { title: "Stored", numeric: true, cell: (one) => figure(one.bytes, size) + of(one.max_bytes, size) },
    { title: "Partitions", numeric: true, cell: (one) => integer(one.partitions) + of(one.max_partitions, integer) },
  ]);
  return () => {
    const shown = list.data?.filter((one) => topic?.startsWith(one.prefix) ?? true) ?? [];
    return shown.length > 0 && card(topic ? "Tenant" : "Tenants", null, table.view(shown, null));
  };
}
