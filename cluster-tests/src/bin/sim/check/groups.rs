//! The model of the classic consumer group (I13).
//!
//! Kafka lets a member commit any offset. What it promises is that members get the leader's assignment, that an old
//! generation commits nothing, and that a partition's next owner gets the last commit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Invariant::ConsumerGroups;
use super::Partition;
use crate::history::require;

/// A commit's index in the model.
pub type CommitId = usize;

#[derive(Clone, Copy)]
pub struct CommitOutcome {
    pub is_accepted: bool,
    /// An earlier attempt had an unknown outcome.
    pub is_repeated: bool,
}

struct Commit {
    generation: i32,
    /// The group's generation when it began.
    current_generation: Option<i32>,
    /// By partition id.
    offsets: BTreeMap<u64, u64>,
    outcome: Option<CommitOutcome>,
}

#[derive(Default)]
pub struct ClassicGroup {
    /// The highest that a member has joined. It counts from the first accepted commit: until then the group is deleted
    /// whenever it is empty, and its generations start again.
    generation: Option<i32>,
    /// What leaders have sent, by generation and member.
    assignments: BTreeSet<(i32, String, Bytes)>,
    commits: Vec<Commit>,
}

impl ClassicGroup {
    pub fn joined(&mut self, generation: i32) {
        self.generation = self.generation.map(|known| known.max(generation));
    }

    pub fn assigned(&mut self, generation: i32, member: String, assignment: Bytes) {
        self.assignments.insert((generation, member, assignment));
    }

    pub fn synced(&self, generation: i32, member: String, assignment: Bytes) {
        let received = (generation, member, assignment);
        require!(
            ConsumerGroups,
            self.assignments.contains(&received),
            "no leader sent the assignment {received:?}"
        );
    }

    pub fn begin_commit(&mut self, generation: i32, offsets: BTreeMap<u64, u64>) -> CommitId {
        self.commits.push(Commit {
            generation,
            current_generation: self.generation,
            offsets,
            outcome: None,
        });
        self.commits.len() - 1
    }

    pub fn end_commit(&mut self, id: CommitId, outcome: CommitOutcome) {
        let commit = &mut self.commits[id];
        commit.outcome = Some(outcome);
        if outcome.is_accepted {
            let generation = Some(commit.generation);
            require!(
                ConsumerGroups,
                generation >= commit.current_generation,
                "a commit of generation {generation:?} was accepted in generation {:?}",
                commit.current_generation
            );
            self.generation = self.generation.max(generation);
        }
    }

    /// The last accepted commit with an offset for the partition.
    pub fn last_commit(&self, partition: &Partition) -> Option<CommitId> {
        let accepted = self.commits.iter().enumerate().filter(|(_, commit)| {
            commit.offsets.contains_key(&partition.id)
                && commit.outcome.is_some_and(|outcome| outcome.is_accepted)
        });
        let last = accepted.max_by_key(|(id, commit)| (commit.generation, *id));
        last.map(|(id, _)| id)
    }

    /// A fetch of the committed offset, which began after the commit `due`, returned `offset` from the commit `found`.
    pub fn fetched(
        &self,
        partition: &Partition,
        due: Option<CommitId>,
        found: Option<CommitId>,
        offset: u64,
    ) {
        let position = |id: CommitId| (self.commits[id].generation, id);
        let is_right = match found.map(|id| (id, &self.commits[id])) {
            None => due.is_none() && offset == 0,
            Some((id, commit)) => {
                // An attempt that got no response may arrive after later commits of its generation.
                let may_be_late = commit.outcome.is_none_or(|outcome| outcome.is_repeated);
                let may_be_stored =
                    may_be_late || commit.outcome.is_some_and(|one| one.is_accepted);
                let order = (
                    commit.generation,
                    if may_be_late { CommitId::MAX } else { id },
                );
                commit.offsets.get(&partition.id) == Some(&offset)
                    && may_be_stored
                    && Some(order) >= due.map(position)
            }
        };
        require!(
            ConsumerGroups,
            is_right,
            "{partition}: the committed offset is {offset} from commit {found:?}, after commit {due:?} was accepted"
        );
    }
}
