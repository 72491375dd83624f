//! Writes the measured tables of `docs/performance.md` and the README, and the plot.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;

use crate::kload::{BASELINE, IMPRINT, KAFKA, Results};
use crate::plot;
use crate::report::{Report, Subject, quotient};

/// A workload of kload, and one of its figures.
type Row = (&'static str, &'static str);

const WITH_KAFKA: &[Row] = &[
    ("single", "p50 ms"),
    ("singles-1", "records/s"),
    ("singles-16", "records/s"),
    ("slow-12", "server cores"),
    ("light-12", "p50 ms"),
    ("light-12", "p99 ms"),
    ("light-12", "server cores"),
    ("tls-light-12", "p99 ms"),
    ("tls-light-12", "server cores"),
    ("fan-out", "p99 ms"),
    ("fan-out", "server cores"),
    ("light-100", "p99 ms"),
    ("light-100", "server cores"),
    ("steady-100", "p50 ms"),
    ("steady-100", "p99 ms"),
    ("steady-100", "server cores"),
    ("steady-1000", "p50 ms"),
    ("steady-1000", "server cores"),
    ("small", "write: records/s"),
    ("small", "read: records/s"),
    ("small", "disk: allocated bytes/record"),
    ("large", "write: records/s"),
    ("large", "read: records/s"),
    ("large", "disk: allocated bytes/record"),
    ("json-zstd", "write: records/s"),
    ("json-zstd", "write: server µs/record"),
    ("json-zstd", "read: records/s"),
    ("json-zstd", "read: server µs/record"),
    ("json-zstd", "read: fetched bytes/record"),
    ("json-zstd", "disk: allocated bytes/record"),
    ("closed-events", "disk: allocated bytes/record"),
    ("closed-events", "read: records/s"),
    ("closed-events", "read: server µs/record"),
    ("batches-16k", "write: server µs/record"),
    ("batches-16k", "read: server µs/record"),
    ("tls-batches-16k", "write: server µs/record"),
    ("tls-batches-16k", "read: server µs/record"),
    ("java-defaults", "write: records/s"),
    ("java-defaults", "write: server µs/record"),
    ("java-defaults", "read: records/s"),
    ("java-defaults", "read: server µs/record"),
    ("transactions", "p50 ms"),
    ("transactions", "server µs/record"),
    ("beside-nothing", "p99 ms"),
    ("beside-30", "p99 ms"),
    ("beside-30", "neighbour: records/s"),
];

const WRITES: &[Row] = &[
    ("slow-12", "server µs/record"),
    ("light-12", "server µs/record"),
    ("light-100", "server µs/record"),
    ("fan-out", "server µs/record"),
    ("batches-16k", "both: server µs/record"),
    ("closing", "write: server µs/record"),
];

const THREADED: &[Row] = &[
    ("light-12", "server µs/record"),
    ("batches-16k", "both: server µs/record"),
];

const UNCACHED: &[Row] = &[
    ("closed-events", "read plain: server µs/record"),
    ("closed-events", "read: server µs/record"),
    ("used-replicas", "memory: KiB/new replica"),
    ("used-replicas", "memory: KiB/used replica"),
];

/// The runs beside the last release: a setting, its value and the rows.
const WITH_RELEASE: &[(&str, &str, &[Row])] = &[
    ("worker_threads", "1", WRITES),
    ("worker_threads", "4", THREADED),
    ("storage.tail_cache_total_bytes", "4MiB", UNCACHED),
];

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
    ("used-replicas", "memory: KiB/used replica"),
    ("closed-events", "read: rate compressed/plain"),
];

/// The README's rows: a description, the workload and its figure.
const HEADLINES: &[[&str; 3]] = &[
    ["one 1 KiB record at a time: p50, ms", "single", "p50 ms"],
    [
        "300 records/s over 12 partitions, to a consumer: p99, ms",
        "light-12",
        "p99 ms",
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

/// Runs kload's workloads, and replaces the pages' tables with its results and with `native`.
pub fn write(native: &Report, rounds: u32, released: &str) -> Result<(), Box<dyn Error>> {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let page = root.join("docs/performance.md");
    replace(&page, "native", &native.table())?;
    replace(&page, "released", &released_table(released, rounds)?)?;

    let workloads = [workloads_of(WITH_KAFKA), vec!["curve"]].concat();
    let compared = Results::measure("kafka", &[], rounds, &workloads)?;
    replace(&page, "kafka", &kafka_table(&compared))?;
    replace(&root.join("README.md"), "headlines", &headlines(&compared))?;
    plot::draw(&root.join("docs/latency.svg"), &compared.curves())?;

    let workloads = [vec!["small", "large", "steady-100"], workloads_of(ALONE)].concat();
    let alone = Results::measure("none", &[], 1, &workloads)?;
    replace(&page, "alone", &alone_table(&alone))
}

fn workloads_of(rows: &[Row]) -> Vec<&'static str> {
    let mut workloads: Vec<_> = rows.iter().map(|(workload, _)| *workload).collect();
    workloads.dedup();
    workloads
}

/// A table's line with Imprint's figure, that of the column `other`, and their ratio.
fn comparison(results: &Results, (workload, figure): Row, other: &str) -> String {
    let [ours, theirs] = [IMPRINT, other].map(|column| results.rounds(workload, figure, column));
    let ratio = quotient(ours.median(), theirs.median());
    let cells = [ours.with_range(), theirs.with_range(), ratio];
    format!("| `{workload}` | {figure} | {} |\n", cells.join(" | "))
}

fn kafka_table(results: &Results) -> String {
    let mut table =
        "| workload | figure | Imprint | Kafka | ratio |\n|---|---|---:|---:|---:|\n".to_owned();
    table.extend(
        WITH_KAFKA
            .iter()
            .map(|row| comparison(results, *row, KAFKA)),
    );
    table
}

fn released_table(binary: &str, rounds: u32) -> Result<String, Box<dyn Error>> {
    let mut table = format!(
        "| setting | workload | figure | Imprint | {} | ratio |\n|---|---|---|---:|---:|---:|\n",
        Subject::Released.title()
    );
    for (key, value, rows) in WITH_RELEASE {
        let variable = format!("IMPRINT_{}", key.to_uppercase().replace('.', "_"));
        let arguments = [vec!["-together", "-scale=0.5"], workloads_of(rows)].concat();
        let results = Results::measure(binary, &[(&variable, value)], rounds, &arguments)?;
        for row in *rows {
            _ = write!(
                table,
                "| `{key}={value}` {}",
                comparison(&results, *row, BASELINE)
            );
        }
    }
    Ok(table)
}

fn alone_table(results: &Results) -> String {
    let mut table = "| workload | figure | Imprint |\n|---|---|---:|\n".to_owned();
    for (workload, figure) in ALONE {
        let value = results.rounds(workload, figure, IMPRINT).shown();
        _ = writeln!(table, "| `{workload}` | {figure} | {value} |");
    }
    table
}

fn headlines(results: &Results) -> String {
    let mut table = "| workload | Imprint | Kafka 4.4 |\n|---|---:|---:|\n".to_owned();
    for [description, workload, figure] in HEADLINES {
        let [ours, theirs] =
            [IMPRINT, KAFKA].map(|column| results.rounds(workload, figure, column).shown());
        _ = writeln!(table, "| {description} | {ours} | {theirs} |");
    }
    table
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
