//! Makes the replicas agree on a gap. One that was down or cut off during the give-up may still have the batches.
//!
//! The replica that has given a range up asks the others what they hold there, until all hold the same. Each that is asked does the
//! same, and decides only for itself:
//!
//! | it holds | it fetches the range again once |
//! |---|---|
//! | stand-ins | half of the voters have the batches |
//! | the batches | a majority of the voters has stand-ins. Its batches stay in quarantine |

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::{envelope, ids::NodeId};
use tokio::time::Instant;

use super::format_error_chain;
use super::serve::acquire_permit;
use super::wire::{GapList, GapMessage, GapRange, GapReply};
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::consensus::integrity::check_unless_stuck;
use crate::disk::{Disk, offloaded, read_if_there, remove_if_there, replace_file};
use crate::journal::Journal;
use crate::journal::gap::holding::Holding;
use crate::journal::quarantine::QuarantineReason::AbandonedByOperator;
use crate::rpc::{Replier, status};

/// In a replica's directory: the gaps that another replica may not have yet.
pub(crate) const GAPS_FILE: &str = "new-gaps";
/// Between comparisons that only wait for a replica to return. Each reads the gaps.
const PAUSE: Duration = Duration::from_secs(10);

/// The gaps on which the replicas may not agree yet.
#[derive(Default)]
pub(crate) struct NewGaps {
    pending: BTreeSet<GapRange>,
    saved: BTreeSet<GapRange>,
    agreed: BTreeSet<GapRange>,
    /// Batches may yet replace stand-ins here. A leader writes no marker meanwhile: it would leave them out of their transaction.
    pub may_be_filled: bool,
    paused_until: Option<Instant>,
    /// A node that has outvoted this replica. Its repair asks that one first.
    pub source: Option<NodeId>,
}

impl NewGaps {
    pub fn of(saved: BTreeSet<GapRange>) -> Self {
        Self {
            may_be_filled: !saved.is_empty(),
            pending: saved.clone(),
            saved,
            ..Self::default()
        }
    }

    fn hear_of(&mut self, gap: GapRange) {
        if !self.agreed.contains(&gap) && self.pending.insert(gap) {
            (self.may_be_filled, self.paused_until) = (true, None);
        }
    }
}

/// Without a readable file, only the scrub compares them. Blocks.
pub(crate) fn load_new_gaps(disk: &dyn Disk, dir: &Path) -> BTreeSet<GapRange> {
    let bytes = read_if_there(disk, &dir.join(GAPS_FILE)).ok().flatten();
    let list = bytes.and_then(|bytes| envelope::decode::<GapList>(bytes).ok());
    list.into_iter().flat_map(|list| list.gaps).collect()
}

fn save(disk: &dyn Disk, dir: &Path, gaps: BTreeSet<GapRange>) -> io::Result<()> {
    let (path, gaps) = (dir.join(GAPS_FILE), Vec::from_iter(gaps));
    match gaps.is_empty() {
        true => remove_if_there(disk, &path).map(drop),
        false => replace_file(disk, &path, &[&envelope::encode(&GapList { gaps })]),
    }
}

/// Blocks.
pub(crate) fn note_new_gaps(
    disk: &dyn Disk,
    dir: &Path,
    new: impl Iterator<Item = Range<u64>>,
) -> io::Result<()> {
    let mut gaps = load_new_gaps(disk, dir);
    gaps.extend(new.map(|offsets| GapRange {
        from_offset: offsets.start,
        to_offset: offsets.end,
    }));
    save(disk, dir, gaps)
}

/// What a comparison means for this replica, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Agreed,
    /// Another replica differs or is silent, but no batches will replace stand-ins here.
    Awaited,
    MayBeFilled,
    Outvoted,
}

impl GapReply {
    /// Whether it holds the other kind, in a log that is whole below `needed`.
    fn outvotes(&self, has_batches: bool, needed: u64) -> bool {
        self.has_batches == Some(!has_batches) && self.whole_below >= needed
    }
}

/// One replica in a comparison.
struct Answer {
    votes: bool,
    reply: Option<GapReply>,
}

/// `all` has this replica too. Only one whose log is whole below `needed` can outvote it.
fn verdict(has_batches: bool, all: &[Answer], needed: u64) -> Verdict {
    let differs = |it: &GapReply| it.outvotes(has_batches, 0);
    let voters = Vec::from_iter(all.iter().filter(|it| it.votes));
    let replies = || voters.iter().filter_map(|it| it.reply.as_ref());
    let against = replies().filter(|it| it.outvotes(has_batches, needed));
    let agrees = |it: &Answer| it.reply.as_ref().is_some_and(|reply| !differs(reply));
    if 2 * against.count() >= (voters.len() + usize::from(has_batches)).max(1) {
        Verdict::Outvoted
    } else if all.iter().all(agrees) {
        Verdict::Agreed
    } else if has_batches || 2 * replies().filter(|it| !differs(it)).count() > voters.len() {
        Verdict::Awaited
    } else {
        Verdict::MayBeFilled
    }
}

/// No [`Holding`] if the first offset is trimmed.
async fn look_up(
    journal: &Arc<Journal>,
    offsets: Range<u64>,
) -> io::Result<(GapReply, Option<Holding>)> {
    let (log, start) = (Arc::clone(journal), journal.start_offset());
    let read = move || (start <= offsets.start).then(|| log.holding(offsets));
    let holding = offloaded(journal.io(), read).await?.transpose()?;
    let reply = GapReply {
        has_batches: holding.as_ref().map(|it| it.has_batches),
        until: holding.as_ref().map_or(start, |it| it.until),
        whole_below: match journal.is_damaged() {
            true => 0,
            false => journal.next_offset(),
        },
    };
    Ok((reply, holding))
}

/// The end of a closed segment.
fn closed_end(journal: &Journal, base: u64) -> Option<u64> {
    let mut segments = journal.segments().into_iter();
    let closed = segments.find(|it| it.base_offset == base && it.sealed);
    closed.map(|it| it.end_offset)
}

pub(crate) async fn serve_gap(groups: Arc<Groups>, payload: Bytes, reply: Replier) {
    let Some((message, reply)) = reply.decode::<GapMessage>(payload) else {
        return;
    };
    let Some((_turn, reply)) = acquire_permit(&groups, message.timeout_ms, reply).await else {
        return;
    };
    let Some(group) = groups.get(message.group) else {
        return reply.error(status::NOT_READY, "no replica is open here");
    };
    match look_up(group.journal(), message.at..message.gap.to_offset).await {
        Ok((found, _)) => {
            group.new_gaps.lock().hear_of(message.gap);
            reply.ok(vec![envelope::encode(&found)]);
        }
        Err(error) => reply.error(status::NOT_READY, &format_error_chain(error)),
    }
}

impl Groups {
    /// Compares the replica's new gaps with the other replicas, if that is due.
    pub(in crate::consensus) async fn compare_gaps(&self, group: &Arc<Group>) {
        let gaps = {
            let new = group.new_gaps.lock();
            let is_paused = new.paused_until.is_some_and(|it| Instant::now() < it);
            if is_paused || new.pending.is_empty() && new.saved.is_empty() {
                return;
            }
            new.pending.clone()
        };
        let found = check_unless_stuck(group.journal(), self.find_outvoted(group, gaps)).await;
        if let Some(Some(own)) = found
            && let Err(reason) = self.fetch_again(group, own).await
        {
            tracing::warn!(group = group.id, %reason, "a range that was given up could not be fetched again yet");
        }
    }

    /// Also notes the gaps on which all agree.
    async fn find_outvoted(&self, group: &Arc<Group>, gaps: BTreeSet<GapRange>) -> Option<Holding> {
        let (mut may_be_filled, mut outvoted) = (false, None);
        for &gap in &gaps {
            let (verdict, own) = self.compare_gap(group, gap).await;
            may_be_filled |= verdict >= Verdict::MayBeFilled;
            outvoted = outvoted.or(own);
            if verdict == Verdict::Agreed {
                let mut new = group.new_gaps.lock();
                new.pending.remove(&gap);
                new.agreed.insert(gap);
            }
        }
        let unsaved = {
            let mut new = group.new_gaps.lock();
            new.may_be_filled = may_be_filled || !new.pending.is_subset(&gaps);
            new.paused_until = (!new.may_be_filled).then(|| Instant::now() + PAUSE);
            (new.pending != new.saved).then(|| new.pending.clone())
        };
        if let Some(pending) = unsaved {
            let (log, list) = (Arc::clone(group.journal()), pending.clone());
            let write = move || save(log.io().disk.as_ref(), log.dir(), list);
            // Otherwise the next round tries again.
            if let Ok(Ok(())) = offloaded(group.journal().io(), write).await {
                group.new_gaps.lock().saved = pending;
            }
        }
        outvoted
    }

    /// Compares each part of the gap in which every replica holds one kind. Returns what this replica holds where it is outvoted.
    async fn compare_gap(&self, group: &Arc<Group>, gap: GapRange) -> (Verdict, Option<Holding>) {
        let (sources, journal) = (self.repair_sources(group), group.journal());
        let voters = Vec::from_iter(group.members().into_iter().filter(|(.., votes)| *votes));
        let (mut at, mut worst) = (gap.from_offset, Verdict::Agreed);
        while at < gap.to_offset {
            if at >= journal.next_offset() {
                return (worst.max(Verdict::Awaited), None);
            }
            // A repair first brings what can't be read.
            let Ok((reply, own)) = look_up(journal, at..gap.to_offset).await else {
                return (Verdict::MayBeFilled, None);
            };
            let Some(own) = own else {
                at = reply.until;
                continue;
            };
            let mut all = vec![Answer {
                votes: voters.iter().any(|(replica, ..)| *replica == group.replica),
                reply: Some(reply),
            }];
            for &node in &sources.nodes {
                all.push(Answer {
                    votes: voters.iter().any(|(_, voter, _)| *voter == node),
                    reply: sources.gap(node, gap, at).await,
                });
            }
            // A closed segment is fetched as a whole.
            let needed = match journal.is_damaged() {
                true => u64::MAX,
                false => closed_end(journal, own.segment_base).unwrap_or(1),
            };
            worst = worst.max(verdict(own.has_batches, &all, needed));
            let replies = || all.iter().map(|it| it.reply.as_ref());
            if worst == Verdict::Outvoted {
                let has_it = |it: &GapReply| it.outvotes(own.has_batches, needed);
                let source = replies().skip(1).position(|it| it.is_some_and(has_it));
                group.new_gaps.lock().source = source.map(|at| sources.nodes[at]);
                return (worst, Some(own));
            }
            let ends = replies().flatten().map(|it| it.until);
            at = ends.fold(own.until, u64::min).max(at + 1);
        }
        (worst, None)
    }

    /// Leaves a closed segment to the repair. The active one is truncated, and catches up as a suspect replica.
    async fn fetch_again(&self, group: &Arc<Group>, own: Holding) -> Result<(), String> {
        let Holding {
            has_batches,
            from_offset,
            until,
            first_index,
            segment_base,
        } = own;
        tracing::warn!(
            group = group.id,
            from_offset,
            to_offset = until,
            has_batches,
            "the other replicas differ in a range that was given up: fetching it from them"
        );
        let log = Arc::clone(group.journal());
        if closed_end(&log, segment_base).is_some() {
            let mark = move || {
                log.mark_foreign(segment_base).map_err(io::Error::other)?;
                // Its producer table may lack the batches.
                if has_batches {
                    Ok(())
                } else {
                    log.outdate_producers()
                }
            };
            let marked = offloaded(group.journal().io(), mark).await.flatten();
            return marked.map_err(format_error_chain);
        }
        let last = first_index.checked_sub(1);
        let suspects = Arc::clone(&self.suspect_replicas);
        self.reopen_after(group, async |journal| {
            journal
                .prepare_to_discard(AbandonedByOperator, last)
                .await?;
            let mark = move || {
                suspects.mark_suspect_before_reset(log.io(), log.group(), log.next_offset())
            };
            journal.owner().run_last_job(mark).await?;
            journal.truncate_after(last).await
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_batches_win_unless_a_majority_of_the_voters_has_the_gap() {
        // `B` has the batches, `G` the gap, `T` has trimmed them, `D` has the batches and damage, and `S` is silent. Small letters are
        // learners. The first decides.
        for (replicas, expected) in [
            ("G", Verdict::Agreed),
            ("GGT", Verdict::Agreed),
            ("GGS", Verdict::Awaited),
            ("GGB", Verdict::Awaited),
            ("BGG", Verdict::Outvoted),
            ("GBB", Verdict::Outvoted),
            ("GBD", Verdict::MayBeFilled),
            ("BGS", Verdict::Awaited),
            ("GBS", Verdict::MayBeFilled),
            ("GB", Verdict::Outvoted),
            ("BG", Verdict::Awaited),
            ("Gb", Verdict::Awaited),
            ("bG", Verdict::Outvoted),
        ] {
            let all = Vec::from_iter(replicas.chars().map(|it| Answer {
                votes: it.is_uppercase(),
                reply: (it != 'S').then_some(GapReply {
                    has_batches: (it != 'T').then_some("BbD".contains(it)),
                    until: 1,
                    whole_below: u64::from(it != 'D'),
                }),
            }));
            let found = verdict(replicas.starts_with(['B', 'b']), &all, 1);
            assert_eq!(found, expected, "{replicas}");
        }
    }
}
