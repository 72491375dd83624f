//! The controller's state and the one function that changes it.

use super::GROUPS_TOPIC;
use super::{
    command::{Answer, Command, CreateTopic, ReplaceVolume, UpdateTopic, Verdict},
    default_replication::FactorOrigin,
    producers::Producers,
    protection,
    records::{NodeRecord, PartitionRecord, StateRecord, TopicRecord, roll_record},
    registry::Sections,
    settings,
    versions::Versions,
    volumes::Volumes,
};
use crate::support::btree;
use imprint_proto::{
    envelope::EnvelopeError,
    ids::{GroupId, NodeId},
};
use std::{collections::BTreeMap, sync::Arc};

/// Replica ids below this are the controller group's own, one a node.
pub const FIRST_REPLICA_ID: u64 = 1024;
/// Group 0 is the controller's.
pub const FIRST_PARTITION_ID: u64 = 1;
/// Replicas of a partition when nobody says how many.
pub const DEFAULT_REPLICATION: usize = 3;

/// Nodes, topics, and the counters from which ids are given out. Cloning is cheap enough to hand
/// each version to watchers: topics are shared.
#[derive(Debug, Clone, PartialEq)]
pub struct ControllerState {
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    pub topics: BTreeMap<String, Arc<TopicRecord>>,
    pub volumes: Volumes,
    pub versions: Versions,
    pub producers: Producers,
    pub sections: Sections,
    pub(super) next_topic_id: u64,
    pub(super) next_partition_id: u64,
    pub(super) next_replica_id: u64,
}

impl Default for ControllerState {
    fn default() -> Self {
        Self {
            nodes: BTreeMap::new(),
            topics: BTreeMap::new(),
            volumes: Volumes::default(),
            versions: Versions::default(),
            producers: Producers::default(),
            sections: Sections::default(),
            next_topic_id: 1,
            next_partition_id: FIRST_PARTITION_ID,
            next_replica_id: FIRST_REPLICA_ID,
        }
    }
}

impl ControllerState {
    /// Applies a command and says what came of it. Deterministic; a refusal changes nothing.
    pub fn apply(&mut self, command: Command) -> Answer {
        if let Some(feature) = command.needs()
            && !self.versions.is_on(feature)
        {
            let reason = format!("feature {feature} is not active");
            return Answer::refused(Verdict::FeatureInactive, reason);
        }
        match command {
            Command::RegisterNode(node) => self.register_node(node),
            Command::CreateTopic(create) => self.create_topic(create),
            Command::DeleteTopic { name } => self.delete_topic(&name),
            Command::UpdateTopic(update) => self.update_topic(&update),
            Command::ReplaceVolume(replace) => self.replace_volume(&replace),
            Command::ActivateVersion(step) => self.versions.activate(&step),
            Command::SwitchFeature(switch) => self.versions.switch(&switch),
            Command::TakeProducerIds { count } => self.producers.take_block(count),
            Command::NameProducer(ask) => self.producers.name(ask),
            Command::CreateGroupsTopic(create) => self.create_groups_topic(create),
        }
    }

    fn register_node(&mut self, node: NodeRecord) -> Answer {
        let known = self.nodes.get(&NodeId(node.node_id));
        let (id, storage) = (NodeId(node.node_id), node.storage_id);
        let refused = match known {
            _ if self.volumes.is_retired(storage) => Some("with a volume that was retired"),
            Some(known) if known.storage_id == storage => None,
            Some(_) if self.volumes.is_awaited(id) => None,
            Some(_) => Some("with another storage id"),
            None => None,
        };
        if let Some(how) = refused {
            return Answer::refused(
                Verdict::AlreadyExists,
                format!(
                    "node {id} is registered {how}: its data directory was lost or replaced, or two \
                     nodes use one id. If that disk is lost for good, `imprint member replace {id}` \
                     lets the node come back on an empty one"
                ),
            );
        }
        if known.is_none() && !self.admit(id) {
            let reason = format!("node {id} is not a member: see `imprint member add`");
            return Answer::refused(Verdict::NodeNotFound, reason);
        }
        self.volumes.found(id, storage);
        self.nodes.insert(NodeId(node.node_id), node);
        Answer::done()
    }

    fn replace_volume(&mut self, replace: &ReplaceVolume) -> Answer {
        let id = NodeId(replace.node_id);
        let Some(known) = self.nodes.get(&id) else {
            let reason = format!("node {id} is not registered");
            return Answer::refused(Verdict::NodeNotFound, reason);
        };
        if self.volumes.is_retired(replace.storage_id) {
            return Answer::done();
        }
        if known.storage_id != replace.storage_id {
            let reason = format!("the volume of node {id} has changed");
            return Answer::refused(Verdict::AlreadyExists, reason);
        }
        let below = self.next_partition_id;
        self.volumes.retire(id, replace.storage_id, below);
        self.note_replaced(id);
        Answer::done()
    }

    fn create_topic(&mut self, create: CreateTopic) -> Answer {
        if let Some(topic) = self.topics.get(&create.name) {
            if topic.token == create.token {
                return Answer::topic(topic.as_ref().clone());
            }
            let reason = format!("topic {:?} already exists", create.name);
            return Answer::refused(Verdict::AlreadyExists, reason);
        }
        match settings::check_name(&create.name) {
            Ok(()) => self.create_named(create),
            Err(refusal) => Answer::invalid(refusal),
        }
    }

    fn create_groups_topic(&mut self, create: CreateTopic) -> Answer {
        // Whoever comes second means the same.
        match self.topics.get(GROUPS_TOPIC) {
            Some(topic) => Answer::topic(topic.as_ref().clone()),
            None => self.create_named(CreateTopic {
                name: GROUPS_TOPIC.to_owned(),
                ..create
            }),
        }
    }

    /// Creates a topic whose name was checked and is free.
    pub(super) fn create_named(&mut self, create: CreateTopic) -> Answer {
        let checked = settings::check_partitions_at(create.partitions, &self.versions)
            .and_then(|()| settings::canonical("settings", &create.settings));
        let settings = match checked {
            Ok(settings) => settings,
            Err(refusal) => return Answer::invalid(refusal),
        };
        let nodes = self.placeable_nodes().len();
        let replication = match create.replication {
            0 => self.default_replication(),
            given => usize::try_from(given).unwrap_or(usize::MAX),
        };
        if replication == 0 || replication > nodes {
            let reason =
                format!("replication factor {replication} exceeds the {nodes} registered nodes");
            return Answer::refused(Verdict::NotEnoughNodes, reason);
        }
        if !self.has_ids_for(create.partitions, replication) {
            let reason = "not enough partition and replica ids are left";
            return Answer::invalid(settings::Refusal {
                field: "partitions".to_owned(),
                problem: reason.to_owned(),
            });
        }
        if let Err(refusal) = self.admit_tiered("settings", &settings) {
            return Answer::invalid(refusal);
        }
        let allowed = self
            .check_tenant_growth(&create.name, create.partitions, replication)
            .and_then(|()| self.check_tenant_settings(&create.name, None, &settings));
        if let Err(failure) = allowed {
            return Answer::refused(Verdict::TenantLimit, failure.message);
        }
        let origin = match create.replication {
            0 => FactorOrigin::Default,
            _ => FactorOrigin::Chosen,
        };
        let topic = self.place_topic(create, replication, settings);
        if !topic.is_internal() {
            self.set_factor_origin(topic.topic_id, origin);
        }
        self.begin_epochs(&topic);
        self.topics
            .insert(topic.name.clone(), Arc::new(topic.clone()));
        Answer::topic(topic)
    }

    /// Ids are never given out twice, so they can run out: after 2^64 of them, or where a damaged state says so.
    pub(super) fn has_ids_for(&self, partitions: u32, replication: usize) -> bool {
        let partitions = u64::from(partitions);
        let replicas = u64::try_from(replication).ok();
        let replicas = replicas.and_then(|replicas| replicas.checked_mul(partitions));
        let fits = |next: u64, more: Option<u64>| more.and_then(|m| next.checked_add(m)).is_some();
        fits(self.next_topic_id, Some(1))
            && fits(self.next_partition_id, Some(partitions))
            && fits(self.next_replica_id, replicas)
    }

    fn place_topic(
        &mut self,
        create: CreateTopic,
        replication: usize,
        settings: BTreeMap<String, String>,
    ) -> TopicRecord {
        let partitions = self.place_partitions(&[], create.partitions, replication);
        TopicRecord {
            name: create.name,
            topic_id: take(&mut self.next_topic_id),
            replication: u32::try_from(replication).unwrap_or(u32::MAX),
            first_roll: Some(roll_record(&settings)),
            settings,
            partitions,
            token: create.token,
        }
    }

    fn update_topic(&mut self, update: &UpdateTopic) -> Answer {
        let Some(topic) = self.topics.get(&update.name) else {
            return Answer::topic_not_found(&update.name);
        };
        let change = match settings::Change::check(&update.set, &update.unset) {
            Ok(change) => change,
            Err(refusal) => return Answer::invalid(refusal),
        };
        let mut topic = topic.as_ref().clone();
        // The logs began with what the settings said until now.
        topic.first_roll.get_or_insert(roll_record(&topic.settings));
        let available = self.versions.is_on(crate::version::COMPACTION);
        let change = change.follow_cleanup_policy(&topic.settings, available);
        let after = change.clone().apply(&topic.settings);
        let checked = protection::check_change(self, &topic, &change, &after);
        let checked =
            checked.and_then(
                |()| match self.versions.is_on(crate::version::TOPIC_SAFEGUARDS) {
                    true => self.check_min_insync(&topic, &after),
                    false => Ok(()),
                },
            );
        if let Err(refusal) = checked.and_then(|()| self.admit_tiered("set", &after)) {
            return Answer::invalid(refusal);
        }
        if let Err(failure) = self.check_tenant_settings(&topic.name, Some(&topic.settings), &after)
        {
            return Answer::refused(Verdict::TenantLimit, failure.message);
        }
        topic.settings = after;
        let name = topic.name.clone();
        self.topics.insert(name, Arc::new(topic.clone()));
        Answer::topic(topic)
    }

    fn delete_topic(&mut self, name: &str) -> Answer {
        if let Some(topic) = self.topics.get(name)
            && let Err(refusal) = protection::check(topic, "its deletion")
        {
            return Answer::invalid(refusal);
        }
        match self.topics.remove(name) {
            Some(topic) => {
                self.forget_moves(&topic.partitions);
                self.set_factor_origin(topic.topic_id, FactorOrigin::Unknown);
                self.forget_restored(&topic);
                self.forget_mirror(&topic);
                self.end_epochs(&topic);
                Answer::topic(topic.as_ref().clone())
            }
            None => Answer::topic_not_found(name),
        }
    }

    /// Whether a topic other than an internal one was ever created, even if it is deleted now.
    pub fn has_had_user_topics(&self) -> bool {
        let internal = self.topics.values().filter(|topic| topic.is_internal());
        self.next_topic_id > 1 + internal.count() as u64
    }

    pub fn next_partition_id(&self) -> u64 {
        self.next_partition_id
    }

    /// True when a topic of that id was there and is no more: ids are never reused.
    pub fn topic_was_deleted(&self, name: &str, topic_id: u64) -> bool {
        // By name first, since a lookup by id passes over all topics.
        let now = self.topics.get(name);
        now.is_none_or(|now| now.topic_id != topic_id) && self.topic_id_was_deleted(topic_id)
    }

    /// [`Self::topic_was_deleted`] where the name is unknown.
    pub(super) fn topic_id_was_deleted(&self, topic_id: u64) -> bool {
        topic_id < self.next_topic_id && !self.topics.values().any(|t| t.topic_id == topic_id)
    }

    /// Whether a later topic has the name of the one with this id.
    pub fn was_recreated(&self, name: &str, topic_id: u64) -> bool {
        let now = self.topics.get(name);
        now.is_some_and(|now| now.topic_id > topic_id)
    }

    /// True when the group was given out and is in no topic any more. Ids are never reused, so this
    /// stays true, whatever is applied later.
    pub fn was_deleted(&self, group: GroupId) -> bool {
        self.deleted_groups()(group)
    }

    /// [`Self::was_deleted`] for many groups, with one pass over the partitions.
    pub fn deleted_groups(&self) -> impl Fn(GroupId) -> bool + Send + Sync + use<> {
        let given_out = FIRST_PARTITION_ID..self.next_partition_id;
        let live = btree::set(self.partitions().map(|(_, p)| p.partition_id));
        move |group| given_out.contains(&group.0) && !live.contains(&group.0)
    }

    /// Whether both states have the same partitions with the same replicas, and have given out the same ids for those.
    pub fn has_same_replicas(&self, other: &Self) -> bool {
        let mut pairs = self.topics.values().zip(other.topics.values());
        self.next_partition_id == other.next_partition_id
            && self.next_replica_id == other.next_replica_id
            && self.topics.len() == other.topics.len()
            && pairs.all(|(a, b)| Arc::ptr_eq(a, b) || a.partitions == b.partitions)
    }

    /// All partitions with their topics.
    pub fn partitions(&self) -> impl Iterator<Item = (&Arc<TopicRecord>, &PartitionRecord)> {
        self.topics
            .values()
            .flat_map(|topic| topic.partitions.iter().map(move |p| (topic, p)))
    }

    pub fn indexed_partitions(
        &self,
    ) -> impl Iterator<Item = (&TopicRecord, u32, &PartitionRecord)> {
        self.topics.values().flat_map(|topic| {
            let partitions = (0..).zip(&topic.partitions);
            partitions.map(|(index, partition)| (&**topic, index, partition))
        })
    }

    pub fn peer_address(&self, node: NodeId) -> Option<String> {
        Some(self.nodes.get(&node)?.peer_address.clone())
    }

    /// A node's advertised client address for callers of that listener.
    pub fn client_address(&self, node: NodeId, listener: &str) -> Option<String> {
        let listeners = &self.nodes.get(&node)?.listeners;
        listeners
            .get(listener)
            .or_else(|| listeners.get(crate::config::DEFAULT_LISTENER))
            .cloned()
    }

    pub(super) fn to_record(&self) -> StateRecord {
        StateRecord {
            next_topic_id: self.next_topic_id,
            next_partition_id: self.next_partition_id,
            next_replica_id: self.next_replica_id,
            nodes: self.nodes.values().cloned().collect(),
            topics: self.topics.values().map(|t| t.as_ref().clone()).collect(),
            volumes: self.volumes.to_record(),
            versions: self.versions.to_record(),
            producers: self.producers.to_record(),
            sections: self.sections.encode(),
        }
    }

    pub(super) fn from_record(record: StateRecord) -> Result<Self, EnvelopeError> {
        let nodes = record.nodes.into_iter();
        let topics = record.topics.into_iter();
        Ok(Self {
            sections: Sections::decode(&record.sections)?,
            nodes: nodes.map(|node| (NodeId(node.node_id), node)).collect(),
            topics: topics.map(|t| (t.name.clone(), Arc::new(t))).collect(),
            volumes: Volumes::from_record(record.volumes),
            versions: Versions::from_record(record.versions),
            producers: Producers::from_record(record.producers),
            next_topic_id: record.next_topic_id,
            next_partition_id: record.next_partition_id,
            next_replica_id: record.next_replica_id,
        })
    }
}

/// The next id; [`ControllerState::has_ids_for`] has seen to it that there is one.
pub(super) fn take(counter: &mut u64) -> u64 {
    let taken = *counter;
    *counter = counter.saturating_add(1);
    taken
}
