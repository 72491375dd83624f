//! What every Kafka client does: it finds leaders and coordinators, and finds them again after an error.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponsePartition;
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, GroupId, InitProducerIdRequest, MetadataRequest,
    MetadataResponse, OffsetFetchRequest,
};

use super::sender::Identity;
use super::wire::{Api, Connections};
use super::{text, topic_name, unexpected};
use crate::check::Partition;
use crate::history::note;
use crate::workload::{Actor, sleep};
use crate::world::{Host, now};

#[derive(Clone)]
pub struct Route {
    pub topic_id: u128,
    pub leader: Host,
    pub epoch: i32,
    pub replicas: Vec<Host>,
}

/// What a coordinator is found by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Group(&'static str),
    Transaction(&'static str),
}

/// A coordinator's final response.
pub struct Answer<T> {
    pub response: T,
    pub error: Option<ResponseError>,
    /// An earlier attempt had an unknown outcome. It may have taken effect, or may yet.
    pub is_repeated: bool,
}

pub struct Client<'a> {
    pub actor: &'a Actor,
    pub connections: Connections<'a>,
    /// From the last Metadata response.
    brokers: Vec<Host>,
    /// The broker that a client with one bootstrap server asks.
    favourite: Option<Host>,
    /// By partition id.
    routes: BTreeMap<u64, Route>,
    highest_epochs: BTreeMap<u64, i32>,
    coordinators: BTreeMap<Key, Host>,
    /// The transactional ids with an unanswered InitProducerId, which may fence their producers at any time.
    pub stray_inits: BTreeSet<&'static str>,
}

fn host(broker: &BrokerId) -> Host {
    Host(broker.0 as u64)
}

impl<'a> Client<'a> {
    pub fn new(actor: &'a Actor) -> Self {
        actor.model().quorums.informants.remove(&actor.id);
        Self {
            actor,
            connections: Connections::new(actor),
            brokers: actor.nodes.clone(),
            favourite: None,
            routes: BTreeMap::new(),
            highest_epochs: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            stray_inits: BTreeSet::new(),
        }
    }

    pub async fn back_off(&self) {
        sleep(self.actor.rng.within(20..180)).await;
    }

    /// A client with one bootstrap server stays with one listed broker until that connection fails, as real ones do.
    fn any_broker(&mut self) -> Host {
        let stays = |node: &Host| self.actor.known.is_some() && self.brokers.contains(node);
        let node = self
            .favourite
            .filter(stays)
            .unwrap_or_else(|| self.actor.rng.pick(&self.brokers));
        // The connection to the bootstrap server is not one to a listed broker.
        self.favourite = (self.brokers.len() > 1).then_some(node);
        node
    }

    /// After a failure it starts again from the bootstrap servers, and like a real client tries another one first.
    pub async fn ask_any<R: Api>(&mut self, request: &R) -> Option<R::Response> {
        let node = self.any_broker();
        let response = self.connections.call(node, request).await;
        if response.is_none() {
            let mut servers = self.actor.nodes.clone();
            servers.retain(|other| *other != node || self.actor.nodes.len() == 1);
            self.favourite = None;
            self.brokers = servers;
            self.actor.model().quorums.informants.remove(&self.actor.id);
        }
        response
    }

    /// Also learns the brokers.
    async fn metadata(&mut self, topics: Vec<MetadataRequestTopic>) -> Option<MetadataResponse> {
        let request = MetadataRequest::default()
            .with_topics(Some(topics))
            .with_allow_auto_topic_creation(false);
        let response = self.ask_any(&request).await?;
        if !response.brokers.is_empty() {
            let brokers = response.brokers.iter();
            self.brokers = brokers.map(|broker| host(&broker.node_id)).collect();
            let informants = &mut self.actor.model().quorums.informants;
            if let Some(node) = self.favourite
                && informants
                    .get(&self.actor.id)
                    .is_none_or(|(known, _)| *known != node)
            {
                informants.insert(self.actor.id, (node, now()));
            }
        }
        Some(response)
    }

    pub fn forget_route(&mut self, partition: &Partition) {
        self.routes.remove(&partition.id);
    }

    pub async fn route(&mut self, partition: &Partition) -> Option<Route> {
        if !self.routes.contains_key(&partition.id) {
            let route = self.look_up(partition).await?;
            self.routes.insert(partition.id, route);
        }
        self.routes.get(&partition.id).cloned()
    }

    /// Metadata with a lower leader epoch than an earlier one is ignored.
    async fn look_up(&mut self, partition: &Partition) -> Option<Route> {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(&partition.topic)));
        let response = self.metadata(vec![topic]).await?;
        let topic = response.topics.first()?;
        self.check_retriable("Metadata", topic.error_code)?;
        let mut partitions = topic.partitions.iter();
        let found = partitions.find(|one| one.partition_index == partition.index as i32)?;
        let highest = self.highest_epochs.entry(partition.id).or_default();
        *highest = found.leader_epoch.max(*highest);
        let is_current = found.leader_epoch == *highest;
        self.check_retriable("Metadata", found.error_code)?;
        is_current.then(|| Route {
            topic_id: topic.topic_id.as_u128(),
            leader: host(&found.leader_id),
            epoch: found.leader_epoch,
            replicas: found.replica_nodes.iter().map(host).collect(),
        })
    }

    /// `None` if the request is to be retried.
    fn check_retriable(&self, request: &str, code: i16) -> Option<()> {
        match ResponseError::try_from_code(code) {
            None => Some(()),
            Some(error) if error.is_retriable() => None,
            Some(error) => unexpected(self.actor, request, error),
        }
    }

    /// The id of a producer without transactions.
    pub async fn init_producer(&mut self) -> Option<Identity> {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let response = self.ask_any(&request).await?;
        self.check_retriable("InitProducerId", response.error_code)?;
        Some(Identity::granted(&response))
    }

    /// A lookup is used once: the caller puts it back if the node is the coordinator.
    async fn take_coordinator(&mut self, key: Key) -> Option<Host> {
        if let Some(node) = self.coordinators.remove(&key) {
            return Some(node);
        }
        let (key_type, name) = match key {
            Key::Group(name) => (0, name),
            Key::Transaction(name) => (1, name),
        };
        let request = FindCoordinatorRequest::default()
            .with_key_type(key_type)
            .with_key(text(name));
        let response = self.ask_any(&request).await?;
        match ResponseError::try_from_code(response.error_code) {
            None => Some(host(&response.node_id)),
            // Java's clients refresh their metadata after this error.
            Some(CoordinatorNotAvailable) if self.actor.known.is_some() => {
                self.metadata(Vec::new()).await.and(None)
            }
            Some(CoordinatorNotAvailable) => None,
            Some(error) => unexpected(self.actor, "FindCoordinator", error),
        }
    }

    /// Repeats the request until the coordinator gives an answer that is not temporary.
    pub async fn ask_coordinator<R: Api>(
        &mut self,
        key: Key,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Answer<R::Response> {
        self.ask_coordinator_then(key, request, request, code).await
    }

    /// As [`Self::ask_coordinator`], with `retry` in every attempt but the first.
    pub async fn ask_coordinator_then<R: Api>(
        &mut self,
        key: Key,
        first: &R,
        retry: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Answer<R::Response> {
        let (mut request, mut is_repeated) = (first, false);
        loop {
            if let Some(node) = self.take_coordinator(key).await
                && self.connections.connect(node).await.is_some()
            {
                let response = self.connections.call(node, request).await;
                let error = response.as_ref().map(&code);
                let error = error.and_then(ResponseError::try_from_code);
                if let Some(error) = error {
                    note!("{} {} to {node}: {error:?}", self.actor, R::NAME);
                }
                match (response, error) {
                    (None, _) | (_, Some(CoordinatorNotAvailable)) => is_repeated = true,
                    (_, Some(NotCoordinator)) => {}
                    (
                        _,
                        Some(
                            CoordinatorLoadInProgress
                            | ConcurrentTransactions
                            | UnstableOffsetCommit
                            | UnknownTopicOrPartition,
                        ),
                    ) => _ = self.coordinators.insert(key, node),
                    (Some(response), error) => {
                        self.coordinators.insert(key, node);
                        return Answer {
                            response,
                            error,
                            is_repeated,
                        };
                    }
                }
            }
            request = retry;
            self.actor.refused();
            self.back_off().await;
        }
    }

    /// Waits for the transactions that have a pending offset there.
    pub async fn committed_offset(
        &mut self,
        group: &'static str,
        partition: &Partition,
    ) -> Option<OffsetFetchResponsePartition> {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(topic_name(&partition.topic))
            .with_partition_indexes(vec![partition.index as i32]);
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![topic]))
            .with_require_stable(true);
        let mut answer = self
            .ask_coordinator(Key::Group(group), &request, |response| {
                match response.error_code {
                    0 => response.topics[0].partitions[0].error_code,
                    code => code,
                }
            })
            .await;
        if let Some(error) = answer.error {
            unexpected(self.actor, "OffsetFetch", error);
        }
        let found = answer.response.topics[0].partitions.pop();
        found.filter(|found| found.committed_offset >= 0)
    }
}
