//! Mutations that move replicas.
//!
//! A move adds the missing replicas to the partition's record and sets a target. The partition's leader changes the
//! Raft membership and reports back; only then do the other replicas leave the record, and their nodes delete them.
//! Cancelling is a change of the target to the original nodes, so it is safe at any stage.

use super::{
    ControllerState, PartitionRecord, ReplicaRecord, TopicRecord,
    default_replication::FactorOrigin, min_insync, mutation::Mutation, protection,
    roster::MoveRecord, state::take,
};
use crate::{
    failure::{Failure, Subreason},
    version::{MEMBERSHIP, TOPIC_SAFEGUARDS},
};
use bytes::Bytes;
use imprint_proto::{envelope, ids::NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The node ids that partitions should be on, by partition id.
pub type Targets = BTreeMap<u64, Vec<u64>>;

envelope! {
    /// Starts moves, or changes their targets. Deleted partitions are skipped.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct StartMoves: version 1, compat 0 {
        targets: BTreeMap<u64, Vec<u64>>,
        /// Applied only at this revision of the moves, so that an automatic plan never overrides an operator's.
        at_revision: Option<u64>,
        /// The id of the topic whose replication factor an operator sets with this, in place of its former one. `None`
        /// before logical version 7.
        #[since(1)]
        factor_of: Option<u64> = None,
    }
}

envelope! {
    /// Reports that Raft groups have reached their targets.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FinishMoves: version 0, compat 0 {
        /// By partition id, the revision of the target that was reached.
        reached: BTreeMap<u64, u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetThrottle: version 0, compat 0 { bytes_per_second: u64, }
}

impl Mutation for StartMoves {
    const KIND: u32 = 20;
    const FEATURE: &'static str = MEMBERSHIP;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        if self
            .at_revision
            .is_none_or(|at| at == state.sections.moves.revision)
        {
            if state.versions.is_on(TOPIC_SAFEGUARDS) {
                state.check_sizes(&self.targets)?;
            }
            if self.at_revision.is_none() {
                let refusals = state.raises_beyond_max_bytes(&self.targets);
                refusals.into_values().next().map_or(Ok(()), Err)?;
                state.note_resized(&self.targets, FactorOrigin::Chosen);
            }
            if let Some(id) = self.factor_of.filter(|id| !state.topic_id_was_deleted(*id)) {
                state.set_factor_origin(id, FactorOrigin::Chosen);
            }
            state.set_targets(&self.targets)?;
            state.follow_replication(self.factor_of);
        }
        Ok(Bytes::new())
    }
}

impl Mutation for FinishMoves {
    const KIND: u32 = 21;
    const FEATURE: &'static str = MEMBERSHIP;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let ids = self.reached.keys().copied().collect();
        state.edit_partitions(&ids, &|state, partition| {
            let (id, moves) = (
                partition.partition_id,
                Arc::make_mut(&mut state.sections.moves),
            );
            if let Some(done) = moves
                .active
                .get(&id)
                .filter(|moving| moving.revision == self.reached[&id])
            {
                partition.replicas = replicas_on(partition, &done.target);
                moves.active.remove(&id);
                moves.moved.insert(id);
                moves.revision += 1;
            }
        });
        state.follow_replication(None);
        Ok(Bytes::new())
    }
}

impl Mutation for SetThrottle {
    const KIND: u32 = 22;
    const FEATURE: &'static str = MEMBERSHIP;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        Arc::make_mut(&mut state.sections.moves).throttle = Some(self.bytes_per_second);
        state.clear_kafka_throttle();
        Ok(Bytes::new())
    }
}

pub fn replicas_on(partition: &PartitionRecord, nodes: &[u64]) -> Vec<ReplicaRecord> {
    nodes
        .iter()
        .filter_map(|node| partition.replica_on(*node).cloned())
        .collect()
}

/// Why a list of nodes cannot be a partition's replicas.
pub(super) enum Unfit {
    Empty,
    Unregistered(u64, Failure),
    Repeated(u64),
    Leaving(u64),
}

impl ControllerState {
    pub(super) fn set_targets(&mut self, targets: &Targets) -> Result<(), Failure> {
        for nodes in targets.values() {
            self.check_target(nodes)?;
        }
        let ids = targets.keys().copied().collect();
        self.edit_partitions(&ids, &|state, partition| {
            state.set_target(partition, &targets[&partition.partition_id])
        });
        Ok(())
    }

    /// How many replicas a partition has at least, whether its move finishes or is cancelled.
    pub(super) fn sure_replicas(&self, partition: &PartitionRecord) -> usize {
        let origin = self.origin_nodes(partition).len();
        origin.min(self.target_nodes(partition).len())
    }

    /// Refuses to take replicas from a partition whose topic is protected, or needs them for its tenant or its `min.insync.replicas`.
    pub fn check_size(
        &self,
        topic: &TopicRecord,
        partition: &PartitionRecord,
        size: usize,
    ) -> Result<(), Failure> {
        let has = self.sure_replicas(partition);
        if size >= has {
            return Ok(());
        }
        let what = format!("lowering its replication from {has} to {size}");
        protection::check(topic, &what).map_err(protection::failure)?;
        self.check_tenant_replicas(&topic.name, size)?;
        min_insync::check("replication", &topic.settings, size).map_err(|refusal| {
            let problem = format!("in topic {:?}, {}", topic.name, refusal.problem);
            Failure::invalid(&refusal.field, problem)
        })
    }

    /// [`Self::check_size`] for each target.
    pub fn check_sizes(&self, targets: &Targets) -> Result<(), Failure> {
        for (topic, partition) in self.partitions() {
            if let Some(nodes) = targets.get(&partition.partition_id) {
                self.check_size(topic, partition, nodes.len())?;
            }
        }
        Ok(())
    }

    /// The first problem of each node, in the list's order.
    pub(super) fn problems_of(&self, nodes: &[u64]) -> impl Iterator<Item = Unfit> {
        let problems = nodes.iter().enumerate().filter_map(move |(at, &node)| {
            match self.check_registered(NodeId(node)) {
                Err(failure) => Some(Unfit::Unregistered(node, failure)),
                Ok(()) if nodes[..at].contains(&node) => Some(Unfit::Repeated(node)),
                Ok(()) if self.is_leaving(NodeId(node)) => Some(Unfit::Leaving(node)),
                Ok(()) => None,
            }
        });
        problems.chain(nodes.is_empty().then_some(Unfit::Empty))
    }

    pub(super) fn check_target(&self, nodes: &[u64]) -> Result<(), Failure> {
        let invalid = |problem: String| Err(Failure::invalid("nodes", problem));
        match self.problems_of(nodes).next() {
            None => Ok(()),
            Some(Unfit::Empty) => invalid("at least one is needed".to_owned()),
            Some(Unfit::Unregistered(_, failure)) => Err(failure),
            Some(Unfit::Repeated(node)) => invalid(format!("node {node} is named twice")),
            Some(Unfit::Leaving(node)) => Err(Subreason::NodeIneligible.failure(format!(
                "node {node} is leaving the cluster; `imprint member remove {node} --cancel` keeps it"
            ))),
        }
    }

    fn set_target(&mut self, partition: &mut PartitionRecord, target: &[u64]) {
        let id = partition.partition_id;
        if self.target_nodes(partition).first() != target.first() {
            self.pin_leader(id, false);
        }
        let kept = replicas_on(partition, target);
        let mut adding = match self.move_of(id) {
            Some(moving) if moving.target == target => return,
            Some(moving) => moving.adding.clone(),
            None if kept.len() == target.len() && kept.len() == partition.replicas.len() => {
                partition.replicas = kept;
                return;
            }
            None => Vec::new(),
        };
        for &node_id in target {
            if partition.replica_on(node_id).is_none() {
                let replica_id = take(&mut self.next_replica_id);
                partition.replicas.push(ReplicaRecord {
                    replica_id,
                    node_id,
                });
                adding.push(replica_id);
            }
        }
        let moves = Arc::make_mut(&mut self.sections.moves);
        moves.revision += 1;
        let (revision, target) = (moves.revision, target.to_vec());
        moves.active.insert(
            id,
            MoveRecord {
                revision,
                target,
                adding,
            },
        );
    }

    /// Edits the partitions with these ids. A topic's replication factor follows when all its targets have one size.
    pub(super) fn edit_partitions(
        &mut self,
        ids: &BTreeSet<u64>,
        edit: &dyn Fn(&mut Self, &mut PartitionRecord),
    ) {
        let is_named = |partition: &PartitionRecord| ids.contains(&partition.partition_id);
        let mut topics = std::mem::take(&mut self.topics);
        for topic in topics
            .values_mut()
            .filter(|topic| topic.partitions.iter().any(is_named))
        {
            let topic = Arc::make_mut(topic);
            let mut sizes = BTreeSet::new();
            for partition in &mut topic.partitions {
                if is_named(partition) {
                    edit(self, partition);
                }
                sizes.insert(self.target_nodes(partition).len() as u32);
            }
            if let (1, Some(size)) = (sizes.len(), sizes.first()) {
                topic.replication = *size;
            }
        }
        self.topics = topics;
    }

    /// Forgets the moves and pinned leaders of deleted partitions.
    pub(super) fn forget_moves(&mut self, partitions: &[PartitionRecord]) {
        for partition in partitions {
            self.pin_leader(partition.partition_id, false);
            let moves = Arc::make_mut(&mut self.sections.moves);
            moves.active.remove(&partition.partition_id);
            moves.moved.remove(&partition.partition_id);
        }
    }

    /// Whether a replica id was given out and is not the partition's. Ids are never reused, so that stays true.
    pub fn was_moved_away(&self, partition: &PartitionRecord, replica_id: u64) -> bool {
        replica_id < self.next_replica_id
            && partition
                .replicas
                .iter()
                .all(|replica| replica.replica_id != replica_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{Command, ControllerMachine, MoveVersion, tests::with_topic};

    /// Three nodes, and partition 1 on node 1.
    fn state() -> ControllerState {
        with_topic(1, 1)
    }

    fn start(state: &mut ControllerState, nodes: &[u64]) -> FinishMoves {
        state
            .set_targets(&Targets::from([(1, nodes.to_vec())]))
            .expect("registered nodes");
        FinishMoves {
            reached: BTreeMap::from([(1, state.sections.moves.active[&1].revision)]),
        }
    }

    #[test]
    fn a_report_about_an_earlier_target_removes_no_replica() {
        let mut state = state();
        let before = state.topics.clone();
        let outdated = start(&mut state, &[2, 3]);
        assert_eq!(
            start(&mut state, &[2, 3]),
            outdated,
            "a retry changes nothing"
        );
        let reversal = start(&mut state, &[1]);
        outdated.apply(&mut state).expect("ignored");
        assert_eq!(state.topics["t"].partitions[0].replicas.len(), 3);
        reversal.apply(&mut state).expect("applied");
        assert_eq!(state.topics, before);
    }

    #[test]
    fn a_replica_that_returns_has_a_new_id_that_an_old_state_does_not_remove() {
        let (old, mut state) = (state(), state());
        for node in [2, 1] {
            start(&mut state, &[node])
                .apply(&mut state)
                .expect("applied");
        }
        let (before, after) = (
            &old.topics["t"].partitions[0],
            &state.topics["t"].partitions[0],
        );
        assert!(state.was_moved_away(after, before.replicas[0].replica_id));
        assert!(!old.was_moved_away(before, after.replicas[0].replica_id));
    }

    #[test]
    fn a_protected_topic_loses_no_replica_once_the_feature_is_on_but_its_growth_can_be_cancelled() {
        let mut state = with_topic(1, 2);
        let topic = Arc::make_mut(state.topics.get_mut("t").expect("it is there"));
        topic.settings.insert("protected".into(), "true".into());
        let origin = state.origin_nodes(&state.topics["t"].partitions[0]);
        let to = |nodes: &[u64]| StartMoves {
            targets: Targets::from([(1, nodes.to_vec())]),
            ..StartMoves::default()
        };
        let replayed = to(&origin[..1]).apply(&mut state.clone());
        replayed.expect("the log of an earlier release may hold it");

        state.apply(Command::ActivateVersion(MoveVersion {
            from: state.versions.active(),
            to: state.versions.active() + 1,
            features: vec![TOPIC_SAFEGUARDS.to_owned()],
        }));
        let refused = to(&origin[..1]).apply(&mut state).expect_err("protected");
        assert_eq!(refused.subreason(), Some(Subreason::TopicProtected));
        to(&[1, 2, 3]).apply(&mut state).expect("it grows");
        to(&origin).apply(&mut state).expect("that is cancelled");
    }

    #[test]
    fn a_move_survives_a_snapshot_and_ends_with_its_topic() {
        let mut state = state();
        start(&mut state, &[3]);
        let (mut machine, view) = ControllerMachine::new();
        machine
            .restore_state(envelope::encode_checked(&state.to_record()))
            .expect("its own snapshot");
        assert_eq!(**view.borrow(), state);
        state.apply(Command::DeleteTopic { name: "t".into() });
        assert_eq!(state.move_of(1), None);
    }
}
