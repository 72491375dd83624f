//! A replica whose committed entries differ from its leader's.
//!
//! This cannot happen while a majority keeps what it acknowledged. It can when too many disks lose synced data at once:
//! those replicas elect a leader without the entries, and this one still has them. The leader's log then wins. openraft
//! assumes that committed entries are equal everywhere and would not notice.
//!
//! So every append is compared with the committed log ([`Group::check_divergence`]). On a mismatch the replica refuses
//! appends, asks a leader with freshly confirmed leadership where the logs diverge, and truncates there. It also takes the
//! leader's manifest, since its own may hold steps that the leader never had.
//!
//! If such a step adopted segments, the replica has deleted them, and its journal's start can't move back. With the leader's
//! manifest it would take the offsets between for trimmed, and as a leader trim them everywhere. So it waits, with its files,
//! until the leader has adopted them again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use imprint_proto::ids::NodeId;

use super::format_error_chain;
use super::sources::{RepairReadMode, RepairSources};
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::disk::offloaded;
use crate::journal::history::{Catalog, Replace};
use crate::journal::quarantine::QuarantineReason::TruncatedByLeader;
use crate::journal::{LogPos, RepairBatch};

impl Group {
    /// Whether an append from the leader of `term` contradicts an entry committed here. If so, flags the replica for repair.
    /// `places` are the request's previous entry and its entries, in order.
    pub(crate) fn check_divergence(&self, term: u64, places: impl Iterator<Item = LogPos>) -> bool {
        if self.journal.vote().is_some_and(|vote| vote.term > term) {
            // The request is from a stale leader, which openraft rejects.
            return false;
        }
        let Some(theirs) = self.journal.first_committed_conflict(places) else {
            return false;
        };
        if !self.has_diverged.swap(true, Ordering::AcqRel) {
            tracing::error!(
                group = self.id, entry = %theirs, own_term = self.journal.term_at(theirs.index),
                "the leader has another entry where one is committed here: replicas have lost what they acknowledged"
            );
        }
        true
    }

    pub(super) fn has_diverged(&self) -> bool {
        self.has_diverged.load(Ordering::Acquire)
    }
}

impl Groups {
    /// Truncates the log where it diverges from the leader's, and reopens the replica. True on success.
    pub(super) async fn repair_divergence(&self, group: &Arc<Group>) -> bool {
        match self.truncate_at_divergence(group).await {
            Ok(()) => true,
            Err(reason) => {
                tracing::warn!(group = group.id, %reason, "could not truncate a diverged log yet");
                group.set_repair_error(format!("its log has diverged: {reason}"));
                false
            }
        }
    }

    async fn truncate_at_divergence(&self, group: &Arc<Group>) -> Result<(), String> {
        let found = group.owner().run(self.find_divergence(group)).await;
        let (last, manifest) = found.map_err(format_error_chain)??;
        self.reopen_after(group, async |journal| {
            journal.prepare_to_discard(TruncatedByLeader, last).await?;
            self.store_leader_manifest(journal.owner(), manifest, Replace::Always)
                .await?;
            journal.truncate_after(last).await
        })
        .await
    }

    /// The index of the last batch that the leader has too, and the leader's manifest.
    async fn find_divergence(&self, group: &Group) -> Result<(Option<u64>, Catalog), String> {
        let sources = self.repair_sources(group);
        let (leader, start) = sources.find_leader().await?;
        let own_start = group.journal.start_offset();
        let is_adopted = group.journal.log_start() < own_start;
        if is_adopted && own_start > start.manifest.end().max(start.start_offset) {
            return Err(format!(
                "the leader's history must first reach offset {own_start}; run `imprint topic compact`"
            ));
        }
        let last = self.last_common_batch(group, &sources, leader).await?;
        tracing::warn!(
            group = group.id, leader = leader.0, last = ?last.map(|pos| pos.to_string()),
            "truncating the log after the last entry that matches the leader's"
        );
        Ok((last.map(|pos| pos.index), start.manifest))
    }

    /// Finds by binary search the last batch that both logs share. By Raft's log matching property, all earlier entries match
    /// too.
    async fn last_common_batch(
        &self,
        group: &Group,
        sources: &RepairSources,
        leader: NodeId,
    ) -> Result<Option<LogPos>, String> {
        let journal = &group.journal;
        let (mut same_below, mut other_from) = (journal.start_offset(), journal.next_offset());
        let mut last = journal.purged();
        while same_below < other_from {
            let middle = same_below + (other_from - same_below) / 2;
            let own = self.read_local_batch(group, middle).await?;
            let (from, to) = (own.batch.base_offset(), own.batch.next_offset());
            let theirs = sources
                .read(leader, from, RepairReadMode::ConfirmLeader)
                .await
                .map_err(format_error_chain)?;
            if !theirs.is_confirmed_leader {
                return Err("the leader has changed".to_owned());
            }
            let first = theirs.batches.first();
            let same =
                |piece: &RepairBatch| (piece.pos, piece.batch.base_offset()) == (own.pos, from);
            if theirs.start_offset > from || first.is_some_and(same) {
                (same_below, last) = (to, Some(own.pos));
            } else {
                other_from = from;
            }
        }
        Ok(last)
    }

    async fn read_local_batch(&self, group: &Group, offset: u64) -> Result<RepairBatch, String> {
        let journal = Arc::clone(&group.journal);
        let read = offloaded(group.journal.io(), move || {
            journal.read_for_repair(offset, 1)
        })
        .await;
        let read = read
            .map_err(format_error_chain)?
            .map_err(format_error_chain)?;
        let first = read.into_iter().next();
        first.ok_or_else(|| format!("offset {offset} can't be read here"))
    }
}
