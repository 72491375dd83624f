// Links to other clusters, and how far their mirrors are behind.

/** @import { Context } from "../main.js" */
/** @import { Finding, Link, Mirror } from "../types.js" */
import { call, Remote } from "../api.js";
import { h } from "../dom.js";
import { duration, integer, sentence } from "../format.js";
import { numeric, Table } from "../table.js";
import { badge, card, code, empty, heading, link, loaded, notice, stats } from "../widgets.js";

const STATES = /** @type {const} */ ({
  copying: ["info", "Copying"],
  mirroring: ["good", "Mirroring"],
  halted: ["bad", "Halted"],
  sealing: ["warning", "Sealing"],
  promoted: ["neutral", "Promoted"],
});

/** @param {Mirror} mirror */
function stateBadge({ state }) {
  const [tone, text] = STATES[state] ?? ["neutral", "Unknown"];
  return badge(tone, text);
}

/** @param {Mirror} mirror */
function remarks({ problem, suspect, skipped_records, pending_settings }) {
  const pending = Object.keys(pending_settings).join(", ");
  const lines = [
    problem && sentence(problem),
    suspect && ["It may differ from the source. Run ", code("imprint mirror verify")],
    skipped_records > 0 && `${integer(skipped_records)} offsets of the source were skipped.`,
    pending && [`The source has changed ${pending}. See `, code("imprint mirror accept")],
  ];
  return lines.map((line) => line && h("div", {}, line));
}

/** @returns {Table<Mirror>} */
function newTable() {
  return new Table(
    [
      { title: "Topic", cell: (one) => link("topics", one.topic), sort: (one) => one.topic },
      { title: "State", cell: stateBadge, sort: (one) => one.state },
      numeric("Partitions", (one) => one.partitions),
      numeric("Lag", (one) => one.lag_records ?? NaN),
      numeric("Behind", (one) => (one.state === "promoted" ? NaN : one.lag_ms), duration),
      { title: "Remarks", cell: remarks },
    ],
    (one, filter) => `${one.topic} ${one.state}`.toLowerCase().includes(filter),
  );
}

/** @param {Finding} finding */
function stops({ stops }) {
  return stops.map(({ step, waits, flag }) =>
    h("div", {}, code(step), waits ? " waits" : " refuses", flag && [" without ", code(flag)]),
  );
}

/** @returns {Table<Finding>} */
function newFindings() {
  return new Table(
    [
      { title: "Subject", cell: (one) => `${one.subject} ${one.name}`, sort: (one) => one.name },
      { title: "Effect", cell: (one) => one.effect.replace("-", " "), sort: (one) => one.effect },
      { title: "Finding", cell: (one) => [one.text, one.way_on].map((line) => line && h("div", {}, sentence(line))) },
      { title: "Stops", cell: stops },
    ],
    (one, filter) => one.text.toLowerCase().includes(filter),
  );
}

/** @param {Context} context */
export function mirrorsPage({ signal }) {
  const links = new Remote(() => call("mirrors", {}, signal)).follow(signal);
  /** @type {Map<string, [Table<Mirror>, Table<Finding>]>} */
  const tables = new Map();

  /** @param {Link} one */
  function view(one) {
    const [table, findings] = tables.get(one.name) ?? [newTable(), newFindings()];
    tables.set(one.name, [table, findings]);
    const { omitted } = one.verdict;
    return [
      ...one.problems.map((problem) => notice("warning", sentence(problem))),
      stats({
        Link: one.name,
        From: one.source,
        Topics: one.topics.join(", "),
        "Group offsets": one.checkpoint_age_ms === null ? "none yet" : `${duration(one.checkpoint_age_ms)} old`,
      }),
      card(
        `Mirrors of ${one.name}`,
        table.search("Filter by topic or state"),
        table.view(one.mirrors, empty("No topic matches yet")),
      ),
      card(
        `A switch from ${one.name} now`,
        findings.search("Filter findings"),
        findings.view(one.verdict.findings, empty("Nothing is known to stand in its way")),
        omitted > 0 && notice("warning", `${integer(omitted)} more do not fit, or are about what you may not list.`),
      ),
    ];
  }
  const none = () =>
    h("div.card", {}, empty("No links yet", "Copy topics from another cluster with ", code("imprint mirror create")));
  return () => [heading("Mirrors"), loaded(links, (all) => (all.length ? all.flatMap(view) : none()))];
}
