//! Sends clients away from a node that is cut off from most of the cluster, even through relays.
//!
//! Clients keep asking the broker that they are connected to, and forget every broker that its Metadata omits. Only a closed connection
//! makes them try another. So a node closes its connections when it is cut off, which also ends requests that wait for a quorum. After
//! that it closes any connection that asks what it cannot know. Partitions that have their majority on its side stay usable.
//!
//! A sidelined node, which is sick while the majority works, also closes a connection that asks what it cannot know.

use crate::core::Core;
use kafka_protocol::messages::ApiKey;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A shorter loss of the majority disturbs no client.
const GRACE: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Whether other nodes know more of the cluster than this one.
pub(super) async fn knows_too_little(core: &Core) -> bool {
    core.node.is_sidelined() || is_cut_off(core).await
}

/// Whether this node is in a minority, and stays there for [`GRACE`].
async fn is_cut_off(core: &Core) -> bool {
    let until = Instant::now() + GRACE;
    while core.node.is_in_minority() {
        if Instant::now() >= until {
            return true;
        }
        sleep(CHECK_EVERY).await;
    }
    false
}

/// Completes when this node has been part of a majority, and is then cut off.
pub(super) async fn next(core: &Core) {
    while core.node.is_in_minority() {
        sleep(CHECK_EVERY).await;
    }
    while !is_cut_off(core).await {
        sleep(CHECK_EVERY).await;
    }
}

/// Whether the request is one that clients send to any broker, and that this one cannot answer. In a minority, Metadata and
/// FindCoordinator decide by what they find.
pub(super) async fn refuses(core: &Core, key: ApiKey) -> bool {
    match key {
        ApiKey::FindCoordinator => core.node.is_sidelined(),
        ApiKey::InitProducerId | ApiKey::DescribeCluster => knows_too_little(core).await,
        _ => false,
    }
}
