//! Finds how far all groups and queues have read some partitions, as the proof for a deletion.
//!
//! Every leader of `@groups` and `@queues` is asked once, for all the partitions. Each confirms its leadership and answers with
//! the few readers that matter, so the traffic does not grow with the number of groups. If one does not answer, nothing is known.

mod positions;

pub use positions::{AskedTopic, Positions, Reader, ReadersQuery, ReadersReply};

use super::{
    Base, Found, ask_each, forwarded,
    local::LocalNode,
    replicated::Host,
    routing::{
        Router,
        leader::{Effect, confirm_leader},
        lookup::partitions_of,
    },
};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::{
    consumer_groups::GroupsState,
    controller::{ControllerState, GROUPS_TOPIC, QUEUES_TOPIC},
    queues::QueuesState,
    replicated::StateMachine,
};
use imprint_proto::ids::GroupId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(crate) struct Readers {
    host: Host,
    node: Arc<LocalNode>,
    router: Arc<Router>,
}

impl Readers {
    pub(super) fn new(base: &Base<'_>) -> Self {
        Self {
            host: Host::new(base),
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
        }
    }

    /// By partition id, the readers of each partition, with those that have yet to reach the offset given for it. A partition
    /// without readers is left out. `trial` replaces the queues' present settings.
    pub async fn positions(
        &self,
        wanted: &[(Found, u64)],
        trial: Option<&ControllerState>,
        context: &CallContext,
    ) -> Result<BTreeMap<u64, Positions>, Failure> {
        // The first group or queue may have been created just now.
        self.router.catch_up_with_controller(context).await?;
        let (state, topics) = (self.node.controller(), AskedTopic::all(wanted));
        let places = [GROUPS_TOPIC, QUEUES_TOPIC].map(|topic| partitions_of(&state, topic));
        let places = Vec::from_iter(places.into_iter().flatten());
        let asks = Vec::from_iter(places.iter().map(|at| self.ask(at, &topics, context)));
        let mut all = ReadersReply {
            expected_queues: configured_queues(trial.unwrap_or(&state), &topics),
            ..ReadersReply::default()
        };
        for reply in ask_each(asks).await {
            all.merge(reply?);
        }
        Ok(all.into_positions(&topics))
    }

    async fn ask(
        &self,
        place: &Found,
        topics: &BTreeMap<String, AskedTopic>,
        context: &CallContext,
    ) -> Result<ReadersReply, Failure> {
        let query = ReadersQuery {
            partition_id: place.group().0,
            of_queues: place.topic.name == QUEUES_TOPIC,
            topics: topics.clone(),
        };
        let local = |_| self.serve(&query, context);
        let leader = self.router.leader(place, Effect::Reads, context);
        Box::pin(leader.call(forwarded::readers(&query), local)).await
    }

    pub(super) async fn serve(
        &self,
        query: &ReadersQuery,
        context: &CallContext,
    ) -> Result<ReadersReply, Failure> {
        match query.of_queues {
            true => {
                self.read::<QueuesState>(query, positions::of_queues, context)
                    .await
            }
            false => {
                self.read::<GroupsState>(query, positions::of_groups, context)
                    .await
            }
        }
    }

    async fn read<S: StateMachine>(
        &self,
        query: &ReadersQuery,
        look: fn(&S, &BTreeMap<String, AskedTopic>) -> ReadersReply,
        context: &CallContext,
    ) -> Result<ReadersReply, Failure> {
        let leader = self.host.leader::<S>(GroupId(query.partition_id))?;
        confirm_leader(leader.log.replica.as_ref(), context.deadline).await?;
        Ok(leader.shard.read(|state| look(state, &query.topics)))
    }
}

/// A queue whose settings name a topic reads it even before its first worker.
fn configured_queues(
    state: &ControllerState,
    topics: &BTreeMap<String, AskedTopic>,
) -> BTreeSet<(String, String)> {
    let asked = state
        .named_topics()
        .filter(|(_, topic)| topics.contains_key(*topic));
    asked
        .map(|(queue, topic)| (topic.to_owned(), queue.to_owned()))
        .collect()
}
