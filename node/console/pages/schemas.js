// The subjects of the schema registry, and one subject's versions with their differences.

/** @import { Context } from "../main.js" */
/** @import { Schema, Subject, SubjectSummary } from "../types.js" */
import { call, pages, Remote } from "../api.js";
import { indentJson } from "../bytes.js";
import { diff } from "../diff.js";
import { h } from "../dom.js";
import { Form } from "../form.js";
import { integer, plural, UNKNOWN } from "../format.js";
import { numeric, Table } from "../table.js";
import { badge, card, code, empty, facts, heading, link, loaded, notice, route, stats } from "../widgets.js";

const REFRESH_MS = 10_000;
/** More would freeze the page. */
const MAX_LINES = 5000;
/** In a longer schema, only this many unchanged lines are shown around each change. */
const [SHORT_LINES, CONTEXT_LINES] = [200, 5];
/** @type {Record<string, string>} */
export const FORMATS = { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" };

/** @param {string} name Such as `BACKWARD_TRANSITIVE`. */
const words = (name) => name[0] + name.slice(1).toLowerCase().replace("_", " ");

/** @param {Context} context */
export function schemasPage({ signal }) {
  const listed = new Remote(() => pages("subjects", (page) => page.subjects, signal)).follow(signal, REFRESH_MS);
  /** @type {Table<SubjectSummary>} */
  const table = new Table(
    [
      { title: "Subject", cell: (one) => link("schemas", one.name), sort: (one) => one.name },
      { title: "Format", cell: (one) => FORMATS[one.format], sort: (one) => one.format },
      {
        title: "Compatibility",
        cell: (one) => [words(one.compatibility), " ", ...badges(one)],
        sort: (one) => one.compatibility,
      },
      numeric("Versions", (one) => one.count),
      numeric("Latest version", (one) => one.latest?.version ?? NaN),
      numeric(
        "Id",
        (one) => one.latest?.id ?? NaN,
        (id) => `${id || UNKNOWN}`,
      ),
    ],
    (one, filter) => `${one.name} ${FORMATS[one.format]}`.toLowerCase().includes(filter),
  );
  const hint = [
    "Serializers register theirs, or run ",
    code("imprint schema register"),
    ". You see those of the topics that you may read or write.",
  ];
  return () => [
    heading("Schemas"),
    loaded(listed, ({ items, isCut }) => [
      isCut && notice("info", `Showing the first ${integer(items.length)}. For all, run `, code("imprint schema list")),
      card("Subjects", table.search("Filter by name or format"), table.view(items, empty("No subjects", hint))),
    ]),
  ];
}

/** @param {SubjectSummary} subject */
function badges({ latest, mode }) {
  return [
    !latest && badge("warning", "Deleted"),
    mode !== "READWRITE" && badge("info", mode === "IMPORT" ? "Importing" : "Read-only"),
  ];
}

/**
 * @param {Context} context
 * @param {string} name
 * @param {URLSearchParams} query
 */
export function subjectPage({ cluster, signal }, name, query) {
  const form = new Form({ version: query.get("version") ?? "", base: "" });
  const { values } = form;
  /** @type {(version: string) => Promise<Schema>} */
  const get = (version) => call("schema", { subject: name, version }, signal);
  /** @type {Remote<import("../dom.js").Content>} */
  let shown;
  function show() {
    const { version, base } = values;
    history.replaceState(null, "", `${route("schemas", name)}?version=${version}`);
    shown = new Remote(async () => schemaCard(...(await Promise.all([get(version), base ? get(base) : undefined]))));
    shown.load();
  }
  /** Compares with the version before the chosen one. */
  function choose(/** @type {Subject} */ { versions, latest }) {
    const numbers = versions.map((one) => `${one.version}`);
    if (!numbers.includes(values.version)) values.version = `${latest?.version ?? numbers.at(-1)}`;
    values.base = numbers[numbers.indexOf(values.version) - 1] ?? "";
    show();
  }
  const subject = new Remote(async () => {
    const data = await call("subject", { name }, signal);
    if (!shown) choose(data);
    return data;
  }).follow(signal, REFRESH_MS);

  /** @param {Subject} data */
  function view(data) {
    const options = data.versions
      .toReversed()
      .map((one) => [`${one.version}`, `${one.version}${one.deleted ? " (deleted)" : ""}, id ${one.id}`]);
    const hasTopic = cluster.data?.topics.some((topic) => topic.name === data.topic);
    return [
      stats({
        Format: FORMATS[data.format],
        Compatibility: words(data.compatibility),
        Versions: integer(data.count),
        Topic: hasTopic ? link("topics", data.topic) : UNKNOWN,
      }),
      h(
        "div.toolbar",
        {},
        h("div", { onchange: () => choose(data) }, form.select("Version", "version", options)),
        h("div", { onchange: show }, form.select("Compare with", "base", [["", "None"], ...options])),
      ),
      loaded(shown, (content) => content),
    ];
  }
  return () => [heading(name, subject.data && badges(subject.data)), loaded(subject, view)];
}

/** @param {Schema} schema */
function linesOf({ text, references }) {
  const referred = references.map((one) => `// ${one.name} is version ${one.version} of ${one.subject}`);
  return [...referred, ...(indentJson(text)?.join("") ?? text).trimEnd().split(/\r?\n/)];
}

/**
 * @param {Schema} schema
 * @param {Schema} [base]
 */
function schemaCard(schema, base) {
  const lines = diff(linesOf(base ?? schema), linesOf(schema));
  const count = (/** @type {string} */ change) => lines.filter((line) => line.change === change).length;
  const isNear = (/** @type {number} */ at) =>
    lines.slice(Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1).some((line) => line.change !== "same");
  const showsAll = !base || lines.length <= SHORT_LINES;
  const kept = lines.flatMap((line, at) =>
    showsAll || isNear(at) ? [line] : at === 0 || isNear(at - 1) ? [{ change: "same", text: "…" }] : [],
  );
  const rows = kept
    .slice(0, MAX_LINES)
    .map(({ change, text }) => h({ added: "ins", removed: "del" }[change] ?? "span", {}, h("bdi", { dir: "ltr" }, text), "\n"));
  /** @type {[string, import("../dom.js").Content][]} */
  const references = schema.references.map(({ name, subject, version }) => [
    name,
    h("a.name", { href: `${route("schemas", subject)}?version=${version}` }, `${subject}, version ${version}`),
  ]);
  const summary = base && h("span.muted", {}, `${plural(count("added"), "line")} added, ${integer(count("removed"))} removed`);
  const all = code(`imprint schema show --id ${schema.id}`);
  const cut = kept.length > MAX_LINES && notice("info", `Showing the first ${integer(MAX_LINES)} lines. For all, run `, all);
  return [
    references.length > 0 && card("References", null, facts(references)),
    card("Schema", summary, cut, h("pre.diff", { tabindex: 0 }, rows)),
  ];
}
