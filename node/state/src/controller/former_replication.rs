//! The replication factors that a forced recovery took from topics, until they have them again.

use super::{ControllerState, DEFAULT_REPLICATION, TopicRecord};
use crate::version::FORMER_REPLICATION;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct FormerReplication: version 0, compat 0 {
        /// By topic id: the factor before the recovery, or the one that an operator has set since.
        factors: BTreeMap<u64, u32>,
    }
}

impl ControllerState {
    /// The factor that a topic has yet to get back.
    pub fn former_replication(&self, topic: &TopicRecord) -> Option<u32> {
        let factors = &self.sections.former_replication.factors;
        factors.get(&topic.topic_id).copied()
    }

    /// The fewest replicas that a partition of the topic has, without those that are still being added.
    pub(super) fn fewest_replicas(&self, topic: &TopicRecord) -> u32 {
        let partitions = topic.partitions.iter();
        let sizes = partitions.map(|partition| self.origin_nodes(partition).len());
        sizes.min().unwrap_or(0) as u32
    }

    /// Called before a recovery leaves every topic with one replica. A repeated recovery keeps the first one's factors.
    pub(super) fn remember_replication(&mut self) {
        if !self.versions.is_on(FORMER_REPLICATION) {
            return;
        }
        self.set_former_replication(|state, topic| {
            let factor = state.former_replication(topic).unwrap_or(topic.replication);
            let regained = match topic.is_internal() {
                true => DEFAULT_REPLICATION as u32,
                false => 1,
            };
            (factor > regained).then_some(factor)
        });
    }

    /// Called when moves start or finish. `chosen` is the topic whose factor an operator has just set. Kafka's
    /// reassignments name no topic, so a growing one counts as chosen too, unless it is internal and grows by itself.
    pub(super) fn follow_replication(&mut self, chosen: Option<u64>) {
        if self.sections.former_replication.factors.is_empty() {
            return;
        }
        self.set_former_replication(|state, topic| {
            let (former, has) = (
                state.former_replication(topic)?,
                state.fewest_replicas(topic),
            );
            let grows = topic.replication > has && !topic.is_internal();
            let wanted = match grows || chosen == Some(topic.topic_id) {
                true => topic.replication,
                false => former,
            };
            (has < wanted).then_some(wanted)
        });
    }

    fn set_former_replication(&mut self, of: impl Fn(&Self, &TopicRecord) -> Option<u32>) {
        let topics = self.topics.values();
        let factors = topics.filter_map(|topic| Some((topic.topic_id, of(self, topic)?)));
        let factors = factors.collect();
        self.sections.former_replication = Arc::new(FormerReplication { factors });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{
        Command, MoveVersion,
        members::RecoverFrom,
        moves::{FinishMoves, StartMoves},
        mutation::Mutation,
        redundancy,
        tests::with_topic,
    };
    use crate::version::FEATURES;

    /// Topic `t` had three replicas. The recovery ran twice, and the cluster has three nodes again.
    fn recovered() -> ControllerState {
        recovered_at(7)
    }

    fn recovered_at(version: u32) -> ControllerState {
        let mut state = with_topic(2, 3);
        for from in state.versions.active()..version {
            let features = FEATURES.iter().filter(|one| one.since == from + 1);
            state.apply(Command::ActivateVersion(MoveVersion {
                from,
                to: from + 1,
                features: features.map(|one| one.name.to_owned()).collect(),
            }));
        }
        let nodes = state.nodes.clone();
        let recover = RecoverFrom {
            node_id: 1,
            replicas: BTreeMap::new(),
            last_partition_id: 0,
            last_replica_id: 0,
        };
        recover.clone().apply(&mut state).unwrap();
        recover.apply(&mut state).unwrap();
        state.nodes = nodes;
        state
    }

    fn start(state: &mut ControllerState, nodes: &[u64], factor_of: Option<u64>) {
        let ids = state.partitions().map(|(_, one)| one.partition_id);
        let start = StartMoves {
            targets: ids.map(|id| (id, nodes.to_vec())).collect(),
            at_revision: None,
            factor_of,
        };
        start.apply(state).unwrap();
    }

    fn finish(state: &mut ControllerState) {
        let active = state.sections.moves.active.iter();
        let reached = active.map(|(id, one)| (*id, one.revision)).collect();
        FinishMoves { reached }.apply(state).unwrap();
    }

    fn former(state: &ControllerState) -> Option<u32> {
        state.former_replication(&state.topics["t"])
    }

    #[test]
    fn the_factor_is_remembered_until_its_replicas_are_complete() {
        let mut state = recovered();
        let warnings = redundancy::warnings(&state, state.topics.values().map(Arc::as_ref));
        assert!(
            warnings[0]
                .text
                .starts_with("topic t has 1 of its 3 replicas")
        );
        let stored = ControllerState::from_record(state.to_record()).unwrap();
        assert_eq!(former(&stored), Some(3));
        // A move, its retry, a growth and its cancellation.
        for nodes in [&[2][..], &[2], &[2, 1, 3], &[1]] {
            start(&mut state, nodes, None);
            assert_eq!(former(&state), Some(3), "{nodes:?}");
        }
        finish(&mut state);
        assert_eq!(former(&state), Some(3));
        start(&mut state, &[1, 2, 3], None);
        finish(&mut state);
        assert_eq!(former(&state), None);
    }

    #[test]
    fn a_recovery_of_logical_version_6_replays_as_it_was_applied() {
        assert_eq!(former(&recovered_at(6)), None);
    }

    #[test]
    fn an_operator_may_choose_another_factor() {
        let mut state = recovered();
        let topic = state.topics["t"].topic_id;
        start(&mut state, &[1], Some(topic));
        assert_eq!(former(&state), None);

        let mut state = recovered();
        start(&mut state, &[1, 2], None);
        assert_eq!(former(&state), Some(2));
        finish(&mut state);
        assert_eq!(former(&state), None);
    }
}
