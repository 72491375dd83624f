//! The schema registry's calls. Each runs at the leader of `@schemas`, except that any replica answers for an id that it knows.
//!
//! A row of `node/core/src/calls.rs` checks the right on the subject that a request names. What depends on the state, such as the right to
//! read an id or a reference, is checked here, by the node that answers.

mod changes;
mod check;
mod codecs;
mod queue;
mod reads;
mod register;
mod search;
mod standby;

use super::{
    Base, CONTROLLER, Found,
    forwarded::Call,
    local::LocalNode,
    replicated::{Host, Leader},
    routing::{
        Router,
        leader::{Effect, confirm_leader, pause_to_repeat},
    },
};
use futures_util::future::BoxFuture;
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{backend::Replica, replicated::Shard, schemas::SchemasState};
use imprint_raft::seams::Entropy;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};

const START_POLL: Duration = Duration::from_millis(20);

type Reply<'a, T> = BoxFuture<'a, Result<T, Failure>>;
type State = Arc<Shard<SchemasState>>;

pub struct Schemas {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    host: Host,
    entropy: Arc<dyn Entropy>,
    parses: queue::ParseQueue,
    /// A new version invalidates the checks in flight for its subject.
    registrations: queue::SubjectLocks,
    outside_cache: codecs::ResponseCache,
}

impl Schemas {
    pub(super) fn new(base: &Base<'_>) -> Self {
        Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            host: Host::new(base),
            entropy: Arc::clone(&base.parts.entropy),
            parses: queue::ParseQueue::new(),
            registrations: queue::SubjectLocks::default(),
            outside_cache: codecs::ResponseCache::default(),
        }
    }

    pub fn cluster_id(&self) -> Option<String> {
        self.node.cluster.cluster_id().map(hex::encode)
    }

    fn recoveries(&self) -> u32 {
        self.node.controller().sections.recoveries.count
    }

    /// The events after which records may have ids that this registry has never seen. The cluster's first link is one.
    fn id_doubts(&self) -> u32 {
        let state = self.node.controller();
        let has_linked = state
            .versions
            .is_on(imprint_node_base::version::LINK_DEFAULTS)
            && state.sections.mirrors.first_producer_id > 0;
        self.recoveries() + u32::from(has_linked)
    }

    /// A node listens a moment before it has opened the controller's replica, and not every client tries another node after an error.
    async fn wait_started(&self, context: &CallContext) {
        while self.node.replica(CONTROLLER).is_none()
            && Instant::now() + START_POLL < context.deadline
        {
            sleep(START_POLL).await;
        }
    }

    /// Runs `query` on the newest state, which is empty before the first change.
    async fn read<'a, T>(
        &self,
        call: Call<'_, impl Sync, T>,
        context: &CallContext,
        query: &(dyn Fn(State) -> Reply<'a, T> + Sync),
    ) -> Result<T, Failure> {
        self.wait_started(context).await;
        self.node.check_formed()?;
        let Some(topic) = self.host.topic::<SchemasState>(context).await? else {
            return query(State::default()).await;
        };
        let partition = Found { topic, index: 0 };
        let local = |replica| async {
            query(
                self.confirmed_leader(&partition, replica, context)
                    .await?
                    .shard,
            )
            .await
        };
        self.router
            .leader(&partition, Effect::Reads, context)
            .call(call, local)
            .await
    }

    /// Runs `change` at the leader. With [`Effect::Repeats`], again after an unknown outcome: most serializers do not retry.
    async fn write<'a, T, R: Sync + 'a>(
        &self,
        call: impl Fn() -> Call<'a, R, T>,
        effect: Effect,
        context: &CallContext,
        change: &(dyn Fn(Leader<SchemasState>) -> Reply<'a, T> + Sync),
    ) -> Result<T, Failure> {
        self.wait_started(context).await;
        let topic = Box::pin(self.host.topic_or_create::<SchemasState>(context)).await?;
        let partition = Found { topic, index: 0 };
        let local = |replica| async {
            change(self.confirmed_leader(&partition, replica, context).await?).await
        };
        loop {
            let failure = match self
                .router
                .leader(&partition, effect, context)
                .call(call(), &local)
                .await
            {
                Err(failure) if effect == Effect::Repeats => failure,
                result => return result,
            };
            if !pause_to_repeat(&failure, context).await {
                return Err(failure);
            }
        }
    }

    async fn confirmed_leader(
        &self,
        partition: &Found,
        replica: Arc<dyn Replica>,
        context: &CallContext,
    ) -> Result<Leader<SchemasState>, Failure> {
        confirm_leader(replica.as_ref(), context.deadline).await?;
        Ok(self.host.at(partition.group(), replica))
    }

    /// Runs work that parses `bytes` of a subject's schemas, off the runtime's threads.
    async fn parse<T: Send + 'static>(
        &self,
        subject: &str,
        bytes: usize,
        context: &CallContext,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let permit = in_time(context, self.parses.admit(subject, bytes)).await?;
        self.node
            .compute(u64::MAX, move || (work(), drop(permit)).0)
            .await
    }

    fn may_read(&self, context: &CallContext) -> impl Fn(&str) -> bool {
        move |subject| {
            self.node
                .access
                .may(context, Right::Read, Resource::Subject(subject))
        }
    }

    /// Whoever may read a version may read those that it refers to.
    fn check_readable(
        &self,
        state: &SchemasState,
        subject: &str,
        version: u32,
        context: &CallContext,
    ) -> Result<(), Failure> {
        match state.is_readable(vec![(subject, version)], &self.may_read(context)) {
            true => Ok(()),
            false => self
                .node
                .access
                .check(context, &[(Right::Read, Resource::Subject(subject))]),
        }
    }
}

/// Waits for a lock or a permit. A request that has expired gets none, so it starts no further work.
async fn in_time<T>(context: &CallContext, wait: impl Future<Output = T>) -> Result<T, Failure> {
    let granted = timeout_at(context.deadline, wait).await.ok();
    granted
        .filter(|_| Instant::now() < context.deadline)
        .ok_or_else(|| {
            Failure::new(
                Reason::OverloadedCalls,
                "too many schemas are being checked",
            )
        })
}

/// Stands for the subject in the queue, for a request by id.
fn queue_name(id: u32) -> String {
    format!("\0{id}")
}
