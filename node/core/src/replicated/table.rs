//! The table of internal topics. A new state machine adds one row.

use crate::{Core, coordinator, queues, transactions};
use futures_util::future::BoxFuture;
use imprint_node_state::{
    consumer_groups::GroupsState,
    queues::QueuesState,
    replicated::{ShardMachine, Shards, StateMachine},
    schemas::SchemasState,
    transactions::TransactionsState,
};
use imprint_proto::ids::GroupId;
use imprint_raft::consensus::Machine;
use std::sync::Arc;

pub(crate) const INTERNAL_TOPICS: [InternalTopic; 4] = [
    InternalTopic::of::<GroupsState>(|core| {
        Box::pin(coordinator::driver::run(Arc::clone(&core.coordinator)))
    }),
    InternalTopic::of::<TransactionsState>(|core| {
        Box::pin(transactions::driver::run(
            &core.transactions,
            &core.retention,
        ))
    }),
    InternalTopic::of::<QueuesState>(|core| Box::pin(queues::driver::run(&core.queues))),
    InternalTopic::of::<SchemasState>(|_| Box::pin(async {})),
];

/// A topic whose partitions have a state machine.
pub struct InternalTopic {
    pub name: &'static str,
    /// Makes the Raft state machine of a replica.
    pub machine: fn(&Shards, GroupId) -> Box<dyn Machine>,
    pub driver: Driver,
}

/// The coordinators' background work, until the node stops.
type Driver = for<'a> fn(&'a Core) -> BoxFuture<'a, ()>;

impl InternalTopic {
    const fn of<S: StateMachine>(driver: Driver) -> Self {
        Self {
            name: S::TOPIC,
            machine: |shards, log| Box::new(ShardMachine::new(shards.of::<S>(log))),
            driver,
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        INTERNAL_TOPICS.into_iter().find(|topic| topic.name == name)
    }

    pub fn names() -> impl Iterator<Item = String> {
        INTERNAL_TOPICS.into_iter().map(|topic| topic.name.into())
    }
}
