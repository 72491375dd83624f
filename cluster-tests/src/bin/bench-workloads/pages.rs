//! Writes the measured tables of `docs/performance.md` and the README, and the plot.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;

use crate::kload::{IMPRINT, KAFKA, RATIO, Results};
use crate::plot;
use crate::report::Report;
use Goal::{AtLeast, AtMost};

/// A bound on a ratio to Kafka, or on a figure of Imprint alone.
#[derive(Clone, Copy)]
enum Goal {
    AtLeast(f64),
    AtMost(f64),
}

/// A workload of kload, one of its figures, and the goal.
type Row = (&'static str, &'static str, Option<Goal>);

const WITH_KAFKA: &[Row] = &[
    ("single", "p50 ms", Some(AtMost(1.2))),
    ("singles-1", "records/s", Some(AtLeast(1.1))),
    ("singles-16", "records/s", Some(AtLeast(1.1))),
    ("steady-100", "p50 ms", Some(AtMost(1.2))),
    ("steady-100", "p99 ms", Some(AtMost(1.0))),
    ("steady-100", "server cores", None),
    ("steady-1000", "p50 ms", None),
    ("steady-1000", "server cores", Some(AtMost(0.4))),
    ("small", "write: records/s", Some(AtLeast(1.0))),
    ("small", "read: records/s", Some(AtLeast(0.95))),
    ("small", "disk: allocated bytes/record", Some(AtMost(1.05))),
    ("large", "write: records/s", Some(AtLeast(0.9))),
    ("large", "read: records/s", Some(AtLeast(0.95))),
    ("large", "disk: allocated bytes/record", Some(AtMost(1.05))),
    ("json-zstd", "write: records/s", Some(AtLeast(0.9))),
    ("json-zstd", "write: server µs/record", Some(AtMost(1.2))),
    ("json-zstd", "read: records/s", Some(AtLeast(0.95))),
    ("json-zstd", "read: server µs/record", Some(AtMost(2.0))),
    (
        "json-zstd",
        "read: fetched bytes/record",
        Some(AtMost(1.05)),
    ),
    (
        "json-zstd",
        "disk: allocated bytes/record",
        Some(AtMost(1.05)),
    ),
];

const ALONE: &[Row] = &[
    ("memory", "memory: idle MiB", None),
    ("memory", "memory: rested/idle", Some(AtMost(2.0))),
    ("many", "set-up s", None),
    ("many", "p50 ms", None),
    ("many", "p99 ms", None),
    ("many", "server cores", None),
    ("many", "elections", Some(AtMost(0.0))),
    ("many", "memory: peak MiB", Some(AtMost(1536.0))),
    ("many", "memory: rested/idle", Some(AtMost(2.0))),
    ("many", "leaders after kill -9, s", Some(AtMost(5.0))),
];

/// The README's rows: a description, the workload and its figure.
const HEADLINES: &[[&str; 3]] = &[
    ["one 1 KiB record at a time: p50, ms", "single", "p50 ms"],
    ["16 such producers: records/s", "singles-1", "records/s"],
    [
        "5,000 records/s over 100 partitions, to a consumer: p50, ms",
        "steady-100",
        "p50 ms",
    ],
    [
        "500 records/s over 1,000 partitions: p50, ms",
        "steady-1000",
        "p50 ms",
    ],
    ["the same: server cores", "steady-1000", "server cores"],
    [
        "100-byte records in batches: records/s",
        "small",
        "write: records/s",
    ],
    [
        "1 KiB records in batches: records/s",
        "large",
        "write: records/s",
    ],
    ["reading those: records/s", "large", "read: records/s"],
];

/// Runs kload's workloads, and replaces the pages' tables with its results and with `native`.
pub fn write(native: &Report, rounds: u32) -> Result<(), Box<dyn Error>> {
    let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let page = root.join("docs/performance.md");
    replace(&page, "native", &native.table())?;

    let mut workloads: Vec<_> = WITH_KAFKA.iter().map(|(workload, ..)| *workload).collect();
    workloads.dedup();
    workloads.push("curve");
    let compared = Results::measure("kafka", rounds, &workloads)?;
    let with_kafka = table(&compared, WITH_KAFKA, &[IMPRINT, KAFKA], RATIO);
    replace(&page, "kafka", &with_kafka)?;
    replace(&root.join("README.md"), "headlines", &headlines(&compared))?;
    plot::draw(&root.join("docs/latency.svg"), &compared.curves())?;

    let workloads = ["small", "large", "steady-100", "memory", "many"];
    let alone = Results::measure("none", 1, &workloads)?;
    replace(&page, "alone", &table(&alone, ALONE, &[], IMPRINT))
}

/// The medians of `columns`, then the column that the goals apply to, in bold where it misses one.
fn table(results: &Results, rows: &[Row], columns: &[&str], judged: &str) -> String {
    let titles = [columns, &[judged, "goal"]].concat();
    let alignment = "---:|".repeat(titles.len());
    let mut table = format!(
        "| workload | figure | {} |\n|---|---|{alignment}\n",
        titles.join(" | ")
    );
    for (workload, figure, goal) in rows {
        let rounds = |column| results.rounds(workload, figure, column);
        let mut cells = Vec::from_iter(columns.iter().map(|column| rounds(column).shown()));
        let value = rounds(judged);
        let (is_met, goal) = match *goal {
            None => (true, String::new()),
            Some(AtLeast(bound)) => (value.median() >= bound, format!("≥ {bound}")),
            Some(AtMost(bound)) => (value.median() <= bound, format!("≤ {bound}")),
        };
        let bold = if is_met { "" } else { "**" };
        cells.extend([format!("{bold}{}{bold}", value.with_range()), goal]);
        _ = writeln!(table, "| `{workload}` | {figure} | {} |", cells.join(" | "));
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
