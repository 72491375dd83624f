//! The measured figures and their table.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use imprint_cluster_tests::machine::DiskLimits;

pub const WRITE_RATE: &str = "W3 MB/s";
pub const READ_RATE: &str = "W4 MB/s";

/// A column of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Subject {
    Imprint,
    Released,
    /// Only in the plot of what `kload` measures.
    #[value(skip)]
    Kafka,
}

impl Subject {
    pub fn title(self) -> &'static str {
        match self {
            Subject::Imprint => "Imprint",
            // The release that `scripts/released-binary.sh` builds by default.
            Subject::Released => "0.1.9",
            Subject::Kafka => "Kafka, default",
        }
    }
}

/// What an open loop achieved at one offered rate.
#[derive(Debug, Clone, Copy)]
pub struct Point {
    pub messages_per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
}

#[derive(Default)]
pub struct Report {
    samples: Vec<(Subject, String, f64)>,
    pub curves: BTreeMap<Subject, Vec<Point>>,
}

impl Report {
    pub fn put(&mut self, subject: Subject, figure: &str, value: f64) {
        eprintln!("{}: {figure}: {}", subject.title(), shown(value));
        self.samples.push((subject, figure.to_owned(), value));
    }

    pub fn add(&mut self, other: Report) {
        self.samples.extend(other.samples);
        self.curves.extend(other.curves);
    }

    /// Adds the machine's limits to the figures of one round.
    pub fn add_machine_limits(&mut self, subject: Subject, disk: DiskLimits, tcp_mb_s: f64) {
        self.put(
            subject,
            "machine: 4 KiB append and sync, p50, ms",
            disk.sync_p50_ms,
        );
        let limits = [
            ("one of three appenders", disk.three_appends_mb_s),
            ("loopback TCP", tcp_mb_s),
        ];
        for (name, limit) in limits {
            self.put(subject, &format!("machine: {name}, MB/s"), limit);
        }
    }

    fn sorted(&self, subject: Subject, figure: &str) -> Vec<f64> {
        let samples = self
            .samples
            .iter()
            .filter(|sample| sample.0 == subject && sample.1 == figure);
        let mut values: Vec<f64> = samples.map(|sample| sample.2).collect();
        values.sort_by(f64::total_cmp);
        values
    }

    /// Markdown: the median and range of each figure, and Imprint's ratio to each other median.
    pub fn table(&self) -> String {
        let subjects: BTreeSet<Subject> = self.samples.iter().map(|sample| sample.0).collect();
        let number = |figure: &str| {
            figure
                .split(|c: char| !c.is_ascii_digit())
                .nth(1)?
                .parse::<u32>()
                .ok()
        };
        let figures: BTreeSet<_> = self
            .samples
            .iter()
            .map(|(_, figure, _)| (number(figure), figure))
            .collect();
        let titles: Vec<&str> = subjects.iter().map(|subject| subject.title()).collect();
        let mut table = format!(
            "| figure | {} |\n|---|{}\n",
            titles.join(" | "),
            "---:|".repeat(titles.len())
        );
        for (_, figure) in figures {
            let cells: Vec<String> = subjects
                .iter()
                .map(|&subject| self.cell(subject, figure))
                .collect();
            table += &format!("| {figure} | {} |\n", cells.join(" | "));
        }
        table
    }

    fn cell(&self, subject: Subject, figure: &str) -> String {
        let values = self.sorted(subject, figure);
        let Some(middle) = median(&values) else {
            return String::new();
        };
        let mut cell = with_range(&values);
        let is_compared = subject != Subject::Imprint
            && middle > 0.0
            && !figure.starts_with("machine")
            && !figure.contains("ratio");
        if is_compared && let Some(ours) = median(&self.sorted(Subject::Imprint, figure)) {
            cell += &format!(" **×{}**", quotient(ours, middle));
        }
        cell
    }
}

/// The median, and the range if there are several values.
pub fn with_range(sorted: &[f64]) -> String {
    let middle = median(sorted).map(shown).unwrap_or_default();
    match sorted {
        [min, .., max] => format!("{middle} ({}–{})", shown(*min), shown(*max)),
        _ => middle,
    }
}

pub fn median(sorted: &[f64]) -> Option<f64> {
    let last = sorted.len().checked_sub(1)?;
    Some(sorted[last / 2].midpoint(sorted[sorted.len() / 2]))
}

/// The ratio of two figures as they are printed, so that a reader can check it.
pub fn quotient(ours: f64, theirs: f64) -> String {
    let printed = |value: f64| {
        shown(value)
            .replace(',', "")
            .parse::<f64>()
            .unwrap_or(value)
    };
    shown(printed(ours) / printed(theirs))
}

/// About three significant digits.
pub fn shown(value: f64) -> String {
    if value >= 999.5 {
        let unit = 10_f64.powi(value.log10() as i32 - 2);
        let mut digits = format!("{:.0}", (value / unit).round() * unit);
        for comma in (1..digits.len()).rev().skip(2).step_by(3) {
            digits.insert(comma, ',');
        }
        return digits;
    }
    let decimals = match value {
        0.0 | 100.0.. => 0,
        10.0.. => 1,
        0.05.. => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}
