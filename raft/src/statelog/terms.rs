//! Skips Raft terms after a whole cluster was restored from backups.
//!
//! Backups are taken one node at a time while the cluster runs, so the newest may hold entries of terms that the other nodes would
//! go through again. Two logs could then hold different entries at the same term and index, which Raft can't detect. A restored
//! cluster therefore continues in terms that nobody has used. To a cluster that was not restored this looks like failed elections.

use std::io;

use std::sync::Arc;

use crate::seams::Entropy;
use crate::statelog::{Record, StateLog, VoteRecord};

/// The minimum number of terms to skip: more elections than a Raft group can have between two nodes' backups.
const MIN_TERM_BUMP: u64 = 1_000;

/// Bumps the term of every replica that has ever voted, by 1,000 to 1,999. Call this before the replicas are opened. Blocks
/// until the new terms are durable.
///
/// # Errors
/// The state log could not be written. Some terms may have been raised.
pub fn bump_terms(state: &Arc<StateLog>, entropy: &dyn Entropy) -> io::Result<()> {
    // Random, so that a second restore of the same backups does not reuse the terms of the first.
    let more = MIN_TERM_BUMP + entropy.next_u64() % MIN_TERM_BUMP;
    let voted = state.groups().into_iter().filter_map(|group| {
        let vote = state.group(group)?.vote?;
        let vote = VoteRecord {
            term: vote.term.saturating_add(more),
            voted_for: None,
            committed: false,
        };
        Some(Record::Vote { group, vote })
    });
    let votes: Vec<Record> = voted.collect();
    if votes.is_empty() {
        return Ok(());
    }
    tracing::info!(
        groups = votes.len(),
        terms = more,
        "the data directory may have been restored from a backup: skipping Raft terms"
    );
    state.append_blocking(votes)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::sim::{Loss, SimDisk};
    use crate::disk::{InlineOffload, Io};
    use crate::seams::{SystemClock, SystemEntropy};
    use crate::statelog::Presence;

    fn vote(group: u64, term: u64) -> Record {
        let vote = VoteRecord {
            term,
            voted_for: Some(2),
            committed: true,
        };
        Record::Vote { group, vote }
    }

    #[test]
    fn who_has_voted_goes_on_in_later_terms_and_others_as_they_were() {
        let disk = SimDisk::new();
        let io = Io::new(
            Arc::new(disk.clone()),
            Arc::new(InlineOffload),
            Arc::new(SystemClock),
        );
        let dir = Path::new("/data/state");
        let state = StateLog::open_with(io.clone(), dir, Presence::MayBeNew).unwrap();
        let replica = Record::Replica {
            group: 9,
            replica: 4,
        };
        state
            .append_blocking(vec![vote(1, 7), vote(2, 40), replica])
            .unwrap();
        bump_terms(&state, &SystemEntropy).unwrap();
        drop(state);
        disk.crash(1, Loss::DropAll);
        let state = StateLog::open_with(io, dir, Presence::MustExist).unwrap();
        let kept = |group| state.group(group).unwrap().vote;
        let (first, second) = (kept(1).unwrap(), kept(2).unwrap());
        assert_eq!(second.term - first.term, 33);
        assert!((1_007..2_007).contains(&first.term), "{first:?}");
        assert_eq!((first.voted_for, first.committed), (None, false));
        assert_eq!(kept(9), None, "it may still write the first membership");
    }
}
