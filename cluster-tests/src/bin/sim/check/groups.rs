//! The model of the Kafka consumer group (I13).
//!
//! Kafka lets a member commit any offset. What it promises is that a partition has one owner, and that its next owner gets
//! the last commit. In a classic group, members also get the leader's assignment, and an old generation commits nothing.
//!
//! A member that was removed reads on until it hears so. Only an accepted commit proves that it still was an owner.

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

/// One partition's part of a commit. A tenure is an index into the partition's owners.
struct Offset {
    offset: u64,
    tenure: usize,
    /// The partition's last tenure when the commit began.
    last_tenure: usize,
}

impl Offset {
    /// Whether it was sent after a later owner, the sender of `other`, had taken the partition.
    fn overlaps(&self, other: &Self) -> bool {
        self.tenure < other.tenure && other.tenure <= self.last_tenure
    }
}

struct Commit {
    member: String,
    generation: i32,
    /// The group's generation when it began.
    current_generation: Option<i32>,
    /// By partition id.
    offsets: BTreeMap<u64, Offset>,
    outcome: Option<CommitOutcome>,
}

#[derive(Default)]
pub struct KafkaGroup {
    /// No member ever uses the consumer protocol. Otherwise the coordinator assigns too, each member has its own epoch, and
    /// epochs start again when an empty group changes its protocol.
    pub is_classic: bool,
    /// By partition id, the member id of each that took it.
    owners: BTreeMap<u64, Vec<String>>,
    /// The highest that a member has joined. It counts from the first accepted commit: until then the group is deleted
    /// whenever it is empty, and its generations start again.
    generation: Option<i32>,
    /// What leaders have sent, by generation and member.
    assignments: BTreeSet<(i32, String, Bytes)>,
    commits: Vec<Commit>,
}

impl KafkaGroup {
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
            !self.is_classic || self.assignments.contains(&received),
            "no leader sent the assignment {received:?}"
        );
    }

    pub fn took(&mut self, partition: &Partition, member: &str) {
        let owners = self.owners.entry(partition.id).or_default();
        owners.push(member.into());
    }

    pub fn begin_commit(
        &mut self,
        member: &str,
        generation: i32,
        offsets: BTreeMap<u64, u64>,
    ) -> CommitId {
        let offsets = offsets.into_iter().map(|(partition, offset)| {
            let owners = &self.owners[&partition];
            let tenure = owners.iter().rposition(|owner| owner == member);
            let offset = Offset {
                offset,
                tenure: tenure.expect("members commit only what they took"),
                last_tenure: owners.len() - 1,
            };
            (partition, offset)
        });
        let offsets = offsets.collect();
        self.commits.push(Commit {
            member: member.into(),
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
                !self.is_classic || generation >= commit.current_generation,
                "a commit of generation {generation:?} was accepted in generation {:?}",
                commit.current_generation
            );
            self.generation = self.generation.max(generation);
            self.require_one_owner(&self.commits[id]);
        }
    }

    fn require_one_owner(&self, commit: &Commit) {
        for (partition, own) in &commit.offsets {
            for (id, other) in self.accepted(*partition) {
                require!(
                    ConsumerGroups,
                    !own.overlaps(other) && !other.overlaps(own),
                    "partition {partition} had two owners, {} and {}",
                    commit.member,
                    self.commits[id].member
                );
            }
        }
    }

    fn accepted(&self, partition: u64) -> impl Iterator<Item = (CommitId, &Offset)> {
        let commits = self.commits.iter().enumerate();
        let accepted =
            commits.filter(|(_, commit)| commit.outcome.is_some_and(|one| one.is_accepted));
        accepted.filter_map(move |(id, commit)| Some((id, commit.offsets.get(&partition)?)))
    }

    /// The order in which the partition's commits are stored, unless one is late.
    fn position(&self, partition: &Partition, id: CommitId) -> (usize, CommitId) {
        (self.commits[id].offsets[&partition.id].tenure, id)
    }

    /// The last accepted commit with an offset for the partition.
    pub fn last_commit(&self, partition: &Partition) -> Option<CommitId> {
        let accepted = self.accepted(partition.id).map(|(id, _)| id);
        accepted.max_by_key(|id| self.position(partition, *id))
    }

    /// A fetch of the committed offset, which began after the commit `due`, returned `offset` from the commit `found`.
    pub fn fetched(
        &self,
        partition: &Partition,
        due: Option<CommitId>,
        found: Option<CommitId>,
        offset: u64,
    ) {
        let is_right = match found.map(|id| (id, &self.commits[id])) {
            None => due.is_none() && offset == 0,
            Some((id, commit)) => {
                // An attempt that got no response may arrive after later commits of its member, in a classic group of its generation.
                let may_be_late = commit.outcome.is_none_or(|outcome| outcome.is_repeated);
                let may_be_stored =
                    may_be_late || commit.outcome.is_some_and(|one| one.is_accepted);
                let may_follow = |due: CommitId| {
                    let later = &self.commits[due];
                    self.position(partition, id) >= self.position(partition, due)
                        || may_be_late
                            && commit.member == later.member
                            && (!self.is_classic || commit.generation == later.generation)
                };
                let stored = commit.offsets.get(&partition.id);
                stored.is_some_and(|stored| stored.offset == offset)
                    && may_be_stored
                    && due.is_none_or(may_follow)
            }
        };
        require!(
            ConsumerGroups,
            is_right,
            "{partition}: the committed offset is {offset} from commit {found:?}, after commit {due:?} was accepted"
        );
    }
}
