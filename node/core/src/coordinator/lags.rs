//! Measures the lag of consumer groups, for the metrics and the console.

use super::{
    Coordinator,
    inspect::{LagSource, lacks_position},
    leader::GroupCoordinator,
};
use crate::{routing::query::QUESTIONS_AT_A_TIME, views};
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
    lacks_position: bool,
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
    let (positions, omitted, cut) = coordinator.shard.read(|state| positions(state, max));
    let lookups: Vec<_> = positions
        .into_iter()
        .map(|(position, groups)| lags_at(service, position, groups))
        .collect();
    let found = stream::iter(lookups).buffer_unordered(QUESTIONS_AT_A_TIME);
    let mut lags: Vec<Lag> = found.concat().await;
    lags.extend(cut);
    // Otherwise another node shows them.
    if coordinator.is_warm() {
        *coordinator.shard.lags.lock() = lags.into();
        coordinator
            .shard
            .lags_omitted
            .store(omitted as u64, Ordering::Relaxed);
    }
}

/// The groups at each position, for the first `max` partitions of groups, how many partitions are omitted, and a stand-in for
/// the rest of the group within which the limit falls.
fn positions(
    state: &GroupsState,
    max: usize,
) -> (BTreeMap<Position, Vec<Arc<str>>>, usize, Option<Lag>) {
    let mut cut = None;
    let (mut positions, mut total) = (BTreeMap::<_, Vec<_>>::new(), 0);
    let groups = state.groups_by_activity().into_iter();
    for (name, group) in groups.filter(|(_, group)| !group.is_share()) {
        let mut shared_name = None;
        for (topic, known, partition, slot) in group.slots().take(max.saturating_sub(total)) {
            let position = Position {
                topic_id: known.topic_id,
                partition,
                next_offset: slot.committed.as_ref().map(|one| one.next_offset),
                lacks_position: lacks_position(group, slot),
                topic: topic.into(),
            };
            let name = shared_name.get_or_insert_with(|| Arc::<str>::from(name.as_str()));
            positions
                .entry(position)
                .or_default()
                .push(Arc::clone(name));
        }
        if total < max
            && let Some((topic, _, partition, _)) = group.slots().nth(max - total)
        {
            cut = Some(Lag {
                group: name.as_str().into(),
                topic: topic.into(),
                partition,
                messages: v1::Figure::unknown(v1::Missing::Cut),
                age_ms: 0,
            });
        }
        total += group.partitions();
    }
    (positions, total.saturating_sub(max), cut)
}

async fn lags_at(service: &Coordinator, position: Position, groups: Vec<Arc<str>>) -> Vec<Lag> {
    let partition = v1::GroupPartition {
        topic: position.topic.to_string(),
        partition: position.partition,
        next_offset: position.next_offset,
        lacks_position: position.lacks_position,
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
    let messages = views::group::lag_in(&found);
    // A consumer may have begun at the end, or keep its offsets elsewhere.
    let age_ms = found.next_offset.and(found.lag_ms).unwrap_or(0);
    let lag = |group| Lag {
        group,
        topic: Arc::clone(&position.topic),
        partition: position.partition,
        messages,
        age_ms,
    };
    groups.into_iter().map(lag).collect()
}
