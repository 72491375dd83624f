//! The partitions of a topic, described: every replica, and what retention deletes next.

use super::{Admin, history::may_have_history};
use crate::routing::{
    lookup::{Found, all_partitions},
    query::{ask_each, state_of},
};
use imprint_node_base::{failure::Failure, request::CallContext, support::fan_out::join_all};
use imprint_node_state::{
    backend::Replica,
    forward::{
        calls::Op,
        ops::{DamageWire, ReplicaDetails, ReplicaQuery, ReplicaState},
    },
    retention::{NextDeletion, Retention, mirrored::SourceRules},
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1,
};
use imprint_raft::disk::SpaceLevel;

impl Admin {
    /// Every replica of a topic's partitions.
    pub async fn describe_partitions(
        &self,
        request: v1::DescribePartitionsRequest,
        context: &CallContext,
    ) -> Result<v1::DescribePartitionsResponse, Failure> {
        self.node.check_formed()?;
        let topic = self.router.find_topic(&request.topic, context).await?;
        let wanted = all_partitions(&topic);
        let asks = wanted.iter().map(|found| self.describe(found, context));
        let partitions = ask_each(asks).await;
        let compression = match request.sample_compression {
            true => Box::pin(self.sample_compression(&wanted, &partitions, context)).await,
            false => None,
        };
        Ok(v1::DescribePartitionsResponse {
            partitions,
            compression,
        })
    }

    async fn describe(&self, found: &Found, context: &CallContext) -> v1::PartitionDescription {
        let nodes = found.nodes();
        let asks = nodes
            .iter()
            .map(|node| self.details_at(found, *node, context));
        let states = join_all(asks).await;
        // The newest epoch knows best who leads.
        let best = states
            .iter()
            .flatten()
            .filter(|state| state.leader != 0)
            .max_by_key(|state| state.epoch);
        let last_leader = best.map_or(0, |state| state.leader);
        let has_majority = self
            .node
            .reaches_majority_of(&self.node.controller(), found.partition());
        let leader_node = if has_majority { last_leader } else { 0 };
        let replicas = found.partition().replicas.iter().zip(&states);
        let mut description = v1::PartitionDescription {
            index: found.index,
            partition_id: found.group().0,
            leader_node,
            leader_epoch: best.map_or(0, |state| state.epoch),
            replicas: replicas
                .map(|(replica, state)| {
                    describe_replica(replica.replica_id, replica.node_id, state)
                })
                .collect(),
            ..v1::PartitionDescription::default()
        };
        let leads = nodes
            .iter()
            .zip(&states)
            .find(|(node, _)| node.0 == last_leader);
        if let Some((_, Ok(leader))) = leads {
            describe_log(&mut description, leader);
        }
        self.note_full_disks(&mut description);
        if may_have_history(found) {
            let replicas = description.replicas.iter_mut().filter(|one| one.reachable);
            let asks = Vec::from_iter(replicas.map(|one| self.add_history(found, one, context)));
            join_all(asks).await;
            let leader = description
                .replicas
                .iter()
                .find(|one| one.node_id == last_leader);
            if let Some(history) = leader.and_then(|one| one.history.as_ref()) {
                (description.remote_bytes, description.upload_lag_bytes) =
                    (history.remote_bytes, history.upload_lag_bytes);
            }
        }
        description
    }

    /// A replica that lacks history files gets an error, so that nobody takes it for caught up.
    async fn add_history(
        &self,
        found: &Found,
        replica: &mut v1::ReplicaDescription,
        context: &CallContext,
    ) {
        match self
            .history_at(found, NodeId(replica.node_id), context)
            .await
        {
            Ok(history) => replica.history = history,
            Err(failure) => replica.error = failure.to_string(),
        }
        if let Some(history) = replica.history.as_ref().filter(|at| at.missing_files > 0) {
            replica.error.clone_from(&history.problem);
        }
    }

    /// Reports an error for each reachable replica that lags because its disk is full.
    fn note_full_disks(&self, description: &mut v1::PartitionDescription) {
        let end = description.commit_offset;
        for replica in &mut description.replicas {
            let room = self.room.of(self.node.node_id(), NodeId(replica.node_id));
            let lags = replica.reachable && replica.end_offset < end;
            let is_well = replica.error.is_empty() && replica.damaged.is_empty();
            if is_well && lags && room.level == SpaceLevel::Full {
                replica.error = "out of disk space".to_owned();
            }
        }
    }

    async fn details_at(
        &self,
        found: &Found,
        node: NodeId,
        context: &CallContext,
    ) -> Result<ReplicaState, Failure> {
        let query = ReplicaQuery {
            partition_id: found.group().0,
            upto: 0,
            leader_only: false,
            details: true,
        };
        if node == self.node.node_id() {
            return self.state_here(&query, context).await;
        }
        self.router.describe_at(node, query, context).await
    }

    /// The state of a local replica. Only a leader adds the details.
    pub(crate) async fn state_here(
        &self,
        query: &ReplicaQuery,
        context: &CallContext,
    ) -> Result<ReplicaState, Failure> {
        let (group, deadline) = (GroupId(query.partition_id), context.deadline);
        let replica = self.node.open_replica(group)?;
        if query.leader_only {
            let state = self.router.leader_state(replica, Op::Describe, deadline);
            return state.await;
        }
        // The slow lookup goes first, so that the offsets are no older than the details.
        let details = match query.details && replica.is_leader() {
            true => Some(self.details(group, replica.as_ref()).await),
            false => None,
        };
        Ok(ReplicaState {
            details,
            ..state_of(replica.as_ref())
        })
    }

    async fn details(&self, group: GroupId, replica: &dyn Replica) -> ReplicaDetails {
        let log = replica.offsets();
        let oldest_us = match log.start < log.commit {
            true => replica.stamp_at(log.start).await,
            false => Ok(None),
        };
        let state = self.node.controller();
        let topic = self.node.partition_index.find(&state, group);
        let retention = topic.map_or_else(Default::default, |(topic, index)| {
            (
                Retention::of(&topic.settings),
                SourceRules::of(&state, (topic, index), replica),
            )
        });
        let now = self.retention.now(self.clock.as_ref());
        let look = self
            .retention
            .look_as_source(group, replica, retention, now)
            .await;
        let next = look.map_or_else(
            |error| NextDeletion {
                why_not: format!("the log can't be inspected: {error}"),
                ..NextDeletion::default()
            },
            |decision| decision.next,
        );
        let unconfirmed = self.node.duties.unconfirmed.why(group);
        ReplicaDetails {
            // What can't be read is told by what is served and by the scrub, not here.
            oldest_us: oldest_us.unwrap_or_default(),
            next_upto: next.up_to_offset,
            next_bytes: next.bytes,
            next_due_us: next.due_us,
            next_bytes_missing: next.bytes_missing,
            next_why_not: unconfirmed.unwrap_or(next.why_not),
        }
    }
}

fn describe_log(description: &mut v1::PartitionDescription, leader: &ReplicaState) {
    description.start_offset = leader.start;
    description.commit_offset = leader.commit;
    description.end_offset = leader.end;
    description.bytes = leader.bytes;
    description.segments = leader.segments;
    let Some(details) = &leader.details else {
        return;
    };
    description.oldest_timestamp_us = details.oldest_us;
    description.next_deletion = Some(v1::NextDeletion {
        up_to_offset: details.next_upto,
        bytes: details.next_bytes,
        due_timestamp_us: details.next_due_us,
        bytes_missing: details.next_bytes_missing,
        why_not: details.next_why_not.clone(),
    });
}

fn describe_replica(
    replica_id: u64,
    node_id: u64,
    state: &Result<ReplicaState, Failure>,
) -> v1::ReplicaDescription {
    let unknown = v1::ReplicaDescription {
        replica_id,
        node_id,
        ..v1::ReplicaDescription::default()
    };
    match state {
        Ok(state) => v1::ReplicaDescription {
            reachable: true,
            start_offset: state.start,
            commit_offset: state.commit,
            end_offset: state.end,
            synced_offset: state.synced,
            bytes: state.bytes,
            segments: state.segments,
            damaged: state.damaged.iter().map(damaged_range).collect(),
            ..unknown
        },
        Err(failure) => v1::ReplicaDescription {
            reachable: false,
            error: failure.to_string(),
            ..unknown
        },
    }
}

fn damaged_range(range: &DamageWire) -> v1::DamagedRange {
    v1::DamagedRange {
        from_offset: range.from_offset,
        to_offset: range.to_offset,
        found: range.found.clone(),
    }
}
