// Links to other clusters, and how far their mirrors are behind.

/** @import { Context } from "../main.js" */
/** @import { Finding, Link, Mirror } from "../types.js" */
import { call, Remote } from "../api.js";
import { h } from "../dom.js";
import { duration, figure, integer, plural, sentence, UNKNOWN } from "../format.js";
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

/** @param {...(string | false)} lines Of the node's, which may be long. */
function wrapped(...lines) {
  return lines.map((line) => line && h("div.name", {}, sentence(line)));
}

/** @param {Mirror} mirror */
function remarks({ problem, skipped_records }) {
  return wrapped(problem, skipped_records > 0 && `${integer(skipped_records)} offsets of the source were skipped`);
}

/** @returns {Table<Mirror>} */
function newTable() {
  return new Table(
    [
      { title: "Topic", cell: (one) => link("topics", one.topic), sort: (one) => one.topic },
      { title: "State", cell: stateBadge, sort: (one) => one.state },
      numeric("Partitions", (one) => one.partitions),
      { ...numeric("Lag", (one) => one.lag?.value ?? NaN), cell: (one) => (one.lag ? figure(one.lag) : UNKNOWN) },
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
      { title: "Finding", cell: (one) => wrapped(one.text, one.way_on) },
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
    const { omitted, lag, lag_age_ms } = one.verdict;
    const age = lag_age_ms !== null && h("small", {}, ` as of ${duration(lag_age_ms)} ago`);
    return [
      stats({
        Link: one.name,
        From: one.source,
        Topics: one.topics.join(", "),
        "Group offsets": one.checkpoint_age_ms === null ? "none yet" : `${duration(one.checkpoint_age_ms)} old`,
        "Records a failover loses": lag ? [figure(lag), age] : UNKNOWN,
      }),
      card(
        `Mirrors of ${one.name}`,
        table.search("Filter by topic or state"),
        table.view(one.mirrors, !one.hidden_mirrors && empty("No topic matches yet")),
        one.hidden_mirrors > 0 && notice("warning", `You may not list ${plural(one.hidden_mirrors, "more mirror")}.`),
      ),
      card(
        `A switch from ${one.name} now`,
        findings.search("Filter findings"),
        findings.view(one.verdict.findings, !omitted && empty("Nothing is known to stand in its way")),
        omitted > 0 && notice("warning", `${integer(omitted)} more do not fit, or are about what you may not list.`),
      ),
    ];
  }
  const none = () =>
    h("div.card", {}, empty("No links yet", "Copy topics from another cluster with ", code("imprint mirror create")));
  return () => [heading("Mirrors"), loaded(links, (all) => (all.length ? all.flatMap(view) : none()))];
}
