//! Leadership transfers. Unlike most faults they are over within a client's timeouts, so they explain no error (I38).

use std::time::Duration;

use imprint_node_state::consumer_groups::partition_of;

use super::client::Key;
use crate::history::note;
use crate::workload::Actor;
use crate::world::Host;

/// A transfer that takes longer has met a fault.
const PATIENCE: Duration = Duration::from_millis(150);

/// Without `to`, any follower takes over. The transfer may fail.
pub async fn transfer_leader(actor: &Actor, topic: &str, partition: u32, to: Option<Host>) {
    let admin = actor.client.admin();
    let transfer = admin.transfer_leader(topic, partition, to.map(|node| node.0), false);
    if let Ok(Ok(moved)) = tokio::time::timeout(PATIENCE, Box::pin(transfer)).await {
        note!(
            "{actor} has moved the leader of {topic}/{partition} to n{}",
            moved.to_node
        );
    }
}

/// One client in three moves its coordinators until the workload is over. Each move renews all sessions, which must also expire.
pub async fn move_coordinators(actor: &Actor, keys: &[Key]) {
    let moves = actor.rng.one_in(3);
    while moves && actor.next_turn(200..3000).await {
        let (topic, name) = match actor.rng.pick(keys) {
            Key::Group(name) => ("@groups", name),
            Key::Transaction(name) => ("@transactions", name),
        };
        if let Ok(found) = actor.client.admin().get_topic(topic).await {
            let partition = partition_of(name, found.partitions.len());
            transfer_leader(actor, topic, partition as u32, None).await;
        }
    }
}
