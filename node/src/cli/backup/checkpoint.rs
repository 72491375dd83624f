//! Decides what a backup contains. Its guarantees follow from the order of the steps:
//!
//! 1. Read the consumer groups' offsets. What consumers produced before they committed is therefore in the backup.
//! 2. Wait for the markers of the transactions that are committed, since a commit is acknowledged before them.
//! 3. Take the first checkpoint.
//! 4. Repeat 2 and 3, so that a transaction with one marker in the first checkpoint has all of them in the second.
//! 5. Read the schemas. A record's schema was registered before the record was written.
//!
//! The [generations](super::generations) are listed before all this. So a transaction whose marker compaction has removed has its
//! other markers in the first checkpoint, and every message that superseded another is in the backup.

use super::format::{GroupOffset, Manifest, PLAIN_FORMAT, Partition, Topic};
use super::lacks::{self, Lacks};
use crate::cli::{
    exit::{CliError, ExitStatus},
    output,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_client::{Client, v1};
use imprint_node_base::support::btree;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A manifest without chunks, and its server time in microseconds.
pub async fn take(client: &Client, lacks: &mut Lacks) -> Result<(Manifest, u64), CliError> {
    let (backups, mut markers_come) = (client.backups(), true);
    let mut wait_for_markers = async |lacks: &mut Lacks| {
        if !markers_come {
            return Ok(false);
        }
        let waited = wait_for_markers(client).await;
        markers_come = waited.is_ok();
        lacks.or_default("the outcomes of recent transactions", waited)
    };
    // Offsets that a transaction has committed are pending until its marker.
    wait_for_markers(lacks).await?;
    let mut groups = lacks.or_default(
        "the offsets of consumer groups",
        backups.export_offsets().await,
    )?;
    let mut queues = lacks.or_default("the state of queues", backups.export_queues().await)?;
    // Delivery state can outlive its share group, and a consumer group may have the name by now.
    let names = btree::set(groups.iter().map(|group| &group.name));
    queues.retain(|queue| !names.contains(&queue.name));
    groups.extend(queues);
    wait_for_markers(lacks).await?;
    let mut checkpoint = backups.partial_checkpoint().await?;
    note_failures(&checkpoint, lacks)?;
    let partitions = checkpoint.topics.iter().flat_map(|topic| &topic.partitions);
    let decided = btree::map(partitions.map(|one| (one.partition_id, one.commit_offset)));
    if wait_for_markers(lacks).await? {
        checkpoint = backups.partial_checkpoint().await?;
        note_failures(&checkpoint, lacks)?;
    }
    for name in &checkpoint.restoring_topics {
        output::say(&format!(
            "warning: topic {name:?} is being restored, and is not in this backup"
        ));
    }
    let topics = checkpoint.topics.into_iter();
    let mut topics = btree::map(topics.map(|one| (one.topic_id, topic(one, &decided))));
    for group in groups {
        for committed in group
            .topics
            .into_iter()
            .filter(|one| !one.offsets.is_empty())
        {
            // By id: the offsets of a deleted topic mean nothing in a new one of its name.
            if let Some(topic) = topics.get_mut(&committed.topic_id) {
                let offsets = committed.offsets.into_iter().map(|one| GroupOffset {
                    partition: one.partition,
                    next_offset: one.next_offset,
                    metadata: one.metadata,
                    queue_base64: STANDARD.encode(one.queue),
                });
                topic.groups.insert(group.name.clone(), offsets.collect());
            }
        }
    }
    let schemas = lacks.or_default("the schema registry", super::schemas::export(client).await)?;
    let manifest = Manifest {
        format: PLAIN_FORMAT,
        cluster_id: checkpoint.cluster_id,
        next_partition_id: checkpoint.next_partition_id,
        next_producer_id: checkpoint.next_producer_id,
        requires_logins: checkpoint.requires_logins,
        users_base64: STANDARD.encode(checkpoint.users),
        group_configs_base64: STANDARD.encode(checkpoint.group_configs),
        schemas_base64: STANDARD.encode(prost::Message::encode_to_vec(&schemas)),
        topics: topics.into_values().collect(),
        lacks: Vec::new(),
        erasures: Default::default(),
        checked: Default::default(),
    };
    Ok((manifest, checkpoint.timestamp_us))
}

fn note_failures(checkpoint: &v1::Checkpoint, lacks: &mut Lacks) -> Result<(), CliError> {
    for topic in &checkpoint.topics {
        for (index, partition) in (0..)
            .zip(&topic.partitions)
            .filter(|(_, one)| !one.failure.is_empty())
        {
            let error = CliError::Stream {
                message: partition.failure.clone(),
                status: ExitStatus::Unavailable,
            };
            lacks.add(lacks::partition(&topic.name, index), error)?;
        }
    }
    Ok(())
}

fn topic(topic: v1::BackupTopic, decided: &BTreeMap<u64, u64>) -> Topic {
    let partitions = topic.partitions.iter().map(|one| Partition {
        partition_id: one.partition_id,
        start_offset: one.start_offset,
        decided_offset: decided.get(&one.partition_id).copied().unwrap_or(0),
        end_offset: one.commit_offset,
        restored_offset: one.restored_offset,
        ..Partition::default()
    });
    Topic {
        name: topic.name,
        topic_id: topic.topic_id,
        replication: topic.replication,
        settings: topic.settings.into_iter().collect(),
        groups: BTreeMap::new(),
        partitions: partitions.collect(),
    }
}

/// Waits until the transactions that are committed now have all their markers. False if there is no transactional id at all.
async fn wait_for_markers(client: &Client) -> Result<bool, CliError> {
    let calls = client.transactions();
    let all = calls.list().await?;
    let deadline = Instant::now() + client.options().deadline;
    for first in all
        .iter()
        .filter(|one| one.state() == v1::TransactionState::Committing)
    {
        let id = &first.transactional_id;
        loop {
            let now = calls.describe(id).await?;
            if (now.number, now.state) != (first.number, first.state) {
                break;
            }
            if Instant::now() >= deadline {
                return Err(CliError::NotInTime(format!(
                    "transaction {id:?} is committed but lacks a marker; `imprint cluster health` shows partitions without a leader"
                )));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
    Ok(!all.is_empty())
}
