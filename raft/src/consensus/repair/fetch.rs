//! Fetches one damaged range from other replicas.
//!
//! Replicas are asked in turn. Only batches with exactly the expected index, term and offset are accepted. A range that
//! no replica can serve is reported, with the leader's answer. If a majority holds batches that cannot follow the local
//! ones, the local ones are dropped: a segment of a foreign log has valid checksums too.
//!
//! A segment without a digest may be another log's, so it is the last resort. Its batches are used if a majority shares them, or
//! if it agrees with the local intact batches: see [`super::unverified`].

use std::sync::Arc;

use imprint_proto::ids::NodeId;

use super::format_error_chain;
use super::sources::{RepairReadMode, RepairSources};
use super::unverified::fetch_unverified;
use super::wire::RepairReply;
use crate::causes::with_causes;
use crate::disk::Io;
use crate::disk::offloaded;
use crate::journal::{DamageKind, Journal, Mend, RepairBatch, Wanted};
use crate::owner::ReplicaOwner;

/// The result of an attempt to fetch a damaged range.
#[derive(Debug)]
pub(crate) enum FetchOutcome {
    /// The whole range was fetched.
    Complete,
    /// No replica could serve the next missing batch.
    Unavailable(UnavailableRange),
}

/// A range that no replica could serve, and the replicas' answers.
#[derive(Debug)]
pub(crate) struct UnavailableRange {
    pub wanted: Wanted,
    pub leader_verdict: LeaderVerdict,
    /// Why each replica could not help, as shown to operators.
    pub peer_errors: Vec<(NodeId, String)>,
}

/// A confirmed leader's verdict on a missing range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderVerdict {
    /// No confirmed leader answered, or its answer decides nothing.
    Undecided,
    /// The leader's log has a different entry there, or ends earlier, so the missing entries were never committed.
    NeverCommitted { leader: NodeId },
    /// The leader's log starts after the first missing offset.
    Trimmed {
        leader: NodeId,
        start_offset: u64,
        end_offset: u64,
        /// The leader still has the segment, so it serves the range once its own copy is repaired.
        is_stored: bool,
    },
}

impl LeaderVerdict {
    /// Whether the missing batches are no part of the leader's files.
    fn rules_out_repair(self) -> bool {
        match self {
            Self::Undecided => false,
            Self::NeverCommitted { .. } => true,
            Self::Trimmed { is_stored, .. } => !is_stored,
        }
    }
}

/// Fetches as much of the damaged range as the other replicas can serve. With [`RepairReadMode::ConfirmLeader`] a leader also confirms its
/// leadership, which costs it a round trip.
///
/// # Errors
/// A blocking job did not run, or the repair could not be restarted after a majority contradicted the local batches.
pub(crate) async fn fetch_damaged_range(
    owner: &Arc<ReplicaOwner>,
    mut mend: Mend,
    sources: &RepairSources,
    ask: RepairReadMode,
) -> Result<(Mend, FetchOutcome), String> {
    let io = owner.io();
    if owner.is_only_replica() {
        let owner = Arc::clone(owner);
        let passed = offloaded(io, move || mend.pass_trimmed(&owner).map(|()| mend)).await;
        mend = passed
            .map_err(format_error_chain)?
            .map_err(format_error_chain)?;
    }
    while let Some(wanted) = mend.wanted() {
        let mut word_heard = LeaderVerdict::Undecided;
        let mut heard = Vec::new();
        let mut progress = false;
        let mut contradictions = 0;
        for node in sources.nodes_live_first() {
            let answer = match sources.read(node, wanted.offset, ask).await {
                Ok(answer) => answer,
                Err(error) => {
                    heard.push((node, error.to_string()));
                    continue;
                }
            };
            if let Some(word) = verdict_of(&wanted, node, &answer) {
                word_heard = word;
            }
            let (start, end) = (answer.start_offset, answer.end_offset);
            let given = answer.batches.len();
            let taken;
            (mend, taken) = offer_batches(io, mend, answer.batches).await?;
            // A peer's segment may start before the requested offset. The repair then restarts from that earlier offset.
            let begins_earlier = mend.wanted().is_some_and(|now| now.offset < wanted.offset);
            progress = taken.accepted > 0 || begins_earlier;
            contradictions += usize::from(!progress && given > 0 && mend.is_contradicted());
            match taken.rejection {
                Some(reason) => heard.push((node, reason)),
                None if given == 0 => {
                    heard.push((
                        node,
                        format!("it cannot serve the range; its log is {start}..{end}"),
                    ));
                }
                None => {}
            }
            if progress {
                break;
            }
        }
        if !progress && contradictions > sources.nodes.len().div_ceil(2) {
            let begun = offloaded(io, move || mend.begin_anew()).await;
            mend = begun
                .map_err(format_error_chain)?
                .map_err(format_error_chain)?;
            continue;
        }
        if !progress && !word_heard.rules_out_repair() {
            let unverified = fetch_unverified(sources, wanted.offset, mend.intact_batches()).await;
            let taken;
            (mend, taken) = offer_batches(io, mend, unverified).await?;
            progress = taken.accepted > 0;
        }
        if !progress {
            let stuck = UnavailableRange {
                wanted,
                leader_verdict: word_heard,
                peer_errors: heard,
            };
            return Ok((mend, FetchOutcome::Unavailable(stuck)));
        }
    }
    Ok((mend, FetchOutcome::Complete))
}

/// See [`Mend::keep_fetched`].
pub(super) async fn keep_fetched(io: &Io, mend: Mend) -> Result<bool, String> {
    let kept = offloaded(io, move || mend.keep_fetched()).await;
    kept.map_err(format_error_chain)?
        .map_err(format_error_chain)
}

/// Checks a segment that is marked as foreign again, if every other replica answers and none has the bytes that its digest
/// describes. Returns whether it is intact now.
pub(super) async fn drop_unconfirmed_digest(
    journal: &Arc<Journal>,
    base: u64,
    sources: &RepairSources,
) -> bool {
    let mut marks = journal.damage().into_iter();
    if !marks.any(|range| (range.segment_base, range.kind) == (base, DamageKind::Foreign)) {
        return false;
    }
    let own = Arc::clone(journal);
    let digest = offloaded(journal.io(), move || own.known_digest(base)).await;
    for node in &sources.nodes {
        // Without a digest, the mark comes from a comparison with the others.
        let (Ok(Some(digest)), Ok(reply)) = (&digest, sources.digests(*node, base..base + 1).await)
        else {
            return false;
        };
        let mut theirs = reply.segments.iter().chain(&reply.unproved);
        let may_have_them = match theirs.find(|other| other.base_offset == base) {
            // Zero: not hashed yet.
            Some(other) => [0, digest.xxh3].contains(&other.xxh3),
            // A segment with damage is not listed, but its other batches are served.
            None => {
                let read = sources
                    .read(*node, base, RepairReadMode::IncludeUnverified)
                    .await;
                read.is_ok_and(|answer| !answer.batches.is_empty())
            }
        };
        if may_have_them {
            return false;
        }
    }
    let own = Arc::clone(journal);
    let checked = offloaded(journal.io(), move || own.check_without_other_copy(base)).await;
    checked.is_ok_and(|checked| checked.is_ok_and(|checked| checked.damage.is_empty()))
}

/// How many of the offered batches a repair accepted.
struct OfferOutcome {
    accepted: usize,
    /// Why the next batch was rejected, if one was.
    rejection: Option<String>,
}

/// Offers `batches` to the repair in order, until it rejects one or is complete. Accepted batches are written.
async fn offer_batches(
    io: &Io,
    mut mend: Mend,
    batches: Vec<RepairBatch>,
) -> Result<(Mend, OfferOutcome), String> {
    let offered = offloaded(io, move || {
        let mut taken = OfferOutcome {
            accepted: 0,
            rejection: None,
        };
        for batch in batches {
            if mend.wanted().is_none() {
                break;
            }
            match mend.offer(batch) {
                Ok(()) => taken.accepted += 1,
                Err(error) => {
                    taken.rejection = Some(with_causes(&error));
                    break;
                }
            }
        }
        (mend, taken)
    });
    offered.await.map_err(|error| error.to_string())
}

/// The verdict on `wanted` that a reply implies. `None` unless the reply is from a confirmed leader and is conclusive.
fn verdict_of(wanted: &Wanted, leader: NodeId, answer: &RepairReply) -> Option<LeaderVerdict> {
    if !answer.is_confirmed_leader {
        return None;
    }
    // The leader's log starts past the first missing offset, so its batches cannot be joined to the local ones.
    if answer.start_offset > wanted.offset && answer.batches.is_empty() {
        return Some(LeaderVerdict::Trimmed {
            leader,
            start_offset: answer.start_offset,
            end_offset: answer.end_offset,
            is_stored: answer.stores_offset,
        });
    }
    let ended = answer.end_offset <= wanted.offset;
    let other = wanted.from.is_some_and(|from| {
        let first = answer.batches.first();
        first.is_some_and(|piece| piece.pos != from || piece.batch.base_offset() != wanted.offset)
    });
    (ended || other).then_some(LeaderVerdict::NeverCommitted { leader })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::LogPos;

    fn wanted() -> Wanted {
        Wanted {
            from: Some(LogPos { term: 3, index: 17 }),
            offset: 10,
            upto_offset: 20,
        }
    }

    fn answer(start_offset: u64, end_offset: u64, is_confirmed_leader: bool) -> RepairReply {
        RepairReply {
            manifest: Default::default(),
            start_offset,
            end_offset,
            is_confirmed_leader,
            stores_offset: false,
            batches: Vec::new(),
        }
    }

    #[test]
    fn only_a_leader_can_say_that_something_was_never_committed() {
        let node = NodeId(2);
        assert_eq!(verdict_of(&wanted(), node, &answer(0, 10, false)), None);
        assert_eq!(
            verdict_of(&wanted(), node, &answer(0, 10, true)),
            Some(LeaderVerdict::NeverCommitted { leader: node })
        );
        // A leader with a hole of its own at the same place says nothing.
        assert_eq!(verdict_of(&wanted(), node, &answer(0, 30, true)), None);
        for start_offset in [11, 20, 25] {
            let trimmed = LeaderVerdict::Trimmed {
                leader: node,
                start_offset,
                end_offset: 30,
                is_stored: false,
            };
            let answer = answer(start_offset, 30, true);
            assert_eq!(verdict_of(&wanted(), node, &answer), Some(trimmed));
        }
    }
}
