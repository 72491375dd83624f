//! Mutations by which an operator chooses the nodes of new partitions, and preferred leaders.
//!
//! The first replica of any partition leads it at first. Leader balance keeps it there only if an operator chose it.

use super::{
    Command, ControllerState, CreateTopic, TopicRecord, maintenance::AddPartitions, moves::Unfit,
    mutation::Mutation, placement::nodes_of,
};
use crate::{failure::Failure, version::KAFKA_ADMIN};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{collections::BTreeSet, sync::Arc};

/// The nodes of each new partition, the preferred leader first.
pub type Assignments = Vec<Vec<u64>>;

envelope! {
    /// Creates a topic with a partition for each assignment. The reply is an [`super::Answer`].
    #[derive(Debug, Clone, PartialEq)]
    pub struct CreateAssignedTopic: version 0, compat 0 {
        create: CreateTopic,
        assignments: Vec<Vec<u64>>,
    }
}

envelope! {
    /// Adds a partition for each assignment. The reply is the `TopicRecord`.
    #[derive(Debug, Clone, PartialEq)]
    pub struct AddAssignedPartitions: version 0, compat 0 {
        add: AddPartitions,
        assignments: Vec<Vec<u64>>,
    }
}

envelope! {
    /// Has leader balance keep these partitions at their first replica, or frees them. Deleted ones are skipped.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PinLeaders: version 0, compat 0 {
        partitions: BTreeSet<u64>,
        pinned: bool,
    }
}

/// Only Kafka clients give assignments, so the messages are in Kafka's words.
pub fn invalid(problem: impl Into<String>) -> Failure {
    Failure::invalid_verbatim("assignments", problem)
}

pub fn unknown_broker(id: impl std::fmt::Display) -> Failure {
    invalid(format!(
        "The manual partition assignment includes broker {id}, but no such broker is registered."
    ))
}

pub fn wrong_count(added: usize, given: usize) -> Failure {
    invalid(format!(
        "Attempted to add {added} additional partition(s), but only {given} assignment(s) were specified."
    ))
}

impl Mutation for CreateAssignedTopic {
    const KIND: u32 = 45;
    const FEATURE: &'static str = KAFKA_ADMIN;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        if state.topics.contains_key(&self.create.name) {
            // A retry finds its topic, and anything else is refused.
            return Ok(state.apply(Command::CreateTopic(self.create)).encode());
        }
        let replication = self.assignments.first().map_or(0, Vec::len);
        state.check_assignments(&self.assignments, replication)?;
        let mut answer = state.apply(Command::CreateTopic(CreateTopic {
            partitions: u32::try_from(self.assignments.len()).unwrap_or(u32::MAX),
            replication: u32::try_from(replication).unwrap_or(u32::MAX),
            ..self.create
        }));
        if let Some(topic) = &mut answer.topic {
            state.assign(topic, &self.assignments);
        }
        Ok(answer.encode())
    }
}

impl Mutation for AddAssignedPartitions {
    const KIND: u32 = 46;
    const FEATURE: &'static str = KAFKA_ADMIN;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let (name, total) = (self.add.topic.clone(), self.add.total as usize);
        let before = state.topics.get(&name).map_or(0, |t| t.partitions.len());
        let mut topic: TopicRecord =
            envelope::decode(self.add.apply(state)?).map_err(Failure::internal)?;
        let (given, added) = (self.assignments.len(), total.saturating_sub(before));
        let last = topic.partitions.iter().take(total);
        let last = last.skip(total.saturating_sub(given)).map(nodes_of);
        let is_retry = added == 0 && last.eq(self.assignments.iter().cloned());
        if !is_retry {
            if given != added {
                return Err(wrong_count(added, given));
            }
            state.check_assignments(&self.assignments, topic.replication as usize)?;
            state.assign(&mut topic, &self.assignments);
        }
        Ok(envelope::encode(&topic))
    }
}

impl Mutation for PinLeaders {
    const KIND: u32 = 47;
    const FEATURE: &'static str = KAFKA_ADMIN;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let existing = state.partitions().map(|(_, one)| one.partition_id);
        let named: Vec<u64> = existing.filter(|id| self.partitions.contains(id)).collect();
        for id in named {
            state.pin_leader(id, self.pinned);
        }
        Ok(Bytes::new())
    }
}

impl ControllerState {
    pub fn is_pinned(&self, partition_id: u64) -> bool {
        self.sections.placement.pinned.contains(&partition_id)
    }

    pub(super) fn pin_leader(&mut self, partition_id: u64, pinned: bool) {
        if self.is_pinned(partition_id) != pinned {
            let all = &mut Arc::make_mut(&mut self.sections.placement).pinned;
            match pinned {
                true => all.insert(partition_id),
                false => all.remove(&partition_id),
            };
        }
    }

    /// Refuses nodes that cannot be a partition's replicas. The problems for which Kafka has a message come first.
    pub fn check_assignment(&self, nodes: &[u64]) -> Result<(), Failure> {
        let in_kafka = self.problems_of(nodes).find_map(|problem| match problem {
            Unfit::Empty => Some(invalid(
                "The manual partition assignment includes an empty replica list.",
            )),
            Unfit::Unregistered(node, _) => Some(unknown_broker(node)),
            Unfit::Repeated(node) => Some(invalid(format!(
                "The manual partition assignment includes the broker {node} more than once."
            ))),
            Unfit::Leaving(_) => None,
        });
        in_kafka.map_or(Ok(()), Err)?;
        self.check_target(nodes)
            .map_err(|failure| invalid(failure.message))
    }

    fn check_assignments(&self, assignments: &[Vec<u64>], size: usize) -> Result<(), Failure> {
        for nodes in assignments {
            self.check_assignment(nodes)?;
            if nodes.len() != size {
                return Err(invalid(format!(
                    "The manual partition assignment includes a partition with {} replica(s), but this is not consistent with previous partitions, which have {size} replica(s).",
                    nodes.len()
                )));
            }
        }
        Ok(())
    }

    /// Replaces the nodes of the topic's last partitions, which this command has just placed.
    fn assign(&mut self, topic: &mut TopicRecord, assignments: &[Vec<u64>]) {
        let partitions = topic.partitions.iter_mut().rev();
        for (partition, nodes) in partitions.zip(assignments.iter().rev()) {
            for (replica, node) in partition.replicas.iter_mut().zip(nodes) {
                replica.node_id = *node;
            }
            self.pin_leader(partition.partition_id, true);
        }
        self.topics
            .insert(topic.name.clone(), Arc::new(topic.clone()));
    }
}
