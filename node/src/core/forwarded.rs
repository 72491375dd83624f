//! The receiving side of forwarded calls: the same methods, on the node that was asked.

use super::{Core, routing::query::state_of};
use crate::{
    failure::{Failure, Reason},
    forward::{
        ForwardReply,
        internal::Op,
        ops::{ContentsQuery, PlaceQuery, ReplicaQuery},
        wire::Forwarded,
    },
    request_context::CallContext,
};
use bytes::Bytes;
use imprint_proto::{envelope, ids::GroupId, v1};
use prost::Message;
use std::sync::Arc;

impl Core {
    /// Serves a request that another node forwarded; the parts are the bytes of the reply.
    pub(crate) async fn serve_forwarded(self: Arc<Self>, request: Forwarded) -> Vec<Bytes> {
        let result = match request {
            Forwarded {
                op: Some(op),
                context,
                ..
            } if context.left().is_zero() => Err(Failure::new(
                Reason::DeadlineExceeded,
                format!(
                    "the deadline passed before node {} handled a forwarded {}",
                    self.node.node_id(),
                    op.label()
                ),
            )),
            Forwarded {
                op: Some(op),
                context,
                body,
            } => self.carry_out(op, body, &context).await,
            Forwarded { op: None, .. } => Err(Failure::new(
                Reason::Unsupported,
                format!(
                    "node {} does not support this operation",
                    self.node.node_id()
                ),
            )),
        };
        ForwardReply(result).encode()
    }

    async fn carry_out(
        self: &Arc<Self>,
        op: Op,
        body: Bytes,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        let unreadable = |error: &dyn std::fmt::Display| {
            Failure::internal(format!("a forwarded {} can't be read: {error}", op.label()))
        };
        match op {
            Op::Send => {
                let request = v1::SendRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                let answer = self.produce.send(request, context).await?;
                Ok(answer.encode_to_vec().into())
            }
            Op::Poll => {
                let request = v1::PollRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                let answer = self.fetch.poll(request, context).await?;
                Ok(answer.encode_to_vec().into())
            }
            Op::Trim => {
                let request = v1::TrimPartitionRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                let answer = self.admin.trim_partition(request, context).await?;
                Ok(answer.encode_to_vec().into())
            }
            Op::Compact => {
                let request = v1::CompactTopicRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                let reply = Box::pin(self.admin.compact_forwarded(request, context)).await?;
                Ok(reply.encode_to_vec().into())
            }
            Op::GiveUpHistory => {
                let request = v1::GiveUpHistoryRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                let reply = Box::pin(self.admin.give_up_history(request, context)).await?;
                Ok(reply.encode_to_vec().into())
            }
            Op::ProbeBucket => {
                let probe = envelope::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&v1::SetTieringRequest::default(), context)
                    .await?;
                Box::pin(self.admin.probe_here(&probe, context)).await?;
                Ok(Bytes::new())
            }
            Op::PurgeObjects => {
                let purge = envelope::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&v1::PurgeTieringRequest::default(), context)
                    .await?;
                let reply = Box::pin(self.admin.purge_here(&purge, context)).await?;
                Ok(reply.encode_to_vec().into())
            }
            Op::VerifyObjects => {
                let request = v1::VerifyObjectsRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                let reply = Box::pin(self.admin.verify_objects(request, context)).await?;
                Ok(reply.encode_to_vec().into())
            }
            Op::OffsetForEpoch => {
                let request =
                    v1::OffsetForEpochRequest::decode(body).map_err(|e| unreadable(&e))?;
                let answer = self.fetch.offset_for_epoch(request, context).await?;
                Ok(answer.encode_to_vec().into())
            }
            Op::OffsetForTime => {
                let request = v1::OffsetForTimeRequest::decode(body).map_err(|e| unreadable(&e))?;
                let answer = self.fetch.offset_for_time_here(request, context).await?;
                Ok(answer.encode_to_vec().into())
            }
            Op::Control => self.control_here(body, context).await,
            Op::Group => {
                let call = envelope::decode(body).map_err(|e| unreadable(&e))?;
                self.coordinator.group_call_here(call, context).await
            }
            Op::Contents => {
                let query: ContentsQuery = envelope::decode(body).map_err(|e| unreadable(&e))?;
                let replica = self.node.open_replica(GroupId(query.partition_id))?;
                let offsets = query.from..query.upto;
                let digest = self.admin.contents_here(replica.as_ref(), offsets).await?;
                Ok(digest.encode_to_vec().into())
            }
            Op::Place => {
                let query: PlaceQuery = envelope::decode(body).map_err(|e| unreadable(&e))?;
                let replica = self.node.open_replica(GroupId(query.partition_id))?;
                let place = self.router.place_here(replica, &query, context).await?;
                Ok(envelope::encode(&place))
            }
            Op::Join => Box::pin(self.membership.register_for(body, context)).await,
            Op::MoveProgress => Ok(self.membership.encode_progress()),
            Op::Transaction => {
                let call = envelope::decode(body).map_err(|e| unreadable(&e))?;
                Box::pin(self.transactions.serve(&call, context)).await
            }
            Op::Queue => {
                let call = envelope::decode(body).map_err(|e| unreadable(&e))?;
                Box::pin(self.queues.serve(&call, context)).await
            }
            Op::VerifyTransaction => {
                let query = envelope::decode(body).map_err(|e| unreadable(&e))?;
                self.transactions
                    .verifier
                    .verify_here(&query, context)
                    .await
            }
            Op::AbortProducer => {
                let query = envelope::decode(body).map_err(|e| unreadable(&e))?;
                Box::pin(self.transactions.abort_here(&query, context)).await
            }
            Op::RestoreBatches => {
                let request =
                    v1::RestoreBatchesRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                let reply = Box::pin(self.backups().restore_batches(request, context)).await?;
                Ok(reply.encode_to_vec().into())
            }
            Op::PauseCompaction => {
                let request =
                    v1::PauseCompactionRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                let reply = Box::pin(self.backups().pause_compaction(request, context)).await?;
                Ok(reply.encode_to_vec().into())
            }
            Op::Report => Ok(envelope::encode(&self.operations.report())),
            Op::Activity => Ok(envelope::encode(&self.activity())),
            Op::DescribeNode => {
                let request = v1::DescribeNodeRequest::decode(body).map_err(|e| unreadable(&e))?;
                self.check_forwarded(&request, context).await?;
                Ok(self
                    .describe_self(&request, context)?
                    .encode_to_vec()
                    .into())
            }
            Op::TransferLeader => {
                let transfer = envelope::decode(body).map_err(|e| unreadable(&e))?;
                Box::pin(self.operations.transfer_here(transfer, context)).await?;
                Ok(Bytes::new())
            }
            Op::Describe | Op::ReadIndex | Op::Digest | Op::History => {
                let query: ReplicaQuery = envelope::decode(body).map_err(|e| unreadable(&e))?;
                self.answer_query(op, &query, context).await
            }
        }
    }

    async fn control_here(&self, command: Bytes, context: &CallContext) -> Result<Bytes, Failure> {
        self.node.check_formed()?;
        let replica = self.node.open_replica(super::CONTROLLER)?;
        self.control.command_here(replica, command, context).await
    }

    async fn answer_query(
        &self,
        op: Op,
        query: &ReplicaQuery,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        let replica = self.node.open_replica(GroupId(query.partition_id))?;
        match op {
            Op::Digest => {
                let digest = self
                    .admin
                    .digest_here(replica.as_ref(), query.upto, context.deadline)
                    .await?;
                Ok(digest.encode_to_vec().into())
            }
            Op::History => {
                let history = self
                    .admin
                    .history_here(GroupId(query.partition_id), replica.as_ref());
                Ok(history.encode_to_vec().into())
            }
            _ if op == Op::ReadIndex || query.leader_only => {
                let state = self
                    .router
                    .leader_state(replica, op, context.deadline)
                    .await?;
                Ok(envelope::encode(&state))
            }
            _ if query.details => {
                let group = GroupId(query.partition_id);
                let state = self.admin.detailed_state(group, replica.as_ref()).await;
                Ok(envelope::encode(&state))
            }
            _ => Ok(envelope::encode(&state_of(replica.as_ref()))),
        }
    }
}
