//! One round of the controller's leader over the running erasures, and the answers of the other nodes.

use crate::{
    admin::Admin,
    duties::erasures::Wait,
    forwarded,
    routing::{
        leader::{Effect, read_failure_at},
        lookup::{Found, all_partitions},
        query::{ask_each, replica_query},
    },
};
use imprint_node_base::{
    config::keys,
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_node_state::{
    backend::Replica,
    controller::{
        ControllerState, TopicRecord,
        erasures::{ErasureRecord, FinishErasure},
        settings::TopicSettings,
    },
    tiering::{may_have_objects, ownership::Place, writable_prefix},
};
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
    v1,
};
use imprint_raft::consensus::history::ErasureProof;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::timeout_at;

/// Of each request. The next round continues where one has run out of time.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The oldest proof of ownership with which a listing of the bucket counts.
const OWNED_WITHIN: Duration = Duration::from_secs(10);

envelope! {
    /// Asks a node to confirm an erasure. All maps are by Raft group.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ErasureQuery: version 0, compat 0 {
        ends: BTreeMap<u64, u64>,
        /// The ids of the replicas that belong on the node.
        replicas: BTreeMap<u64, u64>,
        /// The leader epochs of the tombstones, each of which is the last record below its end.
        epochs: BTreeMap<u64, u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct ErasureReply: version 0, compat 0 {
        /// Why the node does not confirm it.
        waiting: Option<String>,
        /// The entries of its quarantine that may hold the partitions' batches.
        quarantined: u64,
        has_lost_tombstone: bool,
    }
}

/// What a round makes of an erasure that nothing holds up.
enum Step {
    Ended,
    AwaitsLateUploads,
}

/// A topic's running erasures with their ids, oldest first.
type Running<'a> = Vec<(u64, &'a ErasureRecord)>;

impl Admin {
    /// Asks for the compactions that the erasures need, and finishes those that are confirmed.
    pub(crate) async fn advance_erasures(&self) {
        let state = self.node.controller();
        let mut by_topic = BTreeMap::<u64, Running<'_>>::new();
        for (id, erasure) in state.running_erasures() {
            let running = by_topic.entry(erasure.topic_id).or_default();
            running.push((id, erasure));
        }
        let rounds = by_topic
            .values()
            .map(|running| self.advance_topic(&state, running));
        let waits = ask_each(rounds).await;
        self.node.duties.erasures.set(waits.into_iter().flatten());
    }

    /// Returns what the oldest of the erasures that are still running waits for.
    async fn advance_topic(
        &self,
        state: &ControllerState,
        running: &[(u64, &ErasureRecord)],
    ) -> Option<Wait> {
        let topic = state.topics.get(&running.first()?.1.topic)?;
        let (request, context) = (compaction_of(topic, running), CallContext::node(TIMEOUT));
        let compacted = Box::pin(self.compact_topic(request, &context)).await;
        let mut oldest = None;
        for &(id, erasure) in running {
            let step = Box::pin(self.confirm_erasure(id, erasure)).await;
            let is_confirmed = step.is_ok();
            let unconfirmed = match step {
                Ok(Step::Ended) => continue,
                Ok(Step::AwaitsLateUploads) => {
                    let detail = "late uploads could still reach the bucket, for tier.timeout";
                    (detail.to_owned(), false)
                }
                Err(why) => (why, true),
            };
            let lag_ms = TopicSettings::of(&topic.settings).min_compaction_lag_ms;
            let age_us = self.clock.now_micros().saturating_sub(erasure.begun_us);
            let awaited = match &compacted {
                Ok(reply) => awaited_compaction(&reply.partitions, erasure, age_us / 1000 < lag_ms),
                Err(failure) => Some((failure.message.clone(), true)),
            };
            let (detail, is_held_up) = awaited.unwrap_or(unconfirmed);
            oldest = oldest.or(Some(Wait {
                topic: topic.name.clone(),
                topic_id: topic.topic_id,
                id,
                detail,
                is_held_up,
            }));
            // Confirmed erasures wait for late uploads side by side.
            if !is_confirmed {
                break;
            }
        }
        oldest
    }

    /// Finishes the erasure if every node and the bucket confirm it, or stops it if it has lost a tombstone. Otherwise says which does not confirm it.
    ///
    /// Nodes without a replica are asked too, since one that has moved away may still have its files.
    async fn confirm_erasure(&self, id: u64, erasure: &ErasureRecord) -> Result<Step, String> {
        let state = self.node.controller();
        let topic = state.topics.get(&erasure.topic);
        let topic = topic.filter(|topic| topic.topic_id == erasure.topic_id);
        let mut partitions = all_partitions(topic.ok_or("the topic was deleted")?);
        partitions.truncate(erasure.ends.len());
        let nodes = Vec::from_iter(state.nodes.keys().copied());
        if let Some(node) = nodes.iter().find(|node| !self.node.reaches(**node)) {
            return Err(format!("node {node} is down"));
        }
        let asks = nodes
            .iter()
            .map(|node| self.ask_to_confirm(*node, &partitions, erasure));
        let replies = ask_each(asks).await;
        let mut finish = FinishErasure {
            id,
            now_us: 0,
            replicas_revision: state.replicas_revision(),
            quarantined: BTreeMap::new(),
            has_lost_tombstone: replies.iter().flatten().any(|it| it.has_lost_tombstone),
        };
        if finish.has_lost_tombstone {
            return self.end_erasure(erasure, finish).await;
        }
        for (node, reply) in nodes.iter().zip(replies) {
            let reply =
                reply.map_err(|it| format!("node {node} cannot confirm: {}", it.message))?;
            if let Some(why) = reply.waiting {
                return Err(why);
            }
            if reply.quarantined > 0 {
                finish.quarantined.insert(node.0, reply.quarantined);
            }
        }
        // Only now, since no replica reads the objects any more.
        partitions.retain(|found| may_be_in_bucket(&state, &found.topic));
        // The nodes have also stopped their uploads of the older files, but a request that one has sent may still take effect.
        let (erasures, settings) = (&self.node.duties.erasures, &self.node.settings);
        if !partitions.is_empty()
            && erasures.confirmed_for(erasure.topic_id, id) < settings.get(keys::TIER_TIMEOUT)
        {
            return Ok(Step::AwaitsLateUploads);
        }
        let sweeps = ask_each(partitions.iter().map(|found| self.sweep_erased(found)));
        let swept: Result<(), Failure> = sweeps.await.into_iter().collect();
        swept.map_err(|failure| format!("the bucket cannot confirm: {}", failure.message))?;
        self.end_erasure(erasure, finish).await
    }

    async fn end_erasure(
        &self,
        erasure: &ErasureRecord,
        mut finish: FinishErasure,
    ) -> Result<Step, String> {
        finish.now_us = self.clock.now_micros();
        let (id, is_done) = (finish.id, !finish.has_lost_tombstone);
        let context = CallContext::node(TIMEOUT);
        let finished = self.control.mutate(finish, &context).await;
        finished.map_err(|failure| failure.message)?;
        let topic = erasure.topic.as_str();
        tracing::info!(topic, id, is_done, "an erasure has ended");
        Ok(Step::Ended)
    }

    async fn ask_to_confirm(
        &self,
        node: NodeId,
        partitions: &[Found],
        erasure: &ErasureRecord,
    ) -> Result<ErasureReply, Failure> {
        let (mut query, context) = (ErasureQuery::default(), CallContext::node(TIMEOUT));
        for (found, end) in partitions.iter().zip(&erasure.ends) {
            query.ends.insert(found.group().0, *end);
            if let Some(epoch) = erasure.epochs.get(&u64::from(found.index)) {
                query.epochs.insert(found.group().0, *epoch);
            }
            if let Some(replica) = found.partition().replica_on(node.0) {
                query.replicas.insert(found.group().0, replica.replica_id);
            }
        }
        if node == self.node.node_id() {
            return self.confirm_erasure_here(&query, &context).await;
        }
        let call = forwarded::confirm_erasure(&query);
        self.router.query(node, call, &context).await
    }

    /// Serves [`forwarded::confirm_erasure`].
    pub(crate) async fn confirm_erasure_here(
        &self,
        query: &ErasureQuery,
        context: &CallContext,
    ) -> Result<ErasureReply, Failure> {
        let replicas = &self.node.replicas;
        let proof = replicas.confirm_erasure(&query.ends, &query.replicas);
        let Ok(proof) = timeout_at(context.deadline, proof).await else {
            let message = "the check of its files has not ended yet";
            return Err(Failure::new(Reason::DeadlineExceeded, message));
        };
        let (waiting, quarantined) = match proof.map_err(Failure::internal)? {
            ErasureProof::Confirmed { quarantined } => (None, quarantined as u64),
            ErasureProof::Waiting { group, why } => {
                let (node, partition) = (self.node.node_id(), self.node.label(GroupId(group)));
                (
                    Some(format!("node {node}'s replica of {partition} {why}")),
                    0,
                )
            }
        };
        // After the proof, so that a tombstone was there when its pass ran. A leader can tell sooner, and must: a truncated log
        // may never reach the end.
        let mut has_lost_tombstone = false;
        for (group, end) in &query.ends {
            let epoch = query.epochs.get(group);
            let Some(&epoch) = epoch.filter(|_| query.replicas.contains_key(group)) else {
                continue;
            };
            let replica = self.node.open_replica(GroupId(*group))?;
            if waiting.is_none() || (replica.is_leader() && replica.epoch() >= epoch) {
                has_lost_tombstone |=
                    is_lost(replica.as_ref(), end.saturating_sub(1), epoch).await?;
            }
        }
        Ok(ErasureReply {
            waiting,
            quarantined,
            has_lost_tombstone,
        })
    }

    async fn sweep_erased(&self, found: &Found) -> Result<(), Failure> {
        let (query, context) = (
            replica_query(found.group(), 0, true),
            CallContext::node(TIMEOUT),
        );
        let local = |replica| self.sweep_erased_here(replica, query.partition_id, &context);
        let leader = self.router.leader(found, Effect::Repeats, &context);
        leader.call(forwarded::sweep_erased(&query), local).await
    }

    /// Serves [`forwarded::sweep_erased`]: deletes the objects that the manifest does not name, without the usual wait.
    pub(crate) async fn sweep_erased_here(
        &self,
        replica: Arc<dyn Replica>,
        partition_id: u64,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.node.check_leads(replica.as_ref(), partition_id)?;
        let swept = timeout_at(context.deadline, self.sweep_now(replica.as_ref())).await;
        let swept = swept.unwrap_or_else(|_| Err("it did not answer in time".to_owned()));
        swept.map_err(|why| Subreason::BucketUnavailable.failure(why))
    }

    async fn sweep_now(&self, replica: &dyn Replica) -> Result<(), String> {
        let (state, board) = (self.node.controller(), &self.node.tiering);
        let place = Place {
            prefix: writable_prefix(&state, board)?.to_owned(),
            url: state.sections.tiering.url.clone().unwrap_or_default(),
        };
        // A wrong bucket would list nothing too.
        board.ownership.prove(&place, OWNED_WITHIN).await?;
        let history = replica.history().ok_or("the replica has no history")?;
        let swept = history.sweep(&place.prefix, Duration::ZERO).await;
        swept.map_err(|error| error.to_string())
    }
}

/// Whether the record that was committed at `offset` in `epoch` was given up, by a truncation or as part of a gap. Compaction keeps
/// both the epochs and a gap's stand-ins.
async fn is_lost(replica: &dyn Replica, offset: u64, epoch: u64) -> Result<bool, Failure> {
    if offset < replica.offsets().start {
        return Ok(false);
    }
    if replica.end_of_epoch(epoch).1 <= offset {
        return Ok(true);
    }
    let read = replica.read(offset, offset + 1, 1).await;
    let read = read.map_err(|error| read_failure_at(replica, offset, error))?;
    Ok(read.batches.iter().any(|batch| batch.is_stand_in()))
}

pub(super) fn may_be_in_bucket(state: &ControllerState, topic: &TopicRecord) -> bool {
    state.sections.tiering.is_fixed() && may_have_objects(&topic.settings)
}

/// One request for all of a topic's erasures, so that they share their passes.
fn compaction_of(
    topic: &TopicRecord,
    running: &[(u64, &ErasureRecord)],
) -> v1::CompactTopicRequest {
    let mut targets = BTreeMap::<u32, u64>::new();
    for (_, erasure) in running {
        for (partition, end) in (0..).zip(&erasure.ends) {
            let target = targets.entry(partition).or_default();
            *target = (*target).max(*end);
        }
    }
    v1::CompactTopicRequest {
        topic: topic.name.clone(),
        partitions: targets.keys().copied().collect(),
        target_offsets: targets.into_iter().collect(),
    }
}

/// What the erasure's compaction waits for, and whether that holds it up; `None` once the leaders have finished it. Nothing holds up
/// an erasure that `is_within_lag`, since it could not be done anyway.
fn awaited_compaction(
    partitions: &[v1::CompactedPartition],
    erasure: &ErasureRecord,
    is_within_lag: bool,
) -> Option<(String, bool)> {
    let is_behind = |one: &&v1::CompactedPartition| {
        let end = erasure.ends.get(one.partition as usize);
        end.is_some_and(|end| one.clean_offset < *end)
    };
    let behind = Vec::from_iter(partitions.iter().filter(is_behind));
    for one in &behind {
        let causes = [&one.error, &one.failure, &one.waiting_for];
        if let Some(why) = causes.into_iter().find(|why| !why.is_empty()) {
            let detail = format!("partition {} is not compacted: {why}", one.partition);
            return Some((detail, !is_within_lag));
        }
    }
    let detail = format!("{} partition(s) are being compacted", behind.len());
    (!behind.is_empty()).then_some((detail, false))
}
