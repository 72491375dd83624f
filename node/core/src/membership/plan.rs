//! Plans for replica moves and for the controller's voters: pure functions of the state and of which nodes are up.

use imprint_node_base::failure::{Failure, Reason, Subreason};
use imprint_node_state::controller::{
    ControllerState, PartitionRecord, TopicRecord, moves::Targets, placement::Placer,
};
use imprint_proto::ids::NodeId;
use std::collections::BTreeSet;

/// Further members replicate the controller as learners.
const MAX_CONTROLLER_VOTERS: usize = 5;
/// Internal topics grow to this replication factor as nodes join.
const INTERNAL_REPLICATION: usize = 3;

pub(crate) struct Planner<'a> {
    pub state: &'a ControllerState,
    /// Ids of the nodes that are up.
    pub alive: BTreeSet<u64>,
    /// Nodes that get no new replicas, for lack of disk space.
    pub short: BTreeSet<u64>,
}

impl Planner<'_> {
    /// The nodes that can take a replica now.
    pub(super) fn eligible(&self) -> Vec<u64> {
        let staying = self.state.staying_nodes().map(|node| node.0);
        staying.filter(|node| self.alive.contains(node)).collect()
    }

    fn placer(&self) -> Placer {
        let eligible = self.eligible().into_iter();
        Placer::new(
            self.state,
            eligible.filter(|node| !self.short.contains(node)),
        )
    }

    /// `nodes` without those that are leaving, grown or shrunk to `size`.
    fn refit(
        &self,
        placer: &mut Placer,
        topic: &TopicRecord,
        mut nodes: Vec<u64>,
        size: usize,
    ) -> Result<Vec<u64>, Failure> {
        nodes.retain(|node| !self.state.is_leaving(NodeId(*node)));
        let nodes = placer.resize(&nodes, size);
        if nodes.len() == size {
            return Ok(nodes);
        }
        let message = format!(
            "topic {:?} needs {size} replicas, and only {} node(s) are up and not leaving",
            topic.name,
            self.eligible().len()
        );
        Err(Failure::new(Reason::NotEnoughNodes, message))
    }

    /// The allowed number of replicas that is closest to `wanted`.
    fn size(&self, topic: &TopicRecord, wanted: usize) -> usize {
        match topic.is_internal() {
            true => wanted
                .max(INTERNAL_REPLICATION)
                .min(self.state.staying_nodes().count()),
            false if self.state.shrinks_with_cluster(topic) => 1,
            false => wanted,
        }
    }

    pub(super) fn replication(&self, topic: &TopicRecord, size: usize) -> Result<Targets, Failure> {
        let least = self.size(topic, 1);
        if size < least {
            let problem = format!(
                "{size} is below the minimum of {least} for topic {:?}",
                topic.name
            );
            return Err(Failure::invalid("replication", problem));
        }
        let (mut placer, mut targets) = (self.placer(), Targets::new());
        for partition in &topic.partitions {
            let nodes = self.refit(&mut placer, topic, self.state.target_nodes(partition), size)?;
            targets.insert(partition.partition_id, nodes);
        }
        Ok(targets)
    }

    /// New targets for the topics that lack replicas since a forced recovery. No partition shrinks.
    pub(super) fn restoration(&self) -> Result<Targets, Failure> {
        let (mut placer, mut targets) = (self.placer(), Targets::new());
        for (topic, partition) in self.state.partitions() {
            if let Some(former) = self.state.former_replication(topic) {
                let nodes = self.state.target_nodes(partition);
                let size = nodes.len().max(former as usize);
                let nodes = self.refit(&mut placer, topic, nodes, size)?;
                targets.insert(partition.partition_id, nodes);
            }
        }
        Ok(targets)
    }

    /// New targets for the partitions of these topics that have fewer replicas than the default.
    pub(super) fn growth(&self, topics: &[&TopicRecord]) -> Result<Targets, Failure> {
        let (mut placer, mut targets) = (self.placer(), Targets::new());
        let size = self.state.default_replication();
        for topic in topics {
            for partition in &topic.partitions {
                let nodes = self.state.target_nodes(partition);
                if nodes.len() < size {
                    let nodes = self.refit(&mut placer, topic, nodes, size)?;
                    targets.insert(partition.partition_id, nodes);
                }
            }
        }
        Ok(targets)
    }

    /// New targets for the partitions that have a replica on a leaving `node`.
    pub(super) fn evacuation(&self, node: u64) -> Result<Targets, Failure> {
        let (mut placer, mut targets) = (self.placer(), Targets::new());
        for (topic, partition) in self
            .state
            .partitions()
            .filter(|(_, p)| p.replica_on(node).is_some())
        {
            let nodes = self.state.target_nodes(partition);
            let size = self.size(topic, nodes.len());
            targets.insert(
                partition.partition_id,
                self.refit(&mut placer, topic, nodes, size)?,
            );
        }
        Ok(targets)
    }

    /// The original nodes of the `chosen` moving partitions.
    pub(super) fn reversal(&self, chosen: &dyn Fn(&PartitionRecord) -> bool) -> Targets {
        let all = self.state.partitions().map(|(_, partition)| partition);
        all.filter(|partition| {
            self.state.move_of(partition.partition_id).is_some() && chosen(partition)
        })
        .map(|partition| (partition.partition_id, self.state.origin_nodes(partition)))
        .collect()
    }

    /// The moves that need no request: internal topics grow, and what is still assigned to a leaving node moves away.
    pub(crate) fn upkeep(&self) -> Targets {
        let (mut placer, mut targets) = (None, Targets::new());
        let leaving = &self.state.sections.roster.leaving;
        let topics = self.state.topics.values();
        for topic in topics.filter(|topic| topic.is_internal() || !leaving.is_empty()) {
            for partition in &topic.partitions {
                let nodes = self.state.target_nodes(partition);
                let size = self.size(topic, nodes.len());
                if (nodes.len() < size || nodes.iter().any(|node| leaving.contains(node)))
                    && let Ok(target) = self.refit(
                        placer.get_or_insert_with(|| self.placer()),
                        topic,
                        nodes,
                        size,
                    )
                {
                    targets.insert(partition.partition_id, target);
                }
            }
        }
        targets
    }

    /// The controller's voters. The `current` ones keep their vote unless they leave or are too many; live and
    /// earlier ones are preferred.
    pub(crate) fn controller_voters(&self, current: &[NodeId]) -> Vec<u64> {
        let stays =
            |node: &&NodeId| self.state.nodes.contains_key(*node) && !self.state.is_leaving(**node);
        let mut voters: Vec<u64> = current.iter().filter(stays).map(|node| node.0).collect();
        voters.sort_by_key(|node| !self.alive.contains(node));
        voters.extend(
            self.eligible()
                .into_iter()
                .filter(|node| !current.contains(&NodeId(*node))),
        );
        voters.truncate(MAX_CONTROLLER_VOTERS);
        voters
    }

    /// Refuses targets that add a node that is down, or that lack a live majority before or after the move.
    pub(super) fn check(&self, targets: &Targets) -> Result<(), Failure> {
        for (topic, index, partition) in self.state.indexed_partitions() {
            if let Some(target) = targets.get(&partition.partition_id) {
                self.check_move(&format!("{}/{index}", topic.name), partition, target)?;
            }
        }
        Ok(())
    }

    fn check_move(
        &self,
        name: &str,
        partition: &PartitionRecord,
        target: &[u64],
    ) -> Result<(), Failure> {
        let mut new = target
            .iter()
            .filter(|node| partition.replica_on(**node).is_none());
        if let Some(node) = new.find(|node| !self.alive.contains(*node)) {
            return Err(Subreason::NodeIneligible.failure(format!(
                "node {node} is down and cannot take a replica of {name}"
            )));
        }
        self.check_quorum(&format!("{name} has"), &self.state.origin_nodes(partition))?;
        self.check_quorum(&format!("{name} would have"), target)
    }

    pub(super) fn check_quorum(&self, subject: &str, nodes: &[u64]) -> Result<(), Failure> {
        let down: Vec<&u64> = nodes
            .iter()
            .filter(|node| !self.alive.contains(*node))
            .collect();
        if down.len() * 2 < nodes.len() {
            return Ok(());
        }
        Err(Subreason::QuorumAtRisk.failure(format!(
            "{subject} no quorum: of nodes {nodes:?}, {down:?} are down"
        )))
    }
}
