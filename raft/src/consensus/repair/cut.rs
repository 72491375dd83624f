//! A state machine's log that an operator has truncated at damage. Its state has gone back, so a *fence* must follow the cut: a batch of
//! commands that skips every id and number which the lost entries may have used.
//!
//! The operator's tool leaves the fence in a file, and the replica stays down while it asks the others for the lost entries:
//!
//! | answer | what it does |
//! |---|---|
//! | One leads, or has them. | It drops the fence, and catches up as a suspect replica. |
//! | None has them. | It appends the fence in a far later term, so that its log wins the next election. |
//!
//! A replica that is down for the same damage follows a cut once another's log ends with such a fence.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, StampedBatch, peek_length};

use super::format_error_chain;
use super::offline_replica::OfflineReplica;
use super::sources::{RepairReadMode, RepairSources};
use super::wire::START_ONLY;
use crate::consensus::groups::Groups;
use crate::consensus::snapshot::set_aside_snapshots_beyond;
use crate::disk::{Disk, offloaded, read_if_there, remove_if_there};
use crate::journal::{ControlKind, Journal, LogPos, NewEntry, VoteRecord};

/// The message id of a fence's commands.
pub const FENCE_COMMAND_ID: u128 = u128::MAX - 1;
/// In a replica's directory: the fence, stamped with the offset at which the log ends. Then the last membership, if the cut took it.
pub(crate) const FENCE_FILE: &str = "fence";
/// A fence's term is at least this much later than its replica's, and its remainder is the replica's own.
const TERM_STEP: u64 = 1024;
/// A replica that has not answered by then is not just starting.
const ALL_ANSWER_WITHIN: Duration = Duration::from_secs(30);

pub(crate) struct Fence {
    commands: StampedBatch,
    /// The replicas of an earlier one may be gone.
    membership: Option<Bytes>,
}

/// Whether a log that ends in `term` has a fence, for a replica that has seen the term `own`.
pub(crate) fn is_fence_term(term: u64, own: u64) -> bool {
    term >= own + TERM_STEP / 2
}

/// The fence that the log has yet to get. Blocks.
pub(crate) fn pending_fence(journal: &Journal) -> io::Result<Option<Fence>> {
    let (disk, path) = (journal.io().disk.as_ref(), journal.dir().join(FENCE_FILE));
    let Some(mut bytes) = read_if_there(disk, &path)? else {
        return Ok(None);
    };
    let length = peek_length(&bytes).map_or(0, |length| bytes.len().min(length as usize));
    let commands = StampedBatch::verify(bytes.split_to(length), journal.group());
    let commands =
        commands.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
    if journal.next_offset() > commands.base_offset() {
        return drop_fence(disk, journal.dir()).map(|()| None);
    }
    let membership = (!bytes.is_empty()).then_some(bytes);
    Ok(Some(Fence {
        commands,
        membership,
    }))
}

fn drop_fence(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    remove_if_there(disk, &dir.join(FENCE_FILE))?;
    disk.sync_dir(dir)
}

/// Appends a fence to a log on which Raft does not run.
pub(crate) async fn append_fence(
    journal: &Arc<Journal>,
    replica: u64,
    fence: &Fence,
) -> io::Result<()> {
    let last = journal.last().unwrap_or_default();
    let known = journal.vote().map_or(0, |vote| vote.term).max(last.term);
    let term = (known / TERM_STEP + 2) * TERM_STEP + replica % TERM_STEP;
    let vote = VoteRecord {
        term,
        voted_for: Some(replica),
        committed: false,
    };
    journal.save_vote(vote).await?;
    let at = |step| LogPos {
        term,
        index: last.index + step,
    };
    let kinds = [ControlKind::Blank]
        .into_iter()
        .chain(fence.membership.clone().map(ControlKind::Membership));
    let mut entries = Vec::from_iter(kinds.zip(1..).map(|(kind, step)| NewEntry::Control {
        pos: at(step),
        kind,
    }));
    entries.push(NewEntry::Admit {
        pos: at(entries.len() as u64 + 1),
        batch: AdmittedBatch::copied(&fence.commands, journal.group()),
        expected_offset: None,
        turn: None,
    });
    journal
        .append(entries, Box::new(drop))
        .map_err(io::Error::other)?;
    journal.drain().await
}

impl OfflineReplica {
    /// Appends or drops the fence of a replica that waits with one. False if it has none.
    pub(super) async fn settle_cut(
        &self,
        groups: &Groups,
        journal: &Arc<Journal>,
        sources: &RepairSources,
    ) -> Result<bool, String> {
        let (io, own) = (self.owner.io(), Arc::clone(journal));
        let fence = offloaded(io, move || pending_fence(&own)).await.flatten();
        let Some(fence) = fence.map_err(format_error_chain)? else {
            return Ok(false);
        };
        let (group, offset, mut silent) = (self.group, journal.next_offset(), Vec::new());
        for &node in &sources.nodes {
            let Ok(answer) = sources
                .read(node, offset, RepairReadMode::ConfirmLeader)
                .await
            else {
                silent.push(node.0);
                continue;
            };
            // A replica that runs despite the damage has a snapshot beyond it. Only such a one lists its digests.
            let is_ahead = answer.end_offset > offset && sources.digests(node, 0..0).await.is_ok();
            if answer.is_confirmed_leader || !answer.batches.is_empty() || is_ahead {
                tracing::warn!(
                    group,
                    offset,
                    node = node.0,
                    "another replica has what was given up here: catching up from it"
                );
                let (suspects, own) = (Arc::clone(&groups.suspect_replicas), Arc::clone(journal));
                let catch_up = move || {
                    suspects.mark_suspect_before_reset(own.io(), group, offset + 1)?;
                    drop_fence(own.io().disk.as_ref(), own.dir())
                };
                return offloaded(io, catch_up)
                    .await
                    .flatten()
                    .map(|()| true)
                    .map_err(format_error_chain);
            }
        }
        let is_majority = 2 * silent.len() <= sources.nodes.len();
        if !silent.is_empty() && (!is_majority || self.since.elapsed() < ALL_ANSWER_WITHIN) {
            return Err(format!(
                "its entries from offset {offset} on were given up, and node(s) {silent:?} may have them"
            ));
        }
        tracing::warn!(
            group,
            offset,
            "no replica has the entries that were given up: fencing what they may have used"
        );
        let appended = append_fence(journal, self.owner.replica_id(), &fence).await;
        appended.map(|()| true).map_err(format_error_chain)
    }

    /// Truncates a log that is damaged at `damaged` where another replica has cut its own. False if none has.
    pub(super) async fn follow_cut(
        &self,
        groups: &Groups,
        sources: &RepairSources,
        damaged: u64,
    ) -> Result<bool, String> {
        let vote = self.owner.state().and_then(|state| state.vote);
        let own_term = vote.map_or(0, |vote| vote.term);
        for &node in &sources.nodes {
            let read = |offset| sources.read(node, offset, RepairReadMode::VerifiedOnly);
            let Ok(log) = read(START_ONLY).await else {
                continue;
            };
            let Ok(last) = read(log.end_offset.saturating_sub(1)).await else {
                continue;
            };
            let fence = last.batches.first().filter(|last| {
                is_fence_term(last.pos.term, own_term)
                    && last
                        .batch
                        .frames()
                        .all(|frame| frame.id == FENCE_COMMAND_ID)
            });
            let Some(fenced) = fence.map(|it| it.batch.base_offset()) else {
                continue;
            };
            // The other replica's snapshot may cover the damage.
            let offset = fenced.min(damaged);
            let (group, io, dir) = (
                self.group,
                self.owner.io().clone(),
                groups.group_dir(self.group),
            );
            tracing::warn!(
                group,
                offset,
                node = node.0,
                "an operator has given up these entries on another replica: truncating the log"
            );
            let suspects = Arc::clone(&groups.suspect_replicas);
            groups
                .with_rescue(self, move |rescue| {
                    // So that it elects no log without the fence.
                    let prepared = suspects.mark_suspect_before_reset(&io, group, fenced + 1);
                    let prepared = prepared.and_then(|()| {
                        set_aside_snapshots_beyond(io.disk.as_ref(), &dir, group, offset)
                    });
                    prepared.map_err(format_error_chain)?;
                    rescue.give_up_tail(offset).map_err(format_error_chain)
                })
                .await?;
            return Ok(true);
        }
        Ok(false)
    }
}
