//! What the operator of `--crossed` does on a running cluster.

use std::collections::BTreeSet;

use imprint_client::v1::link_source::Kind;
use imprint_client::{Client, ClientError, ClientOptions, NewTopic, v1};

use super::{MAIN, QUEUE, readers};
use crate::check::Invariant::OnlyAnnounced;
use crate::check::Partition;
use crate::check::crossed::Log;
use crate::history::require;
use crate::plan::LocalRetention;
use crate::plan::crossed::Switches;
use crate::workload::{Actor, DEADLINE, admin, connect};
use crate::world::{CLIENT_PORT, Host, PEER_PORT};

const COMPACTED: &str = "compacted";
const EXPIRING: &str = "expiring";
const PASSING: &str = "passing";
const LINK: &str = "standby";

async fn create(actor: &Actor, name: &str, on: Switches) -> Result<(), ClientError> {
    let mut settings =
        admin::settings((name == MAIN && on.bucket).then_some(LocalRetention::SHORTEST));
    let mut set = |key: &str, value: &str| settings.insert(key.into(), value.into());
    set("transactions", "true");
    if name != MAIN {
        set("segment_ms", "700");
    }
    let retention = on.retention.filter(|_| name == EXPIRING);
    if let Some(time) = retention {
        set("retention_ms", &format!("{time}ms"));
    }
    if name == COMPACTED {
        set("cleanup_policy", "compact,delete");
        set("max_compaction_lag_ms", "1s");
        // A mirror that misses a tombstone is rightly suspect.
        set("delete_retention_ms", if on.link { "1h" } else { "1500ms" });
    }
    let new = NewTopic {
        name: name.into(),
        partitions: 1 + u32::from(name == MAIN),
        replication: on.nodes as u32,
        settings,
    };
    let give_ups = actor.ledger().give_ups;
    for created in actor.client.admin().create_topic(new).await?.partitions {
        let mut ledger = actor.ledger();
        let log = Log {
            partition: Partition {
                topic: name.into(),
                index: created.index,
                id: created.partition_id,
            },
            is_compacted: name == COMPACTED,
            retention,
            is_passing: name.starts_with(PASSING),
            may_be_gone: ledger.give_ups != give_ups,
            is_deleted: false,
        };
        ledger.add_log(log);
    }
    Ok(())
}

pub async fn set_up(actor: Actor, on: Switches) {
    let (actor, client) = (&actor, &actor.client);
    if on.bucket {
        actor
            .until_served("the bucket", async || {
                client.admin().set_tiering("s3://sim").await
            })
            .await;
    }
    for (name, is_on) in [
        (MAIN, true),
        (COMPACTED, on.compaction),
        (EXPIRING, on.retention.is_some()),
    ] {
        if is_on {
            actor
                .until_served(name, async || create(actor, name, on).await)
                .await;
        }
    }
    if on.queue {
        let settings = v1::QueueSettings {
            lock_ms: Some(1000),
            delivery_limit: Some(10),
            isolation: v1::Isolation::Committed.into(),
            start: Some(v1::queue_settings::Start::Earliest(true)),
            backoff: Some(v1::QueueBackoff::default()),
            ..Default::default()
        };
        actor
            .until_served("the queue", async || {
                client.queues().configure(QUEUE, settings.clone()).await
            })
            .await;
    }
}

/// Creates topics, and deletes some while producers write to them.
pub(super) async fn pass_topics(actor: &Actor, on: Switches) {
    for number in 0.. {
        if !actor.next_turn(50..400).await {
            return;
        }
        _ = create(actor, &format!("{PASSING}-{number}"), on).await;
        let passing = actor
            .ledger()
            .partitions(|log| log.is_passing && !log.is_deleted);
        if passing.len() > 2 && actor.next_turn(0..1).await {
            let doomed = actor.rng.pick(&passing);
            actor
                .ledger()
                .logs
                .entry(doomed.id)
                .and_modify(|log| log.is_deleted = true);
            _ = actor.client.admin().delete_topic(&doomed.topic).await;
        }
    }
}

/// What the manual asks for after a cut of the controller's log.
pub async fn tidy(actor: &Actor, on: Switches) {
    let admin = actor.client.admin();
    if on.bucket {
        actor
            .until_served("uploads", async || admin.resume_tiering().await)
            .await;
    }
    let topics = actor
        .until_served("the topics", async || admin.list_topics().await)
        .await;
    let existing = BTreeSet::from_iter(topics.iter().map(|topic| topic.name.as_str()));
    for log in actor.ledger().logs.values_mut() {
        log.is_deleted |= log.may_be_gone && !existing.contains(&*log.partition.topic);
    }
    let deleted = actor
        .ledger()
        .partitions(|log| log.is_deleted && existing.contains(&*log.partition.topic));
    for partition in deleted {
        let delete = async || match admin.delete_topic(&partition.topic).await {
            Err(error) if error.reason() == Some("TOPIC_NOT_FOUND") => Ok(()),
            deleted => deleted,
        };
        actor.until_served("a deletion", delete).await;
    }
}

pub async fn add_member(actor: Actor, new: Host) {
    let add = async || {
        actor
            .client
            .admin()
            .add_member(new.0, &format!("{new}:{PEER_PORT}"), false)
            .await
    };
    actor.until_served("the new member", add).await;
}

/// Returns once `old` has left.
pub async fn remove_member(actor: Actor, old: Host) {
    let admin = actor.client.admin();
    actor
        .until_served("the removal", async || {
            admin.remove_member(old.0, false).await
        })
        .await;
    let has_left = async || {
        let members = admin
            .list_members()
            .await
            .map_err(|error| error.to_string())?;
        let stays = members
            .iter()
            .find(|it| it.node_id == old.0 || it.state != "active");
        stays.map_or(Ok(()), |member| Err(format!("{member:?}")))
    };
    actor.until("the removal", has_left).await;
}

/// Gives up the partition's damaged history file, if it has one.
pub async fn give_up_history(actor: Actor, partition: Partition) {
    let admin = actor.client.admin();
    let mut request = v1::GiveUpHistoryRequest {
        topic: partition.topic.clone(),
        partition: partition.index,
        dry_run: true,
        ..Default::default()
    };
    let find = async || {
        let verified = admin
            .verify(&partition.topic, DEADLINE)
            .await
            .map_err(|error| error.to_string())?;
        if verified.iter().all(|it| it.equal) {
            return Ok(None);
        }
        let lost = admin
            .give_up_history(request.clone())
            .await
            .map_err(|error| error.to_string())?;
        lost.into_iter()
            .next()
            .map(Some)
            .ok_or_else(|| format!("{verified:?}"))
    };
    let Some(lost) = actor.until("the lost file", find).await else {
        return;
    };
    (request.from_offset, request.to_offset, request.dry_run) =
        (lost.from_offset, lost.to_offset, false);
    actor
        .until_served("giving up the file", async || {
            admin.give_up_history(request.clone()).await
        })
        .await;
    let mut ledger = actor.ledger();
    ledger.announce_gap(partition.id, lost.from_offset..lost.to_offset);
    ledger.give_ups += 1;
}

pub(super) fn standby_at(actor: &Actor, host: Host) -> Client {
    connect(
        &[host],
        &actor.network,
        ClientOptions::default(),
        &actor.rng,
    )
}

fn mirrored(actor: &Actor) -> Vec<Partition> {
    actor
        .ledger()
        .partitions(|log| !log.is_passing && log.retention.is_none())
}

pub(super) fn link_to(actor: &Actor, name: &str, topics: Vec<String>) -> v1::CreateLinkRequest {
    let servers = Vec::from_iter(
        actor
            .nodes
            .iter()
            .map(|node| format!("{node}:{CLIENT_PORT}")),
    );
    v1::CreateLinkRequest {
        name: name.into(),
        source: Some(v1::LinkSource {
            kind: Some(Kind::Imprint(servers.join(","))),
            allow_open: false,
        }),
        topics,
        ..Default::default()
    }
}

pub async fn link(actor: Actor, host: Host) {
    let topics = BTreeSet::from_iter(mirrored(&actor).into_iter().map(|it| it.topic));
    let request = link_to(&actor, LINK, topics.into_iter().collect());
    let mirrors = standby_at(&actor, host).mirrors();
    actor
        .until_served("the link", async || {
            mirrors.create_link(request.clone()).await
        })
        .await;
}

/// The link has passed every gap, and its mirrors have all that the source has.
pub async fn promote(actor: Actor, host: Host) {
    let (standby, partitions) = (standby_at(&actor, host), mirrored(&actor));
    let request = v1::PromoteMirrorsRequest {
        mirrors: Some(v1::MirrorSelection {
            link: LINK.into(),
            topics: Vec::new(),
            ..Default::default()
        }),
        accept_aborted: true,
        abandon_groups: vec!["*".into()],
        ..Default::default()
    };
    let promote = async || match standby.mirrors().promote(request.clone()).await {
        Ok(promoted) if promoted.done => Ok(promoted),
        other => Err(format!("{other:?}")),
    };
    let promoted = actor.until("the promotion", promote).await;
    for partition in &partitions {
        require!(
            OnlyAnnounced,
            promoted.topics.contains(&partition.topic),
            "{partition} is not promoted: {promoted:?}"
        );
        readers::read_mirror(&actor, &standby, partition).await;
    }
}
