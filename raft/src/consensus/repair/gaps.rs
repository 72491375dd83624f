//! Makes the replicas agree on a gap. One that was down or cut off during the give-up may still have the batches.
//!
//! The replica that has given a range up asks the others what they hold there, until all hold the same. One that holds something
//! else then asks too. Each decides only for itself:
//!
//! | it holds | it fetches the range again once |
//! |---|---|
//! | stand-ins | half of the replicas have the batches |
//! | the batches | a majority has stand-ins. Its batches stay in quarantine |

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::envelope;

use super::format_error_chain;
use super::serve::acquire_permit;
use super::wire::{GapList, GapMessage, GapRange, GapReply};
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::disk::{Disk, offloaded, read_if_there, remove_if_there, replace_file};
use crate::journal::Journal;
use crate::journal::gap::holding::Holding;
use crate::journal::quarantine::QuarantineReason::AbandonedByOperator;
use crate::rpc::{Replier, status};

/// In a replica's directory: the gaps that another replica may not have yet.
pub(crate) const GAPS_FILE: &str = "new-gaps";

/// Without a readable file, only the scrub compares them. Blocks.
pub(crate) fn load_new_gaps(disk: &dyn Disk, dir: &Path) -> BTreeSet<GapRange> {
    let bytes = read_if_there(disk, &dir.join(GAPS_FILE)).ok().flatten();
    let list = bytes.and_then(|bytes| envelope::decode::<GapList>(bytes).ok());
    list.into_iter().flat_map(|list| list.gaps).collect()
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
    let gaps = Vec::from_iter(gaps);
    let bytes = envelope::encode(&GapList { gaps });
    replace_file(disk, &dir.join(GAPS_FILE), &[&bytes])
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Agreed,
    Outvoted,
    Undecided,
}

/// `answers` has one for each other replica, unless that has not answered.
fn verdict(has_batches: bool, answers: &[GapReply], replicas: usize) -> Verdict {
    let differs = |it: &&GapReply| !it.is_trimmed && it.has_batches != has_batches;
    let differing = answers.iter().filter(differs).count();
    if 2 * differing >= replicas + usize::from(has_batches) {
        Verdict::Outvoted
    } else if differing == 0 && answers.len() + 1 == replicas {
        Verdict::Agreed
    } else {
        Verdict::Undecided
    }
}

/// `None` if the range is trimmed.
async fn holding(journal: &Arc<Journal>, gap: GapRange) -> Result<Option<Holding>, String> {
    let log = Arc::clone(journal);
    let read = move || log.holding(gap.from_offset..gap.to_offset);
    let read = offloaded(journal.io(), read).await.flatten();
    read.map_err(format_error_chain)
}

pub(crate) async fn serve_gap(groups: Arc<Groups>, payload: Bytes, reply: Replier) {
    let Some((message, reply)) = reply.decode::<GapMessage>(payload) else {
        return;
    };
    let Some((_turn, reply)) = acquire_permit(&groups, message.timeout_ms, reply).await else {
        return;
    };
    // A replica that is outvoted fetches more than the gap, so only whole logs count.
    let group = groups.get(message.group);
    let Some(group) = group.filter(|group| !group.journal().is_damaged()) else {
        return reply.error(status::NOT_READY, "no whole replica is open here");
    };
    match holding(group.journal(), message.gap).await {
        Ok(holding) => {
            let has_batches = holding.as_ref().map(|it| it.has_batches);
            if has_batches == Some(!message.has_batches) {
                group.new_gaps.lock().insert(message.gap);
            }
            reply.ok(vec![envelope::encode(&GapReply {
                is_trimmed: has_batches.is_none(),
                has_batches: has_batches == Some(true),
            })]);
        }
        Err(reason) => reply.error(status::NOT_READY, &reason),
    }
}

impl Groups {
    /// Compares the replica's new gaps with the other replicas. False if it should be repeated after a pause.
    pub(super) async fn compare_gaps(&self, group: &Arc<Group>) -> bool {
        let compared = match group.owner().run(self.find_outvoted(group)).await {
            Ok(Ok(Some(outvoted))) => self.fetch_again(group, outvoted).await,
            Ok(Ok(None)) | Err(_) => Ok(()),
            Ok(Err(reason)) => Err(reason),
        };
        if let Err(reason) = compared {
            tracing::warn!(group = group.id, %reason, "a gap could not be compared with the other replicas yet");
        }
        group.new_gaps.lock().is_empty()
    }

    /// Also forgets the gaps on which all agree.
    async fn find_outvoted(&self, group: &Arc<Group>) -> Result<Option<Holding>, String> {
        let (sources, journal) = (self.repair_sources(group), group.journal());
        let gaps = group.new_gaps.lock().clone();
        for gap in gaps {
            if let Some(own) = holding(journal, gap).await? {
                let mut answers = Vec::new();
                for &node in &sources.nodes {
                    answers.extend(sources.gap(node, gap, own.has_batches).await);
                }
                match verdict(own.has_batches, &answers, sources.nodes.len() + 1) {
                    Verdict::Agreed => {}
                    Verdict::Outvoted => return Ok(Some(own)),
                    Verdict::Undecided => continue,
                }
            }
            group.new_gaps.lock().remove(&gap);
        }
        if group.new_gaps.lock().is_empty() {
            let (log, file) = (Arc::clone(journal), journal.dir().join(GAPS_FILE));
            let remove = move || remove_if_there(log.io().disk.as_ref(), &file);
            let removed = offloaded(journal.io(), remove).await.flatten();
            removed.map_err(format_error_chain)?;
        }
        Ok(None)
    }

    /// Leaves a closed segment to the repair. The active one is truncated, and catches up as a suspect replica.
    async fn fetch_again(&self, group: &Arc<Group>, own: Holding) -> Result<(), String> {
        tracing::warn!(
            group = group.id,
            from_offset = own.offsets.start,
            to_offset = own.offsets.end,
            has_batches = own.has_batches,
            "the other replicas differ in a range that was given up: fetching it from them"
        );
        let suspects = Arc::clone(&self.suspect_replicas);
        self.reopen_after(group, async |journal| {
            journal.drain().await?;
            let (log, last) = (Arc::clone(journal), own.first_index.checked_sub(1));
            let prepare = move || {
                match own.has_batches {
                    true => log.quarantine_offsets(AbandonedByOperator, own.offsets)?,
                    // Its producer table may lack the batches.
                    false => log.outdate_producers()?,
                }
                let is_active = log.segments().last().is_some_and(|segment| {
                    segment.base_offset == own.segment_base && !segment.sealed
                });
                match is_active {
                    true => {
                        suspects.mark_suspect_before_reset(log.io(), log.group(), log.next_offset())
                    }
                    false => log.mark_foreign(own.segment_base).map_err(io::Error::other),
                }?;
                Ok(is_active)
            };
            match journal.owner().run_last_job(prepare).await? {
                true => journal.truncate_after(last).await,
                false => Ok(()),
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_batches_win_unless_a_majority_has_the_gap() {
        // `b` has the batches, `g` the gap, `t` has trimmed them, and `?` is silent. The first decides.
        for (replicas, expected) in [
            ("g", Verdict::Agreed),
            ("ggg", Verdict::Agreed),
            ("ggt", Verdict::Agreed),
            ("gg?", Verdict::Undecided),
            ("ggb", Verdict::Undecided),
            ("bgg", Verdict::Outvoted),
            ("gbb", Verdict::Outvoted),
            ("bg?", Verdict::Undecided),
            ("gb?", Verdict::Undecided),
            ("gb", Verdict::Outvoted),
            ("bg", Verdict::Undecided),
        ] {
            let answers = replicas[1..].chars().filter(|it| *it != '?');
            let answers = Vec::from_iter(answers.map(|it| GapReply {
                is_trimmed: it == 't',
                has_batches: it == 'b',
            }));
            let found = verdict(replicas.starts_with('b'), &answers, replicas.len());
            assert_eq!(found, expected, "{replicas}");
        }
    }
}
