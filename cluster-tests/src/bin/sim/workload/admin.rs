//! What an operator does.

use std::collections::{BTreeMap, HashMap};

use imprint_client::{NewTopic, Position, TrimTopic};
use imprint_raft::disk::SimDisk;

use super::{Actor, DEADLINE, sleep};
use crate::check::Invariant::{DenseOffsets, Liveness};
use crate::check::{Log, Partition};
use crate::history::{note, require, violated};
use crate::plan::{LocalRetention, Topic};
use crate::world::{Host, Millis};

/// Nothing expires by this in a run, unless a node trusts a wrong clock.
const SETTINGS: [(&str, &str); 2] = [("segment_bytes", "64KiB"), ("retention_ms", "7d")];
/// That `retention_ms`.
pub const RETENTION: Millis = 7 * 86_400_000;

/// Without writes, everything is compacted within seconds.
const COMPACTED: [(&str, &str); 3] = [
    ("cleanup_policy", "compact,delete"),
    ("max_compaction_lag_ms", "1s"),
    ("transactions", "true"),
];

/// The settings of every topic, and those that tier it.
pub fn settings(local: Option<LocalRetention>) -> HashMap<String, String> {
    let mut settings = Vec::from(SETTINGS.map(|(key, value)| (key, value.to_owned())));
    if let Some(LocalRetention { ms, bytes }) = local {
        settings.extend([
            ("tiered", "true".into()),
            ("local_retention_ms", ms.to_string()),
        ]);
        // Compressed messages would never fill a segment.
        settings.push(("segment_ms", "700".into()));
        settings.extend(bytes.map(|bytes| ("local_retention_bytes", bytes.to_string())));
    }
    settings
        .into_iter()
        .map(|(key, value)| (key.into(), value))
        .collect()
}

pub fn long_segments(actor: &Actor) -> Option<(String, String)> {
    let size = actor.shared.long_segments.get()?;
    Some(("segment_bytes".into(), size.into()))
}

pub async fn create_topic(
    actor: Actor,
    topic: Topic,
    further_settings: &[(&str, &str)],
    disks: BTreeMap<Host, SimDisk>,
    max_producers: Option<usize>,
) {
    let mut new = NewTopic {
        name: topic.name,
        partitions: topic.partitions,
        replication: topic.replication,
        settings: settings(topic.local_retention),
    };
    new.settings.extend(long_segments(&actor));
    if let Some(bytes) = topic.max_batch_bytes {
        new.settings
            .insert("max_batch_bytes".into(), bytes.to_string());
    }
    if let Some(compression) = topic.compression {
        new.settings
            .insert("compression".into(), compression.into());
    }
    let (delete_retention, is_tiered) = (topic.delete_retention, topic.local_retention.is_some());
    if let Some(time) = delete_retention {
        new.settings
            .extend(COMPACTED.map(|(key, value)| (key.into(), value.into())));
        new.settings
            .insert("delete_retention_ms".into(), format!("{time}ms"));
    }
    for &(key, value) in further_settings {
        new.settings.insert(key.into(), value.into());
    }
    let created = actor.client.admin().create_topic(new).await;
    let topic = created
        .unwrap_or_else(|error| violated!(Liveness, "a healthy cluster creates no topic: {error}"));
    for created in topic.partitions {
        let (index, id) = (created.index, created.partition_id);
        let partition = Partition {
            topic: topic.name.clone(),
            index,
            id,
        };
        let hosts = created.replicas.iter().map(|replica| Host(replica.node_id));
        let voters: BTreeMap<_, _> = hosts.map(|host| (host, disks[&host].clone())).collect();
        note!("{partition} is Raft group {id} on {:?}", voters.keys());
        let mut log = Log::new(partition, voters, max_producers, delete_retention);
        log.is_tiered = is_tiered;
        actor.model().logs.insert(id, log);
    }
}

/// Trims close to the end, so that a replica that was away needs a snapshot. Leaves more of a compacted topic, and often of a
/// tiered one.
pub async fn trim(actor: &Actor) {
    while actor.next_turn(300..2000).await {
        let partition = actor.any_partition();
        let is_tiered = actor.log(&partition).is_tiered;
        let spares = actor.is_compacted() || is_tiered && !actor.rng.one_in(3);
        let keep = actor.rng.pick(&[0, 3, 30]) + if spares { 40 } else { 0 };
        let keep = keep * actor.scale() as u64;
        let before = actor.log(&partition).seen.saturating_sub(keep);
        raise(&mut actor.log(&partition).trim_requested, before);
        actor.log(&partition).trims_asked.insert(before);
        note!("{actor} {partition} trim before {before}");
        let trim = TrimTopic {
            topic: partition.topic.clone(),
            partitions: vec![partition.index],
            before: Position::Offset(before),
            dry_run: false,
        };
        let results = actor.call(actor.client.admin().trim_topic(trim)).await;
        for result in results
            .iter()
            .flatten()
            .filter(|result| result.reason.is_empty())
        {
            let (mut log, start) = (actor.log(&partition), result.start_offset);
            note!("{actor} {partition} trimmed to {start}");
            log.claim_start(start);
            require!(
                DenseOffsets,
                start >= before,
                "{partition} starts at {start} after a trim to {before}"
            );
            raise(&mut log.trim_acknowledged, start);
        }
    }
}

/// Goes on while the other clients are idle.
pub async fn prefer_damaged_leader(actor: &Actor) {
    while !actor.is_over() {
        for partition in actor.partitions() {
            let Some(host) = actor.log(&partition).damaged_host() else {
                continue;
            };
            transfer(actor, &partition, host).await;
        }
        sleep(600).await;
    }
}

pub(crate) async fn transfer(actor: &Actor, partition: &Partition, to: Host) {
    let admin = actor.client.admin();
    let transfer = admin.transfer_leader(&partition.topic, partition.index, Some(to.0), false);
    if let Err(error) = transfer.await {
        note!("{actor} does not make {to} lead {partition}: {error}");
    }
}

fn raise(value: &mut u64, to: u64) {
    *value = to.max(*value);
}

/// Returns once `imprint verify` finds all replicas equal. It reads every stored byte, so it reaches every flipped bit.
pub async fn verify(actor: Actor) {
    loop {
        match actor.client.admin().verify("", DEADLINE).await {
            Ok(partitions) => match partitions.iter().find(|partition| !partition.equal) {
                Some(bad) => note!("verify {}/{}: {}", bad.topic, bad.partition, bad.problem),
                None => return,
            },
            Err(error) => note!("verify: {error}"),
        }
        sleep(500).await;
    }
}
