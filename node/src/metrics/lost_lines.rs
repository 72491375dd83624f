//! Counts the log lines that standard error did not take.

use crate::logging::{self, Lost};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
};
use std::fmt;

#[derive(Debug)]
pub(super) struct LostLines;

impl Collector for LostLines {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Log lines dropped because standard error failed or was not read, by log";
        let mut metric =
            encoder.encode_descriptor("log_lines_lost", help, None, MetricType::Counter)?;
        let Lost { audit, other } = logging::lost();
        for (log, count) in [("audit", audit), ("other", other)] {
            ConstCounter::new(count).encode(metric.encode_family(&[("log", log)])?)?;
        }
        Ok(())
    }
}
