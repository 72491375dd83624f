//! Limits on what a node sends to the learners on single other nodes, besides the move throttle for all of them.
//!
//! openraft does not say which replica a read is for, so these limits delay the request. They cover the tail cache too.

use std::collections::BTreeMap;
use std::sync::Arc;

use imprint_proto::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::{Mutex, RwLock};

use super::Groups;
use super::catchup::{CatchUpLimit, QUORUM_CHECK_INTERVAL};
use super::credit::LogCredit;
use super::leadership::Metrics;
use super::store::data_bytes;
use super::types::{Entry, TypeConfig};
use crate::journal::Journal;

/// The limits by receiving node.
#[derive(Debug, Default)]
pub(super) struct LearnerLimits(RwLock<BTreeMap<NodeId, Arc<CatchUpLimit>>>);

impl LearnerLimits {
    pub(super) fn of(&self, node: NodeId) -> Option<Arc<CatchUpLimit>> {
        self.0.read().get(&node).cloned()
    }
}

impl Groups {
    /// Limits the bytes per second that this node sends to the learners on each of these nodes, and lifts the limits of the others.
    pub fn set_learner_throttles(&self, rates: &BTreeMap<NodeId, u64>) {
        let mut limits = self.learner_limits.0.write();
        limits.retain(|node, limit| rates.get(node) == Some(&limit.rate()));
        for (node, rate) in rates {
            limits
                .entry(*node)
                .or_insert_with(|| CatchUpLimit::new(*rate));
        }
    }
}

/// Applies the limits to one partition's replication.
pub(super) struct LearnerThrottle {
    pub(super) limits: Arc<LearnerLimits>,
    pub(super) journal: Arc<Journal>,
    pub(super) metrics: WatchReceiverOf<TypeConfig, Metrics>,
}

#[derive(Debug, thiserror::Error)]
#[error("the Raft group or the rate changed while the request was throttled")]
pub(super) struct Interrupted;

impl LearnerThrottle {
    /// Waits until `entries` may be sent to `replica` on `node`.
    ///
    /// openraft neither replaces a stream nor purges its entries until the stream ends, so any cause for those interrupts the wait.
    pub(super) async fn admit(
        &self,
        replica: u64,
        node: NodeId,
        entries: &[Entry],
        credit: &Mutex<LogCredit>,
    ) -> Result<(), Interrupted> {
        match self.limits.of(node) {
            Some(limit) => Box::pin(self.wait(&limit, replica, node, entries, credit)).await,
            None => Ok(()),
        }
    }

    /// Pays for `bytes` with the stream's credit, and the rest with `limit`. In parts, so that credit earned meanwhile counts.
    async fn pay(&self, limit: &CatchUpLimit, mut bytes: u64, credit: &Mutex<LogCredit>) {
        while bytes > 0 {
            let appended = self.journal.appended_bytes();
            let mut part = credit.lock().balance(appended).min(bytes);
            credit.lock().spend(part);
            if part < bytes {
                let charged = limit.read_chunk_bytes(bytes - part);
                limit.pay_ahead(charged).await;
                part += charged;
            }
            bytes -= part;
        }
    }

    async fn wait(
        &self,
        limit: &CatchUpLimit,
        replica: u64,
        node: NodeId,
        entries: &[Entry],
        credit: &Mutex<LogCredit>,
    ) -> Result<(), Interrupted> {
        let bytes: u64 = entries.iter().map(data_bytes).sum();
        let first = entries.first().map_or(0, |entry| entry.log_id.index);
        // `None` once the limit does not apply.
        let conditions = || {
            let is_current = self
                .limits
                .of(node)
                .is_some_and(|now| std::ptr::eq(&*now, limit));
            let metrics = self.metrics.borrow_watched();
            let members = &metrics.membership_config;
            let is_learner = members.membership().voter_ids().all(|id| id != replica);
            let is_member = members.membership().get_node(&replica).is_some();
            let purgeable = metrics.snapshot.filter(|last| last.index >= first);
            (is_current && is_learner && metrics.state.is_leader()).then(|| {
                (
                    is_member,
                    metrics.current_term,
                    *members.log_id(),
                    purgeable,
                )
            })
        };
        let at_first = conditions();
        if bytes == 0 || at_first.is_none() {
            return Ok(());
        }
        // The learner was removed, or the metrics do not show it yet.
        if matches!(at_first, Some((false, ..))) {
            return Err(Interrupted);
        }
        let changed = async {
            while conditions() == at_first {
                tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = self.pay(limit, bytes, credit) => Ok(()),
            () = changed => Err(Interrupted),
        }
    }
}
