//! Queries about one replica, local or remote: its offsets, its leader, and the offset of a position.

use super::{
    Router,
    leader::{Effect, confirm_leader, read_failure},
    lookup::{Found, all_partitions},
    position,
};
use crate::forwarded::{self, Call};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::{CallContext, MAX_HOPS},
    support::fan_out::join_all,
};
use imprint_node_state::{
    backend::{DamagedRange, Replica},
    controller::TopicRecord,
    forward::{
        calls::Op,
        ops::{DamageWire, PlaceQuery, PlaceState, ReplicaQuery, ReplicaState},
    },
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1::{self, position::At},
};
use prost::Message;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The most concurrent queries to other nodes for one call.
pub(crate) const QUESTIONS_AT_A_TIME: usize = 32;

/// The pause between queries for a remote partition's leader.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// One wait for the local replica to learn of its first leader.
const LOCAL_WAIT: Duration = Duration::from_millis(250);
/// Partitions of a new topic whose leaders are awaited together.
const AWAITED_AT_A_TIME: usize = 64;

/// The timeout of a leadership query, after which the next replica is asked.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

impl Router {
    /// The state of a Raft group's leader; with [`Op::ReadIndex`], after a quorum has confirmed its leadership.
    pub(crate) async fn describe_at_leader(
        &self,
        group: GroupId,
        nodes: &[NodeId],
        context: &CallContext,
        op: Op,
    ) -> Result<ReplicaState, Failure> {
        let query = replica_query(group, 0, true);
        let call = match op {
            Op::ReadIndex => forwarded::read_index(&query),
            _ => forwarded::describe(&query),
        };
        let local = |replica: Arc<dyn Replica>| self.leader_state(replica, op, context.deadline);
        let leader = self.leader_among(group, nodes.into(), Effect::Reads, context);
        leader.call(call, local).await
    }

    /// Asks the partition's replicas until one says that it leads. One without a majority does not count.
    pub(crate) async fn find_leader(
        &self,
        found: &Found,
        context: &CallContext,
    ) -> Result<NodeId, Failure> {
        let (node, nodes) = (&self.node, found.nodes());
        let state = self.describe_at_leader(found.group(), &nodes, context, Op::Describe);
        let leader = NodeId(Box::pin(state).await?.leader);
        match node.reaches_majority_of(&node.controller(), found.partition()) {
            true => Ok(leader),
            false => Err(Failure::no_leader(node.label(found.group()))),
        }
    }

    /// The leader's side of [`Router::describe_at_leader`].
    pub(crate) async fn leader_state(
        &self,
        replica: Arc<dyn Replica>,
        op: Op,
        deadline: Instant,
    ) -> Result<ReplicaState, Failure> {
        if !replica.is_leader() {
            let message = format!("node {} is not the leader", self.node.node_id());
            return Err(Failure::new(Reason::NotLeader, message).with_leader(replica.leader()));
        }
        if op == Op::ReadIndex {
            confirm_leader(replica.as_ref(), deadline).await?;
        }
        Ok(state_of(replica.as_ref()))
    }

    /// The state of the replica on that node, whether it leads or not.
    pub(crate) async fn state_at(
        &self,
        found: &Found,
        node: NodeId,
        context: &CallContext,
    ) -> Result<ReplicaState, Failure> {
        if node == self.node.node_id() {
            return Ok(state_of(self.node.open_replica(found.group())?.as_ref()));
        }
        let query = replica_query(found.group(), 0, false);
        self.describe_at(node, query, context).await
    }

    /// Sends a [`ReplicaQuery`] to another node.
    pub(crate) async fn describe_at(
        &self,
        node: NodeId,
        query: ReplicaQuery,
        context: &CallContext,
    ) -> Result<ReplicaState, Failure> {
        // The query is about that node's replica, so it must not be forwarded again.
        let context = CallContext {
            hops_left: 1,
            ..context.clone()
        };
        self.query(node, forwarded::describe(&query), &context)
            .await
    }

    /// Forwards a call that changes nothing.
    pub(crate) fn query<T>(
        &self,
        node: NodeId,
        call: Call<'_, impl Sync, T>,
        context: &CallContext,
    ) -> impl Future<Output = Result<T, Failure>> {
        self.forward(node, call, Effect::Reads, context)
    }

    /// Resolves a position to an offset at the partition's leader. Without `confirm`, an offset's stamp is for a group's lag: it
    /// passes over what no consumer gets.
    pub(crate) async fn place_of(
        &self,
        found: &Found,
        position: v1::Position,
        confirm: bool,
        context: &CallContext,
    ) -> Result<PlaceState, Failure> {
        let query = PlaceQuery {
            partition_id: found.group().0,
            position: position.encode_to_vec().into(),
            confirm,
        };
        let context = questions(context);
        let local = |replica: Arc<dyn Replica>| self.place_here(replica, &query, &context);
        let leader = self.leader(found, Effect::Reads, &context);
        leader.call(forwarded::place(&query), local).await
    }

    /// Resolves a position in a log that this node leads.
    pub(crate) async fn place_here(
        &self,
        replica: Arc<dyn Replica>,
        query: &PlaceQuery,
        context: &CallContext,
    ) -> Result<PlaceState, Failure> {
        self.node
            .check_leads(replica.as_ref(), query.partition_id)?;
        let position = v1::Position::decode(query.position.clone()).map_err(Failure::internal)?;
        if query.confirm {
            confirm_leader(replica.as_ref(), context.deadline).await?;
        }
        let group = GroupId(query.partition_id);
        self.place_in(group, replica.as_ref(), position, !query.confirm)
            .await
    }

    /// Resolves a position in a local replica, which may lag. Background loops ask again and again, so no read joins one that hangs.
    pub(crate) async fn place_in(
        &self,
        group: GroupId,
        replica: &dyn Replica,
        position: v1::Position,
        is_for_lag: bool,
    ) -> Result<PlaceState, Failure> {
        let searches = is_for_lag && matches!(position.at, Some(At::Offset(_) | At::First(_)));
        let place = self.read_place(searches.then_some(group), replica, position);
        let place = self.node.unless_hanging(group, place);
        place.await.unwrap_or_else(|| {
            let message = format!("{} waits for a disk call", self.node.label(group));
            Err(Failure::new(Reason::NotReady, message))
        })
    }

    /// With `lag_in`, the stamp is that of the next message that a consumer would get, which can take reading the log.
    async fn read_place(
        &self,
        lag_in: Option<GroupId>,
        replica: &dyn Replica,
        position: v1::Position,
    ) -> Result<PlaceState, Failure> {
        let log = replica.offsets();
        let offset = position::resolve_within(log, Some(&position), replica).await?;
        let from = offset.max(log.start);
        let first = match lag_in {
            Some(group) => Box::pin(self.unread.first(group, replica, from)).await,
            None => from,
        };
        let stamp_us = match first < log.commit {
            true => replica
                .stamp_at(first)
                .await
                .map_err(|error| read_failure(replica, error))?,
            false => None,
        };
        let is_held = lag_in.is_some()
            && first < log.commit
            && replica
                .stable_offset(log.commit)
                .is_some_and(|stable| stable <= first);
        let open = is_held
            .then(|| replica.producer_states())
            .into_iter()
            .flatten();
        let open = open
            .filter_map(|one| Some((one.transaction_start?, one.producer_id)))
            .min();
        Ok(PlaceState {
            start: log.start,
            commit: log.commit,
            offset,
            stamp_us,
            open_transaction: open.map(|(offset, producer_id)| (producer_id, offset)),
            is_past_markers: position::has_lost_only_markers(offset, replica),
        })
    }

    /// Waits until this node knows a leader of each partition. A node that is left out may never, and the others serve the topic.
    pub(crate) async fn wait_usable(
        &self,
        topic: &Arc<TopicRecord>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        tokio::select! {
            biased;
            led = self.wait_all_led(topic, context) => led,
            () = self.node.until_left_out() => Ok(()),
        }
    }

    async fn wait_all_led(
        &self,
        topic: &Arc<TopicRecord>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let mut states = self.node.controller.clone();
        let known = states.wait_for(|state| {
            let known = state.topics.get(&topic.name);
            known.is_some_and(|known| known.topic_id >= topic.topic_id)
        });
        let not_yet = |what: String| {
            let message = format!(
                "topic {:?} is created but not usable yet: {what}",
                topic.name
            );
            Failure::new(Reason::NotUsableYet, message)
        };
        match tokio::time::timeout_at(context.deadline, known).await {
            Ok(Ok(_)) => {}
            _ => return Err(not_yet("this node's metadata does not list it yet".into())),
        }
        let partitions = all_partitions(topic);
        // Each wait polls until its replica is open.
        for some in partitions.chunks(AWAITED_AT_A_TIME) {
            let waits = some.iter().map(|found| self.wait_led(found, context));
            let led = join_all(waits).await;
            if let Some((found, _)) = some.iter().zip(led).find(|(_, led)| !led) {
                return Err(not_yet(format!("partition {} has no leader", found.index)));
            }
        }
        Ok(())
    }

    async fn wait_led(&self, found: &Found, context: &CallContext) -> bool {
        let nodes = found.nodes();
        let hosted = nodes.contains(&self.node.node_id());
        let mut tries = 0;
        loop {
            let replica = self.node.replica(found.group());
            // The wait is short, since the replica may be reopened or be cut off from its leader.
            let until = context.deadline.min(Instant::now() + LOCAL_WAIT);
            if let Some(replica) = replica
                && replica.wait_leader(until).await.is_some()
            {
                return true;
            }
            if (!hosted || self.node.knows_cut_link())
                && let Some(node) = nodes.get(tries % nodes.len().max(1))
            {
                let context = context.within(ASK_TIMEOUT);
                if let Ok(state) = self.state_at(found, *node, &context).await
                    && state.leader != 0
                {
                    self.remember_leader(found.group(), NodeId(state.leader));
                    return true;
                }
            }
            tries += 1;
            if Instant::now() + ASK_AGAIN_AFTER >= context.deadline {
                return false;
            }
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
    }
}

/// Runs `asks`, [`QUESTIONS_AT_A_TIME`] at once, and returns their results in order.
pub fn ask_each<'a, T: Send + 'a>(
    asks: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    // Collected first: a future that holds the caller's closure cannot be proven `Send`.
    let asks = Vec::from_iter(asks.into_iter().map(FutureExt::boxed));
    Box::pin(stream::iter(asks).buffered(QUESTIONS_AT_A_TIME).collect())
}

pub(crate) fn replica_query(group: GroupId, upto: u64, leader_only: bool) -> ReplicaQuery {
    ReplicaQuery {
        partition_id: group.0,
        upto,
        leader_only,
        details: false,
    }
}

/// The context for a handler's own requests, which get all hops even if its call was forwarded.
pub(crate) fn questions(context: &CallContext) -> CallContext {
    CallContext {
        hops_left: MAX_HOPS,
        ..context.clone()
    }
}

/// The state of a local replica, without details.
pub(crate) fn state_of(replica: &dyn Replica) -> ReplicaState {
    let log = replica.offsets();
    let (bytes, segments) = replica.size();
    ReplicaState {
        replica_id: replica.replica_id().0,
        leader: replica.leader().map_or(0, |node| node.0),
        epoch: replica.epoch(),
        start: log.start,
        commit: log.commit,
        end: log.end,
        synced: log.synced,
        bytes,
        segments,
        details: None,
        damaged: replica.damage().into_iter().map(damage_wire).collect(),
    }
}

fn damage_wire(range: DamagedRange) -> DamageWire {
    DamageWire {
        from_offset: range.from_offset,
        to_offset: range.to_offset,
        found: range.found,
    }
}
