//! What an operator does to give a cluster a past. No fault is active, so each step must succeed.

use std::fmt::Display;

use imprint_client::{ClientError, NewTopic, v1};

use super::{Actor, admin, sleep};
use crate::check::Invariant::Liveness;
use crate::history::{note, violated};
use crate::world::Host;

/// Only this module writes to it. It is not in the model.
pub const SCRATCH: &str = "scratch";

fn succeeds<T>(what: &str, result: Result<T, ClientError>) -> T {
    result.unwrap_or_else(|error| violated!(Liveness, "a healthy cluster can't {what}: {error}"))
}

/// Repeats a call while it fails. The scenario's deadline ends that.
pub(super) async fn repeat<T, E: Display>(
    actor: &Actor,
    call: impl AsyncFn() -> Result<T, E>,
) -> T {
    loop {
        match call().await {
            Ok(reply) => return reply,
            Err(error) => note!("{actor} tries again: {error}"),
        }
        sleep(200).await;
    }
}

/// Creates a topic of one partition, and writes this many batches, of which two fill a segment.
pub async fn create_topic(actor: Actor, name: &str, replication: u32, batches: usize) {
    let new = NewTopic {
        name: name.into(),
        partitions: 1,
        replication,
        settings: admin::settings(None),
    };
    succeeds(
        "create a topic",
        actor.client.admin().create_topic(new).await,
    );
    for _ in 0..batches {
        let batch = imprint_cluster_tests::load::batch_of(&[1; 30 << 10]);
        let sent = actor.client.send(name, 0, &batch, Default::default());
        succeeds("write", sent.await);
    }
}

/// The nodes that lose their replica of partition 0 when the topic goes down to one.
pub async fn leavers(actor: &Actor, topic: &str) -> Vec<Host> {
    let planned = actor.client.admin().set_replication(topic, 1, true).await;
    let planned = succeeds("plan a move", planned).moves.swap_remove(0);
    let leavers = planned.from_nodes.into_iter();
    let leavers = leavers.filter(|node| !planned.to_nodes.contains(node));
    leavers.map(Host).collect()
}

/// Takes the topic down to one replica, and then back to the same nodes.
pub async fn leave_and_return(actor: Actor, topic: String) {
    let admin = actor.client.admin();
    let before = repeat(&actor, async || admin.get_topic(&topic).await).await;
    for factor in [1, before.replication] {
        note!("{actor} sets the replication of {topic} to {factor}");
        let set = async || admin.set_replication(&topic, factor, false).await;
        repeat(&actor, set).await;
        wait_for_moves(&actor).await;
    }
    let assignment = |partition: &v1::Partition| v1::ReplicaAssignment {
        topic: topic.clone(),
        partition: partition.index,
        nodes: partition.replicas.iter().map(|one| one.node_id).collect(),
    };
    let moves = Vec::from_iter(before.partitions.iter().map(assignment));
    let move_back = async || admin.move_replicas(moves.clone(), false).await;
    repeat(&actor, move_back).await;
    wait_for_moves(&actor).await;
}

pub(super) async fn wait_for_moves(actor: &Actor) {
    let list = async || actor.client.admin().list_moves().await;
    while !repeat(actor, list).await.moves.is_empty() {
        sleep(100).await;
    }
}

/// Retires the volume of a node that is down, once the others have noticed that.
pub async fn retire_volume(actor: Actor, host: Host) {
    let admin = actor.client.admin();
    repeat(&actor, async || admin.replace_volume(host.0, false).await).await;
    note!("{actor} has retired the volume of {host}");
}
