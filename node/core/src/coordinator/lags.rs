//! Measures the lag of consumer groups, for the metrics and the console.

use super::{Coordinator, inspect::LagSource, leader::GroupCoordinator};
use crate::routing::query::QUESTIONS_AT_A_TIME;
use futures_util::{StreamExt, stream};
use imprint_node_base::{config::keys, request::CallContext};
use imprint_node_state::consumer_groups::{GroupsState, Lag};
use imprint_proto::v1;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(5);
/// For one partition.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A committed offset, or its absence. Groups at the same position share one lookup.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    topic_id: u64,
    partition: u32,
    next_offset: Option<u64>,
    topic: Arc<str>,
}

/// Runs apart from the coordinator's other work, since it may have to ask other nodes and to read from disks.
pub(super) async fn measure(service: &Coordinator, index: usize) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Some(log) = service.host.log_of::<GroupsState>(index)
            && let Some(replica) = service.node.replica(log)
        {
            let coordinator = service.host.at::<GroupsState>(log, replica);
            if coordinator.is_warm() {
                measure_once(service, &coordinator).await;
            }
        }
    }
}

async fn measure_once(service: &Coordinator, coordinator: &GroupCoordinator) {
    let max = service.node.settings.get(keys::GROUPS_MAX_SERIES) as usize;
    let (positions, omitted) = coordinator.shard.read(|state| positions(state, max));
    let lookups: Vec<_> = positions
        .into_iter()
        .map(|(position, groups)| lags_at(service, position, groups))
        .collect();
    let found = stream::iter(lookups).buffer_unordered(QUESTIONS_AT_A_TIME);
    let lags: Vec<Lag> = found.concat().await;
    // Otherwise another node shows them.
    if coordinator.is_warm() {
        *coordinator.shard.lags.lock() = lags.into();
        coordinator
            .shard
            .lags_omitted
            .store(omitted as u64, Ordering::Relaxed);
    }
}

/// The groups at each position, for the first `max` partitions of groups, and how many partitions are omitted.
fn positions(state: &GroupsState, max: usize) -> (BTreeMap<Position, Vec<Arc<str>>>, usize) {
    let (mut positions, mut total) = (BTreeMap::<_, Vec<_>>::new(), 0);
    let groups = state.groups_by_activity().into_iter();
    for (name, group) in groups.filter(|(_, group)| !group.is_share()) {
        let mut shared_name = None;
        for (topic, known, partition, slot) in group.slots().take(max.saturating_sub(total)) {
            let position = Position {
                topic_id: known.topic_id,
                partition,
                next_offset: slot.committed.as_ref().map(|one| one.next_offset),
                topic: topic.into(),
            };
            let name = shared_name.get_or_insert_with(|| Arc::<str>::from(name.as_str()));
            positions
                .entry(position)
                .or_default()
                .push(Arc::clone(name));
        }
        total += group.partitions();
    }
    (positions, total.saturating_sub(max))
}

/// Empty if the lag is unknown.
async fn lags_at(service: &Coordinator, position: Position, groups: Vec<Arc<str>>) -> Vec<Lag> {
    let partition = v1::GroupPartition {
        topic: position.topic.to_string(),
        partition: position.partition,
        next_offset: position.next_offset,
        ..v1::GroupPartition::default()
    };
    let mut context = CallContext::node(TIMEOUT);
    // A partition without a leader must not delay the figures of the others.
    context.patience = Some(Instant::now());
    let found = service.with_lag(
        position.topic_id,
        partition,
        LagSource::AnyReplica,
        &context,
    );
    let found = found.await;
    let Some((messages, age_ms)) = found.lag_messages.zip(found.lag_ms) else {
        return Vec::new();
    };
    // A consumer may have begun at the end, or keep its offsets elsewhere.
    let age_ms = found.next_offset.map_or(0, |_| age_ms);
    let lag = |group| Lag {
        group,
        topic: Arc::clone(&position.topic),
        partition: position.partition,
        messages,
        age_ms,
    };
    groups.into_iter().map(lag).collect()
}
