//! The services of the public contract, over [`Core`]; what carries batches to readers is in `readers`.

use super::{accept::Arrival, deadline};
use crate::{
    config::DEFAULT_LISTENER,
    core::{Core, batch_size::SizeLimit},
    failure::{Failure, Reason},
    request::CallContext,
    request::Caller,
};
use futures_util::{Stream, StreamExt};
use imprint_proto::v1::{
    self, admin_service_server::AdminService, group_service_server::GroupService,
    log_service_server::LogService,
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status, Streaming, codegen::BoxStream};

/// `imprint.v1.LogService`.
pub(super) struct Log(pub Arc<Core>);

/// `imprint.v1.AdminService`.
pub(super) struct Admin(pub Arc<Core>);

/// `imprint.v1.GroupService`.
pub(super) struct Groups(pub Arc<Core>);

/// Name of the listener that a call came in on.
fn listener<T>(request: &Request<T>) -> Arc<str> {
    let arrival = request.extensions().get::<Arrival>();
    arrival.map_or_else(|| DEFAULT_LISTENER.into(), |a| Arc::clone(&a.listener))
}

/// Takes a request apart: how it arrived, and what it asks for.
pub(super) fn open<T>(core: &Core, request: Request<T>, wait: Duration) -> (CallContext, T) {
    let timeout = deadline::timeout(request.metadata(), core.limits(), wait);
    // `timeout` already accounts for the client's deadline.
    let caller = Caller {
        ends: None,
        ..caller(&request)
    };
    (caller.context(timeout), request.into_inner())
}

/// Who sent a request or opened a stream.
pub(super) fn caller<T>(request: &Request<T>) -> Caller {
    let arrival = request.extensions().get::<Arrival>();
    let timeout = deadline::requested(request.metadata());
    Caller {
        listener: listener(request),
        connection: arrival.map(|arrival| Arc::clone(&arrival.connection)),
        ends: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
    }
}

/// The messages of a stream; one that can't be read is the client's mistake.
pub(super) fn messages<T: 'static>(
    request: Request<Streaming<T>>,
    batch_limit: Option<SizeLimit>,
) -> impl Stream<Item = Result<T, Failure>> + Send + Unpin + 'static
where
    Streaming<T>: Send,
{
    let messages = request.into_inner();
    messages.map(move |message| message.map_err(|status| undecodable(&status, batch_limit)))
}

/// The codes with which tonic's decoder refuses a message that is too large, before and after decompression.
pub(super) fn is_size_limit(code: Code) -> bool {
    matches!(code, Code::OutOfRange | Code::ResourceExhausted)
}

/// Why tonic could not decode a request. `batch_limit` is set for the calls that carry a batch.
pub(super) fn undecodable(status: &Status, batch_limit: Option<SizeLimit>) -> Failure {
    let Some(limit) = batch_limit.filter(|_| is_size_limit(status.code())) else {
        return Failure::new(Reason::InvalidArgument, status.message());
    };
    limit.refusal("batch", "too large to read")
}

impl Core {
    /// A failure as a client of that listener hears it.
    pub(super) fn status_of(&self, failure: Failure, listener: &str) -> Status {
        self.metrics().error(failure.reason_name());
        let state = self.controller();
        failure.into_status(|node| state.client_address(node, listener))
    }
}

/// Writes a result for the client.
pub(super) fn answer<T>(
    core: &Core,
    context: &CallContext,
    result: Result<T, Failure>,
) -> Result<Response<T>, Status> {
    let status = |failure| core.status_of(failure, &context.listener);
    result.map(Response::new).map_err(status)
}

macro_rules! method {
    ($core:expr, $request:expr, $method:ident) => {
        method!($core, $request, $method, Duration::ZERO)
    };
    ($core:expr, $request:expr, $method:ident, $wait:expr) => {{
        let (context, request) = open(&$core, $request, $wait);
        let result = $core.$method(request, &context).await;
        answer(&$core, &context, result)
    }};
}

#[tonic::async_trait]
impl LogService for Log {
    async fn send(
        &self,
        request: Request<v1::SendRequest>,
    ) -> Result<Response<v1::SendResponse>, Status> {
        method!(self.0, request, send)
    }

    async fn get_offsets(
        &self,
        request: Request<v1::GetOffsetsRequest>,
    ) -> Result<Response<v1::GetOffsetsResponse>, Status> {
        method!(self.0, request, get_offsets)
    }

    async fn init_producer(
        &self,
        request: Request<v1::InitProducerRequest>,
    ) -> Result<Response<v1::InitProducerResponse>, Status> {
        method!(self.0, request, init_producer)
    }

    async fn send_text(
        &self,
        request: Request<v1::SendTextRequest>,
    ) -> Result<Response<v1::SendResponse>, Status> {
        method!(self.0, request, send_text)
    }

    async fn poll_text(
        &self,
        request: Request<v1::PollTextRequest>,
    ) -> Result<Response<v1::PollTextResponse>, Status> {
        let wait = Duration::from_millis(u64::from(request.get_ref().max_wait_ms));
        method!(self.0, request, poll_text, wait)
    }

    async fn send_stream(
        &self,
        request: Request<Streaming<v1::SendStreamRequest>>,
    ) -> Result<Response<BoxStream<v1::SendStreamResponse>>, Status> {
        let caller = caller(&request);
        let listener = Arc::clone(&caller.listener);
        let core = Arc::clone(&self.0);
        let status = move |failure| core.status_of(failure, &listener);
        let requests = messages(request, Some(self.0.node.batch_sizes.ceiling));
        match self.0.send_stream(requests, caller) {
            Ok(answers) => Ok(Response::new(
                answers.map(move |answer| answer.map_err(&status)).boxed(),
            )),
            Err(failure) => Err(status(failure)),
        }
    }

    async fn offset_for_epoch(
        &self,
        request: Request<v1::OffsetForEpochRequest>,
    ) -> Result<Response<v1::OffsetForEpochResponse>, Status> {
        method!(self.0, request, offset_for_epoch)
    }

    async fn offset_for_time(
        &self,
        request: Request<v1::OffsetForTimeRequest>,
    ) -> Result<Response<v1::OffsetForTimeResponse>, Status> {
        method!(self.0, request, offset_for_time)
    }
}

/// Creating a topic and comparing replicas take longer than other calls.
const LONG: Duration = Duration::from_secs(25);

#[tonic::async_trait]
impl AdminService for Admin {
    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::CreateTopicResponse>, Status> {
        method!(self.0, request, create_topic, LONG)
    }

    async fn get_topic(
        &self,
        request: Request<v1::GetTopicRequest>,
    ) -> Result<Response<v1::GetTopicResponse>, Status> {
        method!(self.0, request, get_topic)
    }

    async fn list_topics(
        &self,
        request: Request<v1::ListTopicsRequest>,
    ) -> Result<Response<v1::ListTopicsResponse>, Status> {
        method!(self.0, request, list_topics)
    }

    async fn update_topic(
        &self,
        request: Request<v1::UpdateTopicRequest>,
    ) -> Result<Response<v1::UpdateTopicResponse>, Status> {
        method!(self.0, request, update_topic)
    }

    async fn trim_partition(
        &self,
        request: Request<v1::TrimPartitionRequest>,
    ) -> Result<Response<v1::TrimPartitionResponse>, Status> {
        method!(self.0, request, trim_partition)
    }

    async fn trim_topic(
        &self,
        request: Request<v1::TrimTopicRequest>,
    ) -> Result<Response<v1::TrimTopicResponse>, Status> {
        method!(self.0, request, trim_topic)
    }

    async fn get_features(
        &self,
        request: Request<v1::GetFeaturesRequest>,
    ) -> Result<Response<v1::FeaturesStatus>, Status> {
        method!(self.0, request, get_features)
    }

    async fn set_feature(
        &self,
        request: Request<v1::SetFeatureRequest>,
    ) -> Result<Response<v1::FeaturesStatus>, Status> {
        method!(self.0, request, set_feature)
    }

    async fn replace_volume(
        &self,
        request: Request<v1::ReplaceVolumeRequest>,
    ) -> Result<Response<v1::ReplaceVolumeResponse>, Status> {
        method!(self.0, request, replace_volume)
    }

    async fn delete_topic(
        &self,
        request: Request<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        method!(self.0, request, delete_topic)
    }

    async fn describe_partitions(
        &self,
        request: Request<v1::DescribePartitionsRequest>,
    ) -> Result<Response<v1::DescribePartitionsResponse>, Status> {
        method!(self.0, request, describe_partitions)
    }

    async fn get_status(
        &self,
        request: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Status> {
        let (context, _) = open(&self.0, request, Duration::ZERO);
        Ok(Response::new(self.0.status_for(&context)))
    }

    async fn get_limits(
        &self,
        _request: Request<v1::GetLimitsRequest>,
    ) -> Result<Response<v1::GetLimitsResponse>, Status> {
        Ok(Response::new(self.0.get_limits()))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Result<Response<v1::VerifyResponse>, Status> {
        method!(self.0, request, verify, LONG)
    }
}

#[tonic::async_trait]
impl GroupService for Groups {
    async fn join(
        &self,
        request: Request<v1::JoinGroupRequest>,
    ) -> Result<Response<v1::GroupAssignment>, Status> {
        method!(self.0, request, join_group, LONG)
    }

    async fn heartbeat(
        &self,
        request: Request<v1::GroupHeartbeatRequest>,
    ) -> Result<Response<v1::GroupAssignment>, Status> {
        let wait = Duration::from_millis(u64::from(request.get_ref().max_wait_ms));
        method!(self.0, request, group_heartbeat, wait)
    }

    async fn leave(
        &self,
        request: Request<v1::LeaveGroupRequest>,
    ) -> Result<Response<v1::LeaveGroupResponse>, Status> {
        method!(self.0, request, leave_group)
    }

    async fn commit(
        &self,
        request: Request<v1::CommitOffsetsRequest>,
    ) -> Result<Response<v1::CommitOffsetsResponse>, Status> {
        method!(self.0, request, commit_offsets)
    }

    async fn fetch(
        &self,
        request: Request<v1::FetchOffsetsRequest>,
    ) -> Result<Response<v1::FetchOffsetsResponse>, Status> {
        method!(self.0, request, fetch_offsets)
    }

    async fn list(
        &self,
        request: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsResponse>, Status> {
        method!(self.0, request, list_groups)
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeGroupRequest>,
    ) -> Result<Response<v1::GroupDescription>, Status> {
        method!(self.0, request, describe_group)
    }

    async fn seek(
        &self,
        request: Request<v1::SeekGroupRequest>,
    ) -> Result<Response<v1::SeekGroupResponse>, Status> {
        method!(self.0, request, seek_group)
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupResponse>, Status> {
        method!(self.0, request, delete_group)
    }
}
