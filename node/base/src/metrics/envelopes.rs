//! Counts rejected envelopes from any source, by violated rule.

use crate::metrics::scrape::counters;
use imprint_proto::envelope::refused;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
use std::fmt;

/// Reads the process's counters when the page is asked for.
#[derive(Debug)]
pub struct RefusedEnvelopes;

impl Collector for RefusedEnvelopes {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Envelopes rejected, by violated rule";
        let series = refused().map(|(rule, count)| ([("rule", rule.label())], count));
        counters(&mut encoder, "envelopes_refused", help, series)
    }
}
