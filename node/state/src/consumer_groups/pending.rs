//! Offsets in transactions. They are fenced when they arrive, held as pending, and stored or dropped by a marker.
//!
//! Offsets that arrived after their marker would stay pending forever. So the proposer reads the count of markers, its ticket,
//! before the transaction coordinator confirms that the transaction is open. The command is refused if the producer has had a
//! marker since.
//!
//! Among Kafka's commits to a partition, the last to arrive wins, whichever transaction ends last.

use super::{
    CommitOffsets, DeleteGroup, GroupsState, Refusal, TopicFacts,
    classic::{ClassicCommit, ClassicOffsets},
    membership::Committer,
    offsets::By,
};
use crate::{
    controller::command::{CommandError, CommandRecord, encode_command},
    failure::Reason,
    support::btree,
};
use bytes::Bytes;
use imprint_proto::{envelope, envelope_union};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const STAGE: u32 = 20;
pub(super) const MARKER: u32 = 21;
pub(super) const DELETE: u32 = 43;

/// A ticket that is older than this many markers is refused.
const RECENT_MARKERS: usize = 1024;
/// Of all pending offsets in one partition of `@groups`.
pub const MAX_PENDING_BYTES: u64 = 8 << 20;

envelope_union! {
    /// A commit by the native rules or by Kafka's.
    #[derive(Debug, Clone, PartialEq)]
    pub enum AnyCommit: version 0, compat 0 {
        1 => Native(CommitOffsets),
        2 => Classic(ClassicCommit),
    }
}

envelope! {
    /// Makes offsets pending, all or none.
    #[derive(Debug, Clone, PartialEq)]
    pub struct StageOffsets: version 0, compat 0 {
        /// The producer id and the transaction's number.
        transaction: (u64, u64),
        ticket: u64,
        commit: AnyCommit,
    }
}

envelope! {
    /// Ends a transaction's pending offsets. A late or repeated marker finds none.
    #[derive(Debug, Clone, PartialEq)]
    pub struct OffsetsMarker: version 0, compat 0 {
        transaction: (u64, u64),
        committed: bool,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct PendingCommit: version 1, compat 0 {
        group: String,
        /// Kafka's commits may, native ones may not.
        may_rewind: bool,
        topics: Vec<ClassicOffsets>,
        /// Higher for a pending commit that arrived later. `None` for native ones, and until the feature `kafka-parity` is active.
        #[since(1)]
        order: Option<u64> = None,
        /// The topic ids and partitions in which a later commit has been stored. Empty without an `order`.
        #[since(1)]
        superseded: BTreeSet<(u64, u32)> = BTreeSet::new(),
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct PendingOffsets: version 0, compat 0 {
        /// By producer id and transaction number, in order of arrival.
        commits: BTreeMap<(u64, u64), Vec<PendingCommit>>,
        bytes: u64,
        /// How many markers were applied.
        markers: u64,
        /// The transactions of the last of them.
        recent: Vec<(u64, u64)>,
    }
}

impl StageOffsets {
    pub fn encode(&self) -> Bytes {
        encode_command(STAGE, self)
    }
}

impl OffsetsMarker {
    /// `None` for any other command.
    pub fn decode(command: &[u8]) -> Option<Self> {
        let record: CommandRecord =
            envelope::decode_checked(Bytes::copy_from_slice(command)).ok()?;
        (record.kind == MARKER).then(|| envelope::decode(record.body).ok())?
    }

    pub fn encode(&self) -> Bytes {
        encode_command(MARKER, self)
    }
}

impl DeleteGroup {
    /// The command that also drops the group's pending offsets. From logical version 9.
    pub fn encode_with_pending(&self) -> Bytes {
        encode_command(DELETE, self)
    }
}

impl PendingCommit {
    fn bytes(&self) -> u64 {
        let offsets = self.topics.iter().flat_map(|topic| &topic.offsets);
        let offsets: usize = offsets.map(|offset| 64 + offset.metadata.len()).sum();
        (512 * (1 + self.topics.len()) + offsets) as u64
    }
}

fn partitions(topics: &[ClassicOffsets]) -> impl Iterator<Item = (u64, u32)> {
    topics.iter().flat_map(|one| {
        one.offsets
            .iter()
            .map(|offset| (one.topic.topic_id, offset.partition))
    })
}

impl PendingOffsets {
    /// Each pending offset of a group: its transaction, topic and partition.
    pub fn of_group<'a>(&'a self, group: &str) -> Vec<((u64, u64), &'a str, u32)> {
        let mut found = Vec::new();
        for (transaction, commits) in &self.commits {
            let commits = commits.iter().filter(|commit| commit.group == group);
            for ClassicOffsets { topic, offsets } in commits.flat_map(|commit| &commit.topics) {
                found.extend(
                    offsets
                        .iter()
                        .map(|offset| (*transaction, topic.name.as_str(), offset.partition)),
                );
            }
        }
        found
    }

    /// Keeps the commits that arrived before `order` from replacing the `stored` offsets.
    pub(super) fn supersede(&mut self, group: &str, stored: &[ClassicOffsets], order: u64) {
        let mut keys = None;
        for commit in self.commits.values_mut().flatten() {
            if commit.order.is_some_and(|own| own < order) && commit.group == group {
                let keys = keys.get_or_insert_with(|| btree::set(partitions(stored)));
                commit
                    .superseded
                    .extend(partitions(&commit.topics).filter(|key| keys.contains(key)));
            }
        }
    }

    fn next_order(&self) -> u64 {
        let orders = self.commits.values().flatten().filter_map(|one| one.order);
        orders.max().map_or(0, |last| last.saturating_add(1))
    }

    fn is_cancelled(&self, stage: &StageOffsets) -> bool {
        self.markers.saturating_sub(stage.ticket) > self.recent.len() as u64
            || self.recent.contains(&stage.transaction)
    }
}

impl GroupsState {
    pub(super) fn apply_transactional(
        &mut self,
        record: CommandRecord,
        stamp_us: u64,
    ) -> Result<Result<(), Refusal>, CommandError> {
        if record.kind == STAGE {
            return Ok(self.stage(envelope::decode(record.body)?, stamp_us));
        }
        self.end_pending(&envelope::decode(record.body)?, stamp_us);
        Ok(Ok(()))
    }

    pub(super) fn delete_with_pending(&mut self, delete: &DeleteGroup) -> Result<(), Refusal> {
        self.delete(delete)?;
        let pending = &mut self.pending;
        pending.commits.retain(|_, commits| {
            commits.retain(|commit| commit.group != delete.group);
            !commits.is_empty()
        });
        let left = pending.commits.values().flatten();
        pending.bytes = left.map(PendingCommit::bytes).sum();
        Ok(())
    }

    fn stage(&mut self, stage: StageOffsets, stamp_us: u64) -> Result<(), Refusal> {
        if self.pending.is_cancelled(&stage) {
            return Err(Refusal::new(
                Reason::NotReady,
                "the transaction may have ended while its offsets were in flight",
            ));
        }
        let commit = match stage.commit {
            AnyCommit::Native(commit) => self.fence_native(commit)?,
            AnyCommit::Classic(commit) => self.fence_classic(commit)?,
        };
        self.check_space(&commit.group, &commit.topics)?;
        let bytes = self.pending.bytes.saturating_add(commit.bytes());
        if bytes > MAX_PENDING_BYTES {
            let text = format!(
                "{bytes} bytes of offsets in open transactions; allowed: {MAX_PENDING_BYTES} per partition of @groups"
            );
            return Err(Refusal::new(Reason::GroupLimit, text));
        }
        // As in Kafka, the group exists from now on, even if the transaction aborts.
        if commit.order.is_some() && self.group(&commit.group).is_none() {
            self.store_offsets(&commit.group, &[], stamp_us);
        }
        self.pending.bytes = bytes;
        self.pending
            .commits
            .entry(stage.transaction)
            .or_default()
            .push(commit);
        Ok(())
    }

    /// Tries the commit on a copy of the group.
    fn fence_native(&self, commit: CommitOffsets) -> Result<PendingCommit, Refusal> {
        let by = self.committer(&commit)?;
        let mut group = self.group(&commit.group).cloned().unwrap_or_default();
        group.unpack();
        let mut topics = Vec::new();
        for given in commit.topics {
            if by == By::Outsider {
                group.note_topics(std::slice::from_ref(&given.topic));
            }
            let mut offsets = Vec::new();
            for offset in given.offsets {
                group.commit(by, &given.topic, &offset, 0, u64::MAX)?;
                offsets.push(offset.into());
            }
            topics.push(ClassicOffsets {
                topic: given.topic,
                offsets,
            });
        }
        Ok(PendingCommit {
            group: commit.group,
            may_rewind: false,
            order: None,
            superseded: BTreeSet::new(),
            topics,
        })
    }

    fn fence_classic(&self, commit: ClassicCommit) -> Result<PendingCommit, Refusal> {
        self.fence(&commit.group, Committer::KafkaTransaction(&commit))?;
        let ClassicCommit { group, topics, .. } = commit;
        Ok(PendingCommit {
            group,
            may_rewind: true,
            order: self.has_kafka_parity().then(|| self.pending.next_order()),
            superseded: BTreeSet::new(),
            topics,
        })
    }

    fn end_pending(&mut self, marker: &OffsetsMarker, stamp_us: u64) {
        let pending = &mut self.pending;
        pending.markers = pending.markers.saturating_add(1);
        pending.recent.push(marker.transaction);
        if pending.recent.len() > RECENT_MARKERS {
            pending.recent.remove(0);
        }
        let commits = pending
            .commits
            .remove(&marker.transaction)
            .unwrap_or_default();
        pending.bytes = pending
            .bytes
            .saturating_sub(commits.iter().map(PendingCommit::bytes).sum());
        for mut commit in commits.into_iter().filter(|_| marker.committed) {
            for ClassicOffsets { topic, offsets } in &mut commit.topics {
                offsets.retain(|offset| match commit.may_rewind {
                    true => !commit
                        .superseded
                        .contains(&(topic.topic_id, offset.partition)),
                    false => {
                        offset.next_offset
                            >= self.next_offset(&commit.group, topic, offset.partition)
                    }
                });
            }
            if let Some(order) = commit.order {
                self.pending.supersede(&commit.group, &commit.topics, order);
            }
            self.store_offsets(&commit.group, &commit.topics, stamp_us);
        }
    }

    fn next_offset(&self, group: &str, facts: &TopicFacts, partition: u32) -> Option<u64> {
        let group = self.group(group)?;
        let is_same = group.topics.get(&facts.name)?.topic_id == facts.topic_id;
        let committed = group.committed(&facts.name, partition)?;
        is_same.then_some(committed.next_offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer_groups::{
        NewOffset, TopicOffsets,
        classic::{ClassicCommand, ClassicOffset, Identity},
    };

    fn topic() -> TopicFacts {
        TopicFacts {
            name: "in".into(),
            topic_id: 1,
            partitions: 1,
        }
    }

    fn offset(transaction: (u64, u64), ticket: u64, next_offset: u64) -> StageOffsets {
        let offsets = vec![NewOffset {
            partition: 0,
            next_offset,
            metadata: String::new(),
        }];
        let topics = vec![TopicOffsets {
            topic: topic(),
            offsets,
        }];
        let commit = CommitOffsets {
            group: "g".into(),
            member_id: String::new(),
            generation: 0,
            seek: false,
            topics,
        };
        StageOffsets {
            transaction,
            ticket,
            commit: AnyCommit::Native(commit),
        }
    }

    fn commit(state: &mut GroupsState, transaction: (u64, u64)) {
        state.end_pending(
            &OffsetsMarker {
                transaction,
                committed: true,
            },
            1,
        );
    }

    fn kafka_commit(offset: i64) -> ClassicCommit {
        ClassicCommit {
            group: "g".into(),
            member: Identity::ANONYMOUS,
            topics: vec![ClassicOffsets {
                topic: topic(),
                offsets: vec![ClassicOffset::new(0, offset, -1, "")],
            }],
        }
    }

    /// Producers 0 to 3 stage 10, 11, -2 and 13, and end in another order. Returns the offset after each end.
    fn overlap(mut state: GroupsState) -> [i64; 4] {
        for (producer, offset) in (0..).zip([10, 11, -2, 13]) {
            let stage = StageOffsets {
                transaction: (producer, 1),
                ticket: 0,
                commit: AnyCommit::Classic(kafka_commit(offset)),
            };
            state.stage(stage, 1).unwrap();
        }
        [0, 2, 1, 3].map(|producer| {
            if producer == 3 {
                state.apply_classic(&ClassicCommand::Commit(kafka_commit(5)), 1);
            }
            state = GroupsState::from_record(
                envelope::decode(envelope::encode(&state.to_record())).unwrap(),
            );
            commit(&mut state, (producer, 1));
            state
                .group("g")
                .unwrap()
                .kafka_offset("in", 0)
                .unwrap()
                .offset
        })
    }

    #[test]
    fn the_kafka_commit_that_arrived_last_wins() {
        assert_eq!(overlap(GroupsState::with_kafka_parity()), [10, -2, -2, 5]);
        assert_eq!(
            overlap(GroupsState::default()),
            [10, -2, 11, 13],
            "the old rule"
        );
    }

    #[test]
    fn late_offsets_and_markers_change_nothing() {
        let mut state = GroupsState::default();
        commit(&mut state, (9, 1));
        assert!(state.stage(offset((9, 1), 0, 3), 1).is_err());
        state.stage(offset((9, 2), 1, 7), 1).unwrap();
        state.stage(offset((9, 2), 1, 5), 1).unwrap();
        commit(&mut state, (9, 1));
        assert_eq!(state.next_offset("g", &topic(), 0), None);

        let mut state = GroupsState::from_record(state.to_record());
        commit(&mut state, (9, 2));
        assert_eq!(
            (state.next_offset("g", &topic(), 0), state.pending.bytes),
            (Some(7), 0)
        );
        (0..RECENT_MARKERS as u64).for_each(|number| commit(&mut state, (8, number)));
        assert!(state.stage(offset((9, 2), 2, 8), 1).is_err());
    }
}
