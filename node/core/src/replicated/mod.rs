//! Shared by the coordinators: creates an internal topic, finds its leaders, proposes there and runs their drivers.
//!
//! The state machines' side is in [`imprint_node_state::replicated`].

mod table;

pub(crate) use table::INTERNAL_TOPICS;
pub use table::InternalTopic;

use super::{
    Base,
    control::Control,
    local::LocalNode,
    routing::{
        Router,
        leader::{propose_failure, unknown_outcome},
        lookup::Found,
    },
};
use bytes::Bytes;
use futures_util::future::join_all;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    backend::Replica,
    consumer_groups::Shards,
    controller::{TopicRecord, settings},
    replicated::{Creation, Log, NotProposed, Shard, StateMachine},
};
use imprint_proto::ids::{GroupId, NodeId};
use imprint_raft::seams::Clock;
use imprint_raft::timers;
use std::{collections::BTreeMap, ops::Range, sync::Arc};
use tokio::time::{Instant, timeout_at};

/// Snapshots keep the logs short, and only whole segments are deleted.
const SEGMENT_BYTES: u64 = 8 << 20;

/// A node's access to the internal topics.
pub(super) struct Host {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    shards: Arc<Shards>,
    clock: Arc<dyn Clock>,
}

/// The local replica of an internal topic's partition, as its leader uses it. Leadership may end at any time.
pub(super) struct Leader<S: StateMachine> {
    pub log: Log,
    pub shard: Arc<Shard<S>>,
    pub node: NodeId,
}

impl Host {
    pub fn new(base: &Base<'_>) -> Self {
        Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            control: Arc::clone(base.control),
            shards: Arc::clone(&base.parts.shards),
            clock: Arc::clone(&base.parts.clock),
        }
    }

    /// `None` before the topic's first use.
    pub async fn topic<S: StateMachine>(
        &self,
        context: &CallContext,
    ) -> Result<Option<Arc<TopicRecord>>, Failure> {
        match Box::pin(self.router.find_topic(S::TOPIC, context)).await {
            Err(failure) if failure.reason == Reason::TopicNotFound => Ok(None),
            topic => topic.map(Some),
        }
    }

    pub async fn topic_or_create<S: StateMachine>(
        &self,
        context: &CallContext,
    ) -> Result<Arc<TopicRecord>, Failure> {
        if let Some(topic) = self.node.controller().topics.get(S::TOPIC) {
            return Ok(Arc::clone(topic));
        }
        self.node.check_formed()?;
        self.control.wait_all_registered(context).await?;
        let mut settings = BTreeMap::new();
        settings::write_out_roll(&mut settings, SEGMENT_BYTES);
        match S::creation(settings) {
            Creation::Mutation(command) => {
                Box::pin(self.control.mutate_encoded(S::FEATURE, command, context)).await?;
                Box::pin(self.router.find_topic(S::TOPIC, context)).await
            }
            Creation::Command(command) => {
                let topic = self.control.change_topic(&command, context).await?;
                self.router.wait_usable(&topic, context).await?;
                Ok(topic)
            }
        }
    }

    /// Waits for the topic's first use, and returns its partition indexes. Empty if the controller's replica closes first.
    pub async fn wait_partitions<S: StateMachine>(&self) -> Range<usize> {
        let mut states = self.node.controller.clone();
        let created = states.wait_for(|state| state.topics.contains_key(S::TOPIC));
        let state = created.await.ok();
        0..state.map_or(0, |state| state.topics[S::TOPIC].partitions.len())
    }

    /// A partition's Raft group. It must not be kept: a forced recovery can give the partition another, and a node that replays the
    /// controller's log sees the earlier one first.
    pub fn log_of<S: StateMachine>(&self, index: usize) -> Option<GroupId> {
        let state = self.node.controller();
        let partition = state.topics.get(S::TOPIC)?.partitions.get(index)?;
        Some(GroupId(partition.partition_id))
    }

    /// Does not check that the replica leads.
    pub fn at<S: StateMachine>(&self, log: GroupId, replica: Arc<dyn Replica>) -> Leader<S> {
        Leader {
            shard: self.shards.hosted.of(log),
            node: self.node.node_id(),
            log: Log {
                id: log,
                replica,
                clock: Arc::clone(&self.clock),
            },
        }
    }

    /// Fails unless the local replica leads, as far as it knows.
    pub fn leader<S: StateMachine>(&self, log: GroupId) -> Result<Leader<S>, Failure> {
        Ok(self.at(log, self.leading_replica(log)?))
    }

    /// The same for a partition of any topic.
    pub fn leading_replica(&self, log: GroupId) -> Result<Arc<dyn Replica>, Failure> {
        match self.node.replica(log) {
            Some(replica) if replica.is_leader() => Ok(replica),
            replica => {
                let node = self.node.node_id();
                let message = format!("node {node} does not lead Raft group {log}");
                let leader = replica.and_then(|replica| replica.leader());
                Err(Failure::new(Reason::NotLeader, message).with_leader(leader))
            }
        }
    }

    /// Whether this node coordinates a partition, for a list that a client joins from all nodes. Waits for an election, or fails:
    /// no node would list a partition without a leader, and the joined list would look complete.
    pub async fn coordinates(&self, place: &Found, context: &CallContext) -> Result<bool, Failure> {
        let Some(replica) = self.node.replica(place.group()) else {
            return Ok(false);
        };
        let leader = match replica.leader().filter(|node| self.node.reaches(*node)) {
            Some(leader) => leader,
            // The others may have one: this replica's move may not have begun, or its link may be cut.
            None => Box::pin(self.router.find_leader(place, context)).await?,
        };
        Ok(leader == self.node.node_id())
    }

    /// A current handle on the same shard, if this node still leads. The replica may have been reopened meanwhile.
    pub fn renew<S: StateMachine>(&self, leader: &Leader<S>) -> Option<Leader<S>> {
        let current = self.leader::<S>(leader.log.id).ok();
        current.filter(|current| Arc::ptr_eq(&current.shard, &leader.shard))
    }

    /// Runs `lead` for each partition that this node comes to lead, until the node stops. `lead` must return once
    /// [`Host::renew`] fails. Nothing runs before the topic's first use.
    pub async fn drive<S: StateMachine, F: Future<Output = ()>>(
        &self,
        lead: impl Fn(Leader<S>) -> F,
    ) {
        let work = async {
            let mut drivers = Vec::new();
            for index in self.wait_partitions::<S>().await {
                drivers.push(Box::pin(self.drive_partition(index, &lead)));
            }
            join_all(drivers).await;
        };
        tokio::select! {
            biased;
            _ = self.node.stopped() => {}
            () = work => {}
        }
    }

    async fn drive_partition<S: StateMachine, F: Future<Output = ()>>(
        &self,
        index: usize,
        lead: &impl Fn(Leader<S>) -> F,
    ) {
        loop {
            if let Some(log) = self.log_of::<S>(index) {
                if let Ok(leader) = self.leader(log) {
                    lead(leader).await;
                }
                self.shards.hosted.of::<S>(log).resign();
            }
            timers::pause(S::TICK).await;
        }
    }
}

impl<S: StateMachine> Leader<S> {
    /// Commits a command in one log entry with the others that are queued.
    pub async fn propose_batched(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> Result<S::Answer, Failure> {
        let answer = self.shard.proposals.propose::<S>(&self.log, command);
        match timeout_at(deadline, answer).await {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err(NotProposed::Log(error)))) => Err(propose_failure(error)),
            Ok(Ok(Err(NotProposed::Overloaded))) => Err(Failure::new(
                Reason::OverloadedBytes,
                format!("too many updates of {} are queued", S::TOPIC),
            )),
            Ok(Err(_)) => Err(Failure::outcome_unknown("the node is stopping")),
            Err(_) => Err(unknown_outcome("the deadline passed".into(), true)),
        }
    }
}
