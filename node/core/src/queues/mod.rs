//! Work queues: acquiring and acknowledging the messages of share groups, for any protocol and on any node.
//!
//! ```text
//! worker ─▶ exchange ─▶ dispatcher ─▶ coordinator ─▶ @queues
//!                          │  ▲
//!                  reader ─▶ plan
//! ```
//!
//! A node has a `dispatcher` for each group that works through it. That reads the log ahead (`reader`), shares it out among the
//! waiting workers (`plan`), and commits their claims in one command with the acknowledgements that have arrived. The
//! `coordinator` leads the group's partition of `@queues`; its `driver` times out locks and writes `dead_letters`.
//! With key order, a `window` of keys takes the place of `plan`. `native` serves the gRPC API. The rules are in [`imprint_node_state::queues`].

mod admin;
mod backup;
mod blocked;
pub mod calls;
mod coordinator;
mod dead_letters;
mod delivery;
mod directors;
mod dispatcher;
pub(super) mod driver;
mod erased;
mod exchange;
mod giving_up;
mod letter_keys;
mod mirrored;
mod moved_keys;
mod native;
mod order;
mod outlook;
mod plan;
mod reader;
mod slot;
mod status;
mod unbegun;
pub(super) mod waits;
mod window;

pub use delivery::Delivery;
pub(crate) use driver::ATTEMPT as LETTERS_WRITTEN_WITHIN;
pub use exchange::{QueueFetch, QueueRequest};
pub use status::QueueDetail;
pub(crate) use status::QueueStatus;

use super::{
    Base, Found,
    configs::GroupConfigs,
    control::Control,
    coordinator::Coordinator as Groups,
    fetch::Fetch,
    local::LocalNode,
    produce::Produce,
    replicated::{Host, Leader},
    routing::Router,
};
use imprint_node_base::{
    access::{Resource, Right},
    config::keys,
    failure::Failure,
    permits::Budget,
    request::CallContext,
    version::KEPT_JOBS,
};
use imprint_node_state::{
    consumer_groups::mirrored::LOCAL,
    controller::{ControllerState, configs::SHARE_DELAY},
    queues::{PutQueue, Queue, QueueRules, QueuesState},
};
use imprint_raft::seams::{Clock, Entropy};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::AtomicU64},
};

pub struct Queues {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    host: Host,
    control: Arc<Control>,
    fetch: Arc<Fetch>,
    produce: Arc<Produce>,
    groups: Arc<Groups>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    process: OnceLock<u64>,
    /// Numbers the exchanges of all groups.
    serial: AtomicU64,
    /// By group.
    dispatchers: Mutex<BTreeMap<String, dispatcher::Inbox>>,
    /// For the keys in the windows of ordered queues.
    key_budget: Arc<Budget>,
    joins: native::Joins,
}

/// A partition of `@queues` that this node leads.
type Coordinator = Leader<QueuesState>;

impl Queues {
    pub(super) fn new(
        base: &Base<'_>,
        fetch: &Arc<Fetch>,
        produce: &Arc<Produce>,
        groups: &Arc<Groups>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            host: Host::new(base),
            control: Arc::clone(base.control),
            fetch: Arc::clone(fetch),
            produce: Arc::clone(produce),
            groups: Arc::clone(groups),
            clock: Arc::clone(&base.parts.clock),
            entropy: Arc::clone(&base.parts.entropy),
            process: OnceLock::new(),
            serial: AtomicU64::new(0),
            dispatchers: Mutex::default(),
            joins: native::Joins::default(),
            key_budget: Budget::new(base.parts.limits.read_bytes / 4),
        })
    }

    /// Tells this start of this node from all others. Never 0.
    fn process(&self) -> u64 {
        *self.process.get_or_init(|| self.entropy.next_u64().max(1))
    }

    fn authorize(
        &self,
        context: &CallContext,
        right: Right,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        self.node.access.check(context, &[(right, resource)])
    }

    fn rules(&self, group: &str) -> QueueRules {
        let configs = self.node.share_configs(group);
        QueueRules {
            lock_us: configs.lock_duration.as_micros() as u64,
            delivery_limit: configs.delivery_limit,
            max_in_flight: configs.max_in_flight,
            renews: configs.renew,
            has_dead_letters: configs.dead_letter_topic.is_some(),
            max_state_bytes: self.node.settings.get(keys::QUEUES_MAX_STATE_BYTES),
            counts_dropped: true,
            limits_unfinished: true,
            backoff_ms: configs.backoff_ms,
            pauses_abandoned: true,
            keeps_exhausted: configs.keeps_exhausted,
            trims_kept: configs.counts_jobs,
        }
    }

    fn delay_us(&self, group: &str) -> u64 {
        let state = self.node.controller();
        let configs = GroupConfigs::of(&state, &self.node.settings, group);
        configs.duration(&SHARE_DELAY).as_micros() as u64
    }

    fn has_kept_jobs(&self) -> bool {
        self.node.controller().versions.is_on(KEPT_JOBS)
    }

    /// The command that opens a queue, or with `replaces` resets it.
    fn put_command(&self, group: &str, found: &Found, start: u64, replaces: bool) -> PutQueue {
        let partitions = &found.topic.partitions;
        let mut queue = Queue::new(&found.topic.name, found.index, start);
        queue.known_partitions = partitions.len() as u32;
        (queue.copy_order, queue.is_ordered) = (LOCAL, self.wants_order(group));
        PutQueue {
            queue,
            replaces,
            first_partition_id: Some(partitions[0].partition_id),
            reaches_back: false,
        }
    }
}

/// A queue's partition, unless its topic was deleted.
fn partition_of_queue(state: &ControllerState, partition_id: u64, queue: &Queue) -> Option<Found> {
    let topic = state.topics.get(&queue.topic)?;
    let partition = topic.partitions.get(queue.partition as usize)?;
    (partition.partition_id == partition_id).then(|| Found {
        topic: Arc::clone(topic),
        index: queue.partition,
    })
}
