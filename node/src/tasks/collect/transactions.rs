//! Unfinished transactions, exported only by their coordinator.

use crate::core::Core;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::gauge::ConstGauge,
};
use std::{fmt, time::Duration};

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let ages = core.transactions.open_ages();
    let help = "Transactions that this node coordinates and that are open or await their markers";
    super::NodeCollector::gauge(encoder, "transactions_open", help, ages.len() as u64)?;
    let oldest = ConstGauge::new(ages.iter().max().map_or(0.0, Duration::as_secs_f64));
    let help = "Age of the oldest such transaction; 0 if there is none";
    oldest.encode(encoder.encode_descriptor(
        "transaction_oldest_open_seconds",
        help,
        None,
        oldest.metric_type(),
    )?)
}
