//! Evicted transactional ids, and unfinished transactions, which only their coordinator exports.

use crate::Core;
use imprint_node_base::metrics::scrape::single;
use imprint_node_state::{controller::TRANSACTIONS_TOPIC, transactions::TransactionsState};
use prometheus_client::{
    encoding::DescriptorEncoder,
    metrics::{counter::ConstCounter, gauge::ConstGauge},
};
use std::{fmt, time::Duration};

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let logs = core.health.local_partitions(TRANSACTIONS_TOPIC).into_iter();
    let shards = logs.map(|log| core.parts.shards.hosted.of::<TransactionsState>(log));
    let evicted: u64 = shards
        .map(|shard| shard.read(|state| state.record().evicted))
        .sum();
    let evicted = ConstCounter::new(evicted);
    let help = "Single-use transactional ids that this node's replicas evicted before they expired";
    single(encoder, "transactional_ids_evicted", help, &evicted)?;
    let ages = core.transactions.open_ages();
    let help = "Transactions that this node coordinates and that are open or await their markers";
    super::gauge(encoder, "transactions_open", help, ages.len() as u64)?;
    let oldest = ConstGauge::new(ages.iter().max().map_or(0.0, Duration::as_secs_f64));
    let help = "Age of the oldest such transaction; 0 if there is none";
    single(encoder, "transaction_oldest_open_seconds", help, &oldest)
}
