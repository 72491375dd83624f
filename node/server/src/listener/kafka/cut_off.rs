//! Sends clients away from a node that is cut off from most of the cluster, even through relays.
//!
//! Clients keep asking the broker that they are connected to, and forget every broker that its Metadata omits. Only a closed connection
//! makes them try another. So a node closes its connections when it is cut off, which also ends requests that wait for a quorum. After
//! that it closes any connection that asks what it cannot know. Partitions that have their majority on its side stay usable.
//!
//! A sidelined node, which is sick while the majority works, also closes a connection that asks what it cannot know.

use super::{Call, Server};
use imprint_raft::timers;
use kafka_protocol::messages::ApiKey;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A shorter loss of the majority disturbs no client.
const GRACE: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// Enough for the requests that a client sent together, and less than its backoff before the next one.
const CLOSE_AFTER: Duration = Duration::from_millis(50);

/// Whether other nodes know more of the cluster than this one.
pub(super) async fn knows_too_little(server: &Server) -> bool {
    server.core.node.is_sidelined() || is_cut_off(server).await
}

/// Whether a producer must get its id from another node. Never waits: [`next`] could close the connection before the answer.
pub(super) fn sends_producer_away(call: &Call) -> bool {
    let server = call.server();
    let (time, is_sidelined) = (time_in_minority(server), server.core.node.is_sidelined());
    if is_sidelined || time >= Some(GRACE) {
        close_after_answering(call);
    }
    is_sidelined || time.is_some()
}

/// How long this node has been in a minority. [`next`] asks often enough to keep it current.
fn time_in_minority(server: &Server) -> Option<Duration> {
    let is_in_minority = server.core.node.is_in_minority();
    let mut since = server.in_minority_since.lock();
    *since = is_in_minority.then(|| since.unwrap_or_else(Instant::now));
    since.map(|since| since.elapsed())
}

/// Whether this node is in a minority, and stays there until [`GRACE`] is over.
async fn is_cut_off(server: &Server) -> bool {
    while let Some(time) = time_in_minority(server) {
        if time >= GRACE {
            return true;
        }
        timers::pause(CHECK_EVERY).await;
    }
    false
}

/// Completes when this node has been part of a majority, and is then cut off.
pub(super) async fn next(server: &Server) {
    while time_in_minority(server).is_some() {
        timers::pause(CHECK_EVERY).await;
    }
    while !is_cut_off(server).await {
        timers::pause(CHECK_EVERY).await;
    }
}

/// Closes the connection soon after this request's response. librdkafka repeats an unanswered Metadata request only at the same broker,
/// and franz-go fails its records if a new connection's InitProducerId gets no answer.
pub(super) fn close_after_answering(call: &Call) {
    let closing = call.connection.closing.clone();
    tokio::spawn(async move {
        sleep(CLOSE_AFTER).await;
        closing.cancel();
    });
}

/// Whether the request is one that clients send to any broker, and that this one cannot answer. In a minority, Metadata and
/// FindCoordinator decide by what they find. InitProducerId answers first.
pub(super) async fn refuses(server: &Server, key: ApiKey) -> bool {
    match key {
        ApiKey::FindCoordinator => server.core.node.is_sidelined(),
        ApiKey::DescribeCluster => knows_too_little(server).await,
        _ => false,
    }
}
