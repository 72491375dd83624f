//! Which topics took the default replication factor, and so gain replicas as the cluster grows.
//!
//! Nothing is known of a topic from before the feature, of a restored one, or of one whose growth was cancelled. Such a topic keeps
//! its factor, and health names it while that is low. Internal topics have no entry: they always grow.

use super::{ControllerState, DEFAULT_REPLICATION, TopicRecord, moves::Targets, protection};
use crate::version;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct FactorOrigins: version 0, compat 0 {
        /// By topic id: true if it took the default, false if somebody chose its factor.
        took_default: BTreeMap<u64, bool>,
    }
}

/// Where a topic's replication factor comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FactorOrigin {
    Default,
    Chosen,
    Unknown,
}

impl ControllerState {
    /// The factor of a new topic that asks for none.
    pub fn default_replication(&self) -> usize {
        DEFAULT_REPLICATION.min(self.staying_nodes().count())
    }

    /// The topics of this origin that have fewer replicas than the default. Not among them are those that a forced recovery has
    /// reduced, which wait for the operator, and those that a restore is filling.
    pub fn below_default(&self, origin: FactorOrigin) -> impl Iterator<Item = &TopicRecord> {
        let default = match self.versions.is_on(version::DEFAULT_REPLICATION) {
            true => self.default_replication(),
            false => 0,
        };
        self.topics.values().map(Arc::as_ref).filter(move |topic| {
            (topic.replication as usize) < default
                && !topic.is_internal()
                && self.factor_origin(topic.topic_id) == origin
                && self.former_replication(topic).is_none()
                && !self.sections.restore.is_filling(topic)
        })
    }

    /// Whether the topic goes back to one replica, since a cluster of two loses a node. That is how a single node is replaced, and a
    /// topic that grew by itself meanwhile must not refuse it. Three replicas are never given up without a request.
    pub fn shrinks_with_cluster(&self, topic: &TopicRecord) -> bool {
        self.factor_origin(topic.topic_id) == FactorOrigin::Default
            && self.default_replication() == 1
            && !protection::is_protected(&topic.settings)
            && self.tenant_min_replication(&topic.name) <= 1
    }

    fn factor_origin(&self, topic_id: u64) -> FactorOrigin {
        match self.sections.factor_origins.took_default.get(&topic_id) {
            Some(true) => FactorOrigin::Default,
            Some(false) => FactorOrigin::Chosen,
            None => FactorOrigin::Unknown,
        }
    }

    pub(super) fn set_factor_origin(&mut self, topic_id: u64, origin: FactorOrigin) {
        let before = self.factor_origin(topic_id);
        if before == origin || !self.versions.is_on(version::DEFAULT_REPLICATION) {
            return;
        }
        if before == FactorOrigin::Default && origin == FactorOrigin::Chosen {
            // Voids a growth that was planned before this.
            Arc::make_mut(&mut self.sections.moves).revision += 1;
        }
        let known = &mut Arc::make_mut(&mut self.sections.factor_origins).took_default;
        match origin {
            FactorOrigin::Unknown => known.remove(&topic_id),
            origin => known.insert(topic_id, origin == FactorOrigin::Default),
        };
    }

    /// Called before `targets` are set: gives this origin to the topics that they resize to anything but the default.
    pub(super) fn note_resized(&mut self, targets: &Targets, origin: FactorOrigin) {
        let default = self.default_replication();
        let resized = self.partitions().filter(|(topic, partition)| {
            let size = targets.get(&partition.partition_id).map(Vec::len);
            size.is_some_and(|size| size != self.target_nodes(partition).len() && size != default)
                && !topic.is_internal()
        });
        for topic_id in Vec::from_iter(resized.map(|(topic, _)| topic.topic_id)) {
            self.set_factor_origin(topic_id, origin);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{
        Command, MoveVersion,
        members::SetLeaving,
        moves::StartMoves,
        mutation::Mutation,
        redundancy,
        restore::topic::{BeginTopicRestore, FinishTopicRestore},
        tests::{create, node},
    };
    use crate::version::{FEATURES, LATEST};

    /// These topics were made on one node, `old` before the feature. Then two nodes joined.
    fn grown() -> ControllerState {
        let mut state = ControllerState::default();
        state.apply(node(1, 1));
        state.apply(create("old", 1, 0, 1));
        for from in state.versions.active()..LATEST {
            let features = FEATURES.iter().filter(|one| one.since == from + 1);
            state.apply(Command::ActivateVersion(MoveVersion {
                from,
                to: from + 1,
                features: features.map(|one| one.name.to_owned()).collect(),
            }));
        }
        state.apply(create("default", 1, 0, 2));
        state.apply(create("chosen", 1, 1, 3));
        for (name, replication) in [("lowered", 3), ("restored", 1)] {
            let begin = BeginTopicRestore {
                source: "backup".into(),
                name: name.into(),
                replication,
                settings: BTreeMap::new(),
                partitions: vec![(0, 0)],
            };
            begin.apply(&mut state).unwrap();
            let (name, topic_id) = (name.into(), state.topics[name].topic_id);
            FinishTopicRestore { name, topic_id }
                .apply(&mut state)
                .unwrap();
        }
        assert!(below(&state, FactorOrigin::Default).is_empty());
        state.apply(node(2, 2));
        state.apply(node(3, 3));
        ControllerState::from_record(state.to_record()).unwrap()
    }

    fn below(state: &ControllerState, origin: FactorOrigin) -> Vec<&str> {
        Vec::from_iter(state.below_default(origin).map(|topic| &*topic.name))
    }

    fn targets(state: &ControllerState, topic: &str, nodes: &[u64]) -> Targets {
        let id = state.topics[topic].partitions[0].partition_id;
        Targets::from([(id, nodes.to_vec())])
    }

    #[test]
    fn health_names_the_topics_of_which_nothing_is_known_until_a_factor_is_chosen() {
        let mut state = grown();
        assert_eq!(below(&state, FactorOrigin::Default), ["default", "lowered"]);
        assert_eq!(below(&state, FactorOrigin::Chosen), ["chosen"]);
        let warnings = redundancy::warnings(&state, state.topics.values().map(Arc::as_ref));
        let named = "topic old, restored: fewer replicas than the default of 3";
        assert!(warnings[0].text.starts_with(named), "{warnings:?}");
        let keep = StartMoves {
            targets: targets(&state, "old", &[1]),
            at_revision: None,
            factor_of: Some(state.topics["old"].topic_id),
        };
        keep.apply(&mut state).unwrap();
        assert_eq!(below(&state, FactorOrigin::Unknown), ["restored"]);
    }

    #[test]
    fn a_move_keeps_the_origin_and_a_resizing_or_a_cancellation_changes_it() {
        let mut state = grown();
        let start = |state: &mut ControllerState, topic, nodes: &[u64], at_revision| {
            let start = StartMoves {
                targets: targets(state, topic, nodes),
                at_revision,
                factor_of: None,
            };
            start.apply(state).unwrap();
        };
        start(&mut state, "lowered", &[2], None);
        let revision = state.sections.moves.revision;
        start(&mut state, "default", &[1, 2], Some(revision));
        assert_eq!(below(&state, FactorOrigin::Default), ["default", "lowered"]);
        start(&mut state, "lowered", &[2, 3], None);
        assert_eq!(below(&state, FactorOrigin::Chosen), ["chosen", "lowered"]);
        let cancel = SetLeaving {
            targets: targets(&state, "default", &[1]),
            ..SetLeaving::default()
        };
        cancel.apply(&mut state).unwrap();
        assert_eq!(below(&state, FactorOrigin::Unknown)[0], "default");
        for name in ["chosen", "lowered"].map(str::to_owned) {
            state.apply(Command::DeleteTopic { name });
        }
        assert!(state.sections.factor_origins.took_default.is_empty());
    }
}
