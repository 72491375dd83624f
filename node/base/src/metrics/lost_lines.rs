//! Counts the log lines that standard error did not take.

use crate::logging::{self, Lost};
use crate::metrics::scrape::counters;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
use std::fmt;

#[derive(Debug)]
pub(super) struct LostLines;

impl Collector for LostLines {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Log lines dropped because standard error failed or was not read, by log";
        let Lost { audit, other } = logging::lost();
        let series = [([("log", "audit")], audit), ([("log", "other")], other)];
        counters(&mut encoder, "log_lines_lost", help, series)
    }
}
