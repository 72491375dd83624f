//! Clients of consumer groups (I13).

use std::collections::BTreeMap;
use std::time::Duration;

use imprint_client::{GroupError, GroupOptions, OnTrimmed, TopicPartition, v1};

use super::readers::check_read_error;
use super::{Actor, sleep};
use crate::check::Invariant::ConsumerGroups;
use crate::check::{Log, Partition};
use crate::history::{note, require};

/// Its members read all topics.
const READERS: &str = "readers";
/// It has no members, so anybody may commit.
const MANUAL: &str = "manual";

/// Joins, reads for a while, leaves with or without a last commit, and joins again. `check` gets each offset that it receives.
pub async fn member(actor: &Actor, check: fn(&Log, u64)) {
    loop {
        sleep(actor.rng.within(1..400)).await;
        match session(actor, check).await {
            Ok(()) => note!("{actor} left the consumer group"),
            Err(GroupError::Read { error, .. }) => check_read_error(actor, &error),
            Err(error) => {
                note!("{actor} lost the consumer group: {error}");
                if let GroupError::Call(error) = &error {
                    // The library's heartbeats are not visible here, so its session may have timed out.
                    actor.check_retriable(
                        "a member's call",
                        error,
                        &["UNKNOWN_MEMBER", "MEMBER_FENCED"],
                    );
                }
            }
        }
    }
}

async fn session(actor: &Actor, check: fn(&Log, u64)) -> Result<(), GroupError> {
    let partitions = actor.partitions();
    let mut topics: Vec<&str> = partitions
        .iter()
        .map(|partition| &*partition.topic)
        .collect();
    topics.dedup();
    let options = GroupOptions {
        commit_every: Some(Duration::from_millis(500)),
        session_timeout: Duration::from_secs(2),
        name: Some(actor.to_string()),
        on_trimmed: OnTrimmed::Start,
        ..GroupOptions::default()
    };
    let mut consumer = actor
        .client
        .group_consumer(READERS, &topics, options)
        .await?;
    while actor.is_over() || !actor.rng.one_in(60) {
        let message = consumer.next().await?;
        note!("{actor} {} received {}", message.partition, message.offset);
        let mut model = actor.model();
        let log = model.log_named(&message.partition.topic, message.partition.partition);
        log.read_message(message.offset, &message.payload);
        check(log, message.offset);
        log.delivered.insert(message.offset);
    }
    if actor.rng.one_in(2) {
        consumer.close().await?;
    }
    Ok(())
}

pub async fn commit(actor: &Actor) {
    let mut known = BTreeMap::new();
    while actor.next_turn(1..400).await {
        let (partition, rng) = (actor.any_partition(), &actor.rng);
        let group = rng.pick(&[READERS, MANUAL, MANUAL]);
        let committed = if group == MANUAL && !rng.one_in(3) {
            commit_near_end(actor, &partition).await
        } else {
            fetch(actor, group, &partition).await
        };
        let Some(offset) = committed else { continue };
        note!("{actor} {partition} has the committed offset {offset} in {group}");
        let before = known.insert((group, partition.id), offset).unwrap_or(0);
        require!(
            ConsumerGroups,
            offset >= before,
            "{partition}: the committed offset of {group} fell from {before} to {offset}"
        );
        let mut log = actor.log(&partition);
        log.claim_committed(offset, ConsumerGroups);
        let missing = log.first_undelivered();
        require!(
            ConsumerGroups,
            group == MANUAL || offset <= missing,
            "{partition}: {group} committed {offset} without receiving {missing}"
        );
    }
}

/// Tries an offset that may be below the committed offset or above the commit point. Returns it if it was accepted.
async fn commit_near_end(actor: &Actor, partition: &Partition) -> Option<u64> {
    let next_offset = (actor.log(partition).end() + 5).saturating_sub(actor.rng.within(0..30));
    let offset = v1::OffsetCommit {
        topic: partition.topic.clone(),
        partition: partition.index,
        next_offset,
        ..Default::default()
    };
    let request = v1::CommitOffsetsRequest {
        group: MANUAL.into(),
        offsets: vec![offset],
        ..Default::default()
    };
    let results = actor
        .call(actor.client.groups().commit(request))
        .await
        .inspect_err(|error| actor.check_retriable("CommitOffsets", error, &[]))
        .ok()?;
    results.first()?.reason.is_empty().then_some(next_offset)
}

async fn fetch(actor: &Actor, group: &str, partition: &Partition) -> Option<u64> {
    let partitions = [TopicPartition::new(&partition.topic, partition.index)];
    match actor
        .call(actor.client.groups().committed(group, &partitions))
        .await
    {
        Ok(offsets) => Some(offsets.first().map_or(0, |offset| offset.next_offset)),
        Err(error) => {
            actor.check_retriable("committed offsets", &error, &["GROUP_NOT_FOUND"]);
            (error.reason() == Some("GROUP_NOT_FOUND")).then_some(0)
        }
    }
}
