//! Writes the measured tables of `docs/performance.md` and the README, and the plot.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;

use crate::kload::{IMPRINT, KAFKA, Results};
use crate::plot;
use crate::report::{Report, quotient};

/// A workload of kload, and one of its figures.
type Row = (&'static str, &'static str);

const WITH_KAFKA: &[Row] = &[
    ("single", "p50 ms"),
    ("singles-16", "records/s"),
    ("light-12", "p50 ms"),
    ("light-12", "p99 ms"),
    ("light-12", "server cores"),
    ("tls-light-12", "server cores"),
    ("fan-out", "server cores"),
    ("light-100", "p99 ms"),
    ("light-100", "server cores"),
    ("small", "write: records/s"),
    ("small", "read: records/s"),
    ("large", "write: records/s"),
    ("large", "read: records/s"),
    ("json-zstd", "write: records/s"),
    ("json-zstd", "read: records/s"),
    ("json-zstd", "disk: allocated bytes/record"),
    ("closed-events", "disk: allocated bytes/record"),
    ("closed-events", "read: server µs/record"),
    ("batches-16k", "write: server µs/record"),
    ("batches-16k", "read: server µs/record"),
    ("java-defaults", "write: records/s"),
    ("java-defaults", "write: server µs/record"),
    ("java-defaults", "read: records/s"),
    ("java-defaults", "read: server µs/record"),
    ("tls-java-defaults", "read: server µs/record"),
    ("java-steady", "server µs/record"),
    ("java-commits", "server µs/record"),
    ("transactions", "p50 ms"),
    ("beside-30", "p99 ms"),
    ("beside-30", "neighbour: records/s"),
];

/// Measured with a small tail cache, which would otherwise keep all their batches.
const UNCACHED: &[Row] = &[
    ("used-replicas", "memory: KiB/new replica"),
    ("used-replicas", "memory: KiB/used replica"),
];
const SMALL_CACHE: (&str, &str) = ("IMPRINT_STORAGE_TAIL_CACHE_TOTAL_BYTES", "4MiB");

/// Omits the peak memory of `many`, whose partitions get too few messages to reach their working size.
const ALONE: &[Row] = &[
    ("memory", "memory: idle MiB"),
    ("memory", "memory: rested/idle"),
    ("many", "set-up s"),
    ("many", "p50 ms"),
    ("many", "p99 ms"),
    ("many", "server cores"),
    ("many", "elections"),
    ("many", "memory: rested/idle"),
    ("many", "leaders after kill -9, s"),
];

/// The README's rows: a description, the workload and its figure.
const HEADLINES: &[[&str; 3]] = &[
    ["one 1 KiB record at a time: p50, ms", "single", "p50 ms"],
    [
        "300 records/s over 12 partitions, to a consumer: p50, ms",
        "light-12",
        "p50 ms",
    ],
    ["the same: server cores", "light-12", "server cores"],
    [
        "the same over TLS: server cores",
        "tls-light-12",
        "server cores",
    ],
    [
        "the same in plaintext to 16 consumers: server cores",
        "fan-out",
        "server cores",
    ],
    [
        "writing 1 KiB records in large batches: records/s",
        "large",
        "write: records/s",
    ],
    [
        "writing 16 KiB batches: server CPU per record, µs",
        "batches-16k",
        "write: server µs/record",
    ],
    [
        "reading those: server CPU per record, µs",
        "batches-16k",
        "read: server µs/record",
    ],
    [
        "reading old one-record batches: server CPU per record, µs",
        "closed-events",
        "read: server µs/record",
    ],
];

const AGED_ROW: &str = "| until ready after `kill -9`, s |";
const AGED_HEADLINE: &str =
    "an aged cluster of 300 partitions on slow volumes: until ready after `kill -9`, s";

/// Runs kload's workloads, and replaces the pages' tables with its results and with `native`. Only the comparison with
/// Kafka gets `flags`.
pub fn write(native: &Report, rounds: u32, flags: &[String]) -> Result<(), Box<dyn Error>> {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let page = root.join("docs/performance.md");
    replace(&page, "native", &native.table())?;

    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let arguments = [flags, workloads_of(WITH_KAFKA), vec!["curve"]].concat();
    let compared = Results::measure("kafka", &[], rounds, &arguments)?;
    replace(&page, "kafka", &kafka_table(&compared))?;
    let table = headlines(&compared, &aged_headline(&page)?);
    replace(&root.join("README.md"), "headlines", &table)?;
    plot::draw(&root.join("docs/latency.svg"), &compared.curves())?;

    let workloads = [vec!["small", "large", "light-100"], workloads_of(ALONE)].concat();
    let alone = Results::measure("none", &[], 1, &workloads)?;
    let uncached = Results::measure("none", &[SMALL_CACHE], 1, &workloads_of(UNCACHED))?;
    let table = alone_table(&[(&alone, ALONE), (&uncached, UNCACHED)]);
    replace(&page, "alone", &table)
}

fn workloads_of(rows: &[Row]) -> Vec<&'static str> {
    let mut workloads: Vec<_> = rows.iter().map(|(workload, _)| *workload).collect();
    workloads.dedup();
    workloads
}

fn kafka_table(results: &Results) -> String {
    let mut table =
        "| workload | figure | Imprint | Kafka | ratio |\n|---|---|---:|---:|---:|\n".to_owned();
    for (workload, figure) in WITH_KAFKA {
        let [ours, theirs] =
            [IMPRINT, KAFKA].map(|column| results.rounds(workload, figure, column));
        let ratio = quotient(ours.median(), theirs.median());
        let cells = [ours.with_range(), theirs.with_range(), ratio].join(" | ");
        _ = writeln!(table, "| `{workload}` | {figure} | {cells} |");
    }
    table
}

fn alone_table(runs: &[(&Results, &[Row])]) -> String {
    let mut table = "| workload | figure | Imprint |\n|---|---|---:|\n".to_owned();
    for (results, rows) in runs {
        for (workload, figure) in *rows {
            let value = results.rounds(workload, figure, IMPRINT).shown();
            _ = writeln!(table, "| `{workload}` | {figure} | {value} |");
        }
    }
    table
}

/// The README's row from the page's table of an aged cluster, which another script measures.
fn aged_headline(page: &Path) -> Result<String, Box<dyn Error>> {
    let text = std::fs::read_to_string(page)?;
    let cells = text.lines().find_map(|line| line.strip_prefix(AGED_ROW));
    match Vec::from_iter(cells.unwrap_or_default().split('|').map(str::trim))[..] {
        [_, _, _, ours, theirs, ..] => Ok(format!("| {AGED_HEADLINE} | {ours} | {theirs} |\n")),
        _ => Err(format!("{} lacks the row {AGED_ROW}", page.display()).into()),
    }
}

/// The worst row stays the last.
fn headlines(results: &Results, aged: &str) -> String {
    let mut rows = Vec::from_iter(HEADLINES.iter().map(|[description, workload, figure]| {
        let [ours, theirs] =
            [IMPRINT, KAFKA].map(|column| results.rounds(workload, figure, column).shown());
        format!("| {description} | {ours} | {theirs} |\n")
    }));
    rows.insert(rows.len() - 1, aged.to_owned());
    "| workload | Imprint | Kafka 4.4 |\n|---|---:|---:|\n".to_owned() + &rows.concat()
}

/// Replaces what stands between `<!-- name -->` and the next `<!-- end -->`.
fn replace(page: &Path, name: &str, table: &str) -> Result<(), Box<dyn Error>> {
    let (text, begin, end) = (
        std::fs::read_to_string(page)?,
        format!("<!-- {name} -->\n"),
        "<!-- end -->",
    );
    let missing = || format!("{} lacks {} or its {end}", page.display(), begin.trim());
    let (before, rest) = text.split_once(&begin).ok_or_else(missing)?;
    let (_, after) = rest.split_once(end).ok_or_else(missing)?;
    Ok(std::fs::write(
        page,
        format!("{before}{begin}{table}{end}{after}"),
    )?)
}
