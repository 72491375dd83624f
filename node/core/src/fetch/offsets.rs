//! Offset lookups: the bounds of a log, the end of a leader epoch, and the offset for a timestamp.

use super::Fetch;
use crate::{
    forwarded,
    routing::{
        leader::{Effect, linearize_failure, read_failure_at},
        lookup::Found,
        query::QUESTIONS_AT_A_TIME,
    },
};
use futures_util::{StreamExt, TryStreamExt, stream};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{backend::Replica, forward::calls::Op};
use imprint_proto::{
    ids::NodeId,
    v1::{self, position::At},
};
use std::sync::Arc;

impl Fetch {
    /// The end offset of a leader epoch. Leadership is confirmed first, since a deposed leader's log end may be outdated.
    pub async fn offset_for_epoch(
        &self,
        request: v1::OffsetForEpochRequest,
        context: &CallContext,
    ) -> Result<v1::OffsetForEpochResponse, Failure> {
        self.node.check_formed()?;
        let found = self
            .router
            .find(&request.topic, request.partition, context)
            .await?;
        let local = |replica: Arc<dyn Replica>| async move {
            let confirmed = replica.linearize(context.deadline).await;
            confirmed.map_err(linearize_failure)?;
            let (epoch, end_offset) = replica.end_of_epoch(request.epoch);
            Ok(v1::OffsetForEpochResponse { epoch, end_offset })
        };
        let leader = self.router.leader(&found, Effect::Reads, context);
        let call = forwarded::offset_for_epoch(&request);
        leader.call(call, local).await
    }

    /// The first offsets stamped at or after a time, from any replica that has them. Where one has nothing as late, the leader is
    /// asked: a replica that lags would take its own end for the log's.
    pub async fn offset_for_time(
        &self,
        request: v1::OffsetForTimeRequest,
        context: &CallContext,
    ) -> Result<v1::OffsetForTimeResponse, Failure> {
        let wanted = self
            .router
            .chosen_partitions(&request.topic, &request.partitions, context)
            .await?;
        let time = request.timestamp_us;
        let asks: Vec<_> = wanted
            .iter()
            .map(|found| self.time_of(found, time, context))
            .collect();
        let answers = stream::iter(asks).buffered(QUESTIONS_AT_A_TIME);
        Ok(v1::OffsetForTimeResponse {
            offsets: answers.try_collect().await?,
        })
    }

    /// As [`Fetch::offset_for_time`], from this node's replicas alone.
    pub(crate) async fn offset_for_time_here(
        &self,
        request: v1::OffsetForTimeRequest,
        context: &CallContext,
    ) -> Result<v1::OffsetForTimeResponse, Failure> {
        let wanted = self
            .router
            .chosen_partitions(&request.topic, &request.partitions, context)
            .await?;
        let mut offsets = Vec::with_capacity(wanted.len());
        for found in &wanted {
            offsets.push(self.time_here(found, request.timestamp_us).await?);
        }
        Ok(v1::OffsetForTimeResponse { offsets })
    }

    async fn time_of(
        &self,
        found: &Found,
        timestamp_us: u64,
        context: &CallContext,
    ) -> Result<v1::TimeOffset, Failure> {
        let at = move |node| self.time_at(node, found, timestamp_us, context);
        let near = self.read_anywhere(found, None, context, at).await?;
        if near.found {
            return Ok(near);
        }
        let position = v1::Position {
            at: Some(At::TimestampUs(timestamp_us)),
        };
        let place = self.router.place_of(found, position, true, context).await?;
        Ok(v1::TimeOffset {
            partition: found.index,
            offset: place.offset,
            found: place.offset < place.commit,
        })
    }

    async fn time_at(
        &self,
        node: NodeId,
        found: &Found,
        timestamp_us: u64,
        context: &CallContext,
    ) -> Result<v1::TimeOffset, Failure> {
        if node == self.node.node_id() {
            return self.time_here(found, timestamp_us).await;
        }
        let request = v1::OffsetForTimeRequest {
            topic: found.topic.name.clone(),
            partitions: vec![found.index],
            timestamp_us,
        };
        let call = forwarded::offset_for_time(&request);
        let answer = self.router.query(node, call, context).await?;
        let missing = || Failure::new(Reason::Internal, format!("node {node} returned no offset"));
        answer.offsets.into_iter().next().ok_or_else(missing)
    }

    async fn time_here(&self, found: &Found, timestamp_us: u64) -> Result<v1::TimeOffset, Failure> {
        let replica = self.node.open_replica(found.group())?;
        // Read first: a search that finds nothing returns the log's end, where an older batch may be committed meanwhile.
        let commit = replica.offsets().commit;
        let offset = replica.offset_for_time(timestamp_us).await;
        let log = replica.offsets();
        let offset = offset.map_err(|error| read_failure_at(replica.as_ref(), log.start, error))?;
        Ok(v1::TimeOffset {
            partition: found.index,
            offset: offset.clamp(log.start, commit.max(log.start)),
            found: offset < commit,
        })
    }

    /// Start, high watermark and end of partitions.
    pub async fn get_offsets(
        &self,
        request: v1::GetOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::GetOffsetsResponse, Failure> {
        let wanted = self
            .router
            .chosen_partitions(&request.topic, &request.partitions, context)
            .await?;
        let asks: Vec<_> = wanted
            .iter()
            .map(|found| self.offsets_of(found, request.at_node, context))
            .collect();
        let answers: Vec<_> = stream::iter(asks)
            .buffered(QUESTIONS_AT_A_TIME)
            .collect()
            .await;
        Ok(v1::GetOffsetsResponse {
            partitions: answers.into_iter().collect::<Result<_, _>>()?,
        })
    }

    async fn offsets_of(
        &self,
        found: &Found,
        at_node: Option<u64>,
        context: &CallContext,
    ) -> Result<v1::PartitionOffsets, Failure> {
        let state = match at_node.map(NodeId) {
            Some(node) => {
                found.check_replica_at(node)?;
                self.router.state_at(found, node, context).await?
            }
            None => {
                self.router
                    .describe_at_leader(found.group(), &found.nodes(), context, Op::Describe)
                    .await?
            }
        };
        Ok(v1::PartitionOffsets {
            partition: found.index,
            start_offset: state.start,
            commit_offset: state.commit,
            end_offset: state.end,
            open_transaction: None,
        })
    }
}
