//! Detects a server that has stopped responding while its connections stay open: a frozen process, a lost machine.
//!
//! A short timeout cannot tell that from a slow or saturated link, so a server counts as down only on two signals:
//!
//! 1. Not one byte has arrived from it, even after a probe.
//! 2. Another bootstrap server, which is in contact with a majority, reports it dead.
//!
//! Without the second signal, calls run to their ordinary timeouts. Probes are sent only while a call waits on a silent
//! server, and one check per server serves all such calls.

use crate::error::ClientError;
use crate::pool::{Channel, Pool};
use imprint_proto::v1::{self, admin_service_client::AdminServiceClient};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

const PROBE_AFTER: Duration = Duration::from_millis(600);
/// Time for the probe's reply before other servers are asked. Nodes need about a second to miss a peer.
const ASK_AFTER: Duration = Duration::from_millis(400);
/// Pause between two such questions.
const ASK_EVERY: Duration = Duration::from_millis(150);
/// Time for another server's reply, connecting included.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// A check ends without a verdict after this long; a call that still waits starts the next.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct Liveness {
    pool: Arc<Pool>,
    servers: Vec<Arc<str>>,
    /// Running checks by address. A check publishes `true` if its server is down, and then closes the channel.
    checks: Mutex<BTreeMap<Arc<str>, watch::Receiver<bool>>>,
}

impl Liveness {
    pub fn new(pool: Arc<Pool>, servers: Vec<Arc<str>>) -> Arc<Liveness> {
        let checks = Mutex::default();
        Arc::new(Liveness {
            pool,
            servers,
            checks,
        })
    }

    /// Completes when the server, whose reply has been awaited `since`, is found to be down. Cancellation safe.
    pub async fn down(self: &Arc<Self>, address: &Arc<str>, mut since: Instant) -> ClientError {
        if self.witnesses(address).next().is_none() {
            return std::future::pending().await;
        }
        loop {
            sleep_until(since + PROBE_AFTER).await;
            if let Some(read) = self.read_after(address, since) {
                since = read;
            } else if self
                .join_check(address)
                .wait_for(|down| *down)
                .await
                .is_ok()
            {
                return ClientError::timed_out(address);
            } else {
                since = Instant::now();
            }
        }
    }

    fn witnesses(&self, address: &Arc<str>) -> impl Iterator<Item = &Arc<str>> + Clone {
        self.servers.iter().filter(move |other| *other != address)
    }

    fn read_after(&self, address: &str, since: Instant) -> Option<Instant> {
        let read = self.pool.activity(address)?.last_read()?;
        (read > since).then_some(read)
    }

    fn join_check(self: &Arc<Self>, address: &Arc<str>) -> watch::Receiver<bool> {
        let mut checks = self.checks.lock();
        checks.retain(|_, check| check.has_changed().is_ok());
        let check = checks.entry(Arc::clone(address)).or_insert_with(|| {
            let (verdict, check) = watch::channel(false);
            let (this, address) = (Arc::clone(self), Arc::clone(address));
            tokio::spawn(async move {
                verdict.send_replace(tokio::select! {
                    biased;
                    () = this.probe(&address) => false,
                    down = this.confirm(&address) => down,
                    () = sleep(CHECK_TIMEOUT) => false,
                });
            });
            check
        });
        check.clone()
    }

    /// Completes when the server replies, whatever it says.
    async fn probe(&self, address: &Arc<str>) {
        if let Ok(channel) = self.pool.channel(address) {
            let reply = ask_health(channel).await;
            if !reply.is_err_and(|status| ClientError::from_status(&status, address).is_silence()) {
                return;
            }
        }
        std::future::pending().await
    }

    /// Asks the other servers in turn until one reports `address` dead (`true`) or a byte arrives from it (`false`).
    async fn confirm(&self, address: &Arc<str>) -> bool {
        let began = Instant::now();
        let is_silent = || self.read_after(address, began).is_none();
        let witnesses: Vec<_> = self.witnesses(address).collect();
        sleep(ASK_AFTER).await;
        for witness in witnesses.iter().cycle() {
            if !is_silent() {
                break;
            }
            let nodes = self.nodes_seen_by(witness).await;
            if nodes.is_some_and(|nodes| reports_dead(&nodes, address)) {
                return is_silent();
            }
            sleep(ASK_EVERY).await;
        }
        false
    }

    async fn nodes_seen_by(&self, witness: &Arc<str>) -> Option<Vec<v1::NodeStatus>> {
        let mut admin = AdminServiceClient::new(self.pool.channel(witness).ok()?);
        let status = timeout(ASK_TIMEOUT, admin.get_status(v1::GetStatusRequest {})).await;
        Some(status.ok()?.ok()?.into_inner().nodes)
    }
}

/// A call without effect, which needs no rights.
pub(crate) async fn ask_health(channel: Channel) -> Result<(), tonic::Status> {
    let mut health = HealthClient::new(channel);
    health.check(HealthCheckRequest::default()).await.map(drop)
}

/// An address that no node advertises is an alias, and may belong to any node that is dead.
fn reports_dead(nodes: &[v1::NodeStatus], address: &str) -> bool {
    let alive = nodes.iter().filter(|node| node.alive).count();
    let named = nodes.iter().find(|node| node.client_address == address);
    alive > nodes.len() / 2 && named.map_or(alive < nodes.len(), |node| !node.alive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_witness_in_the_majority_is_believed() {
        let reports = |alive: [bool; 3], address| {
            let node = |(address, alive): (&str, bool)| v1::NodeStatus {
                client_address: address.to_owned(),
                alive,
                ..v1::NodeStatus::default()
            };
            let nodes: Vec<_> = ["a", "b", "c"].into_iter().zip(alive).map(node).collect();
            reports_dead(&nodes, address)
        };
        assert!(reports([false, true, true], "a"));
        assert!(reports([false, true, true], "alias"));
        assert!(!reports([false, true, true], "b"));
        assert!(!reports([false, false, true], "a"));
        assert!(!reports([true; 3], "alias"));
    }
}
