//! A server that keeps batches in memory and fails on command, on a real socket of this machine.

pub mod groups;
pub mod producing;
pub mod reading;

use bytes::{Bytes, BytesMut};
use imprint_client::v1;
use imprint_proto::batch::{AdmittedBatch, StampedBatch};
use imprint_proto::limits::BatchLimits;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Server;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_types::{ErrorDetails, StatusExt};
use v1::admin_service_server::{AdminService, AdminServiceServer};
use v1::group_service_server::GroupServiceServer;
use v1::log_service_server::{LogService, LogServiceServer};

/// The partition id that every topic's only partition has.
pub const PARTITION_ID: u64 = 7;

/// What a call meets.
pub enum Fault {
    /// It is refused.
    Refuse(Status),
    /// A send is stored, and the answer is lost in this way.
    StoreThen(Status),
    /// It is never answered.
    Silence,
    /// On a stream: it is stored, and so is what follows, but nothing is answered any more.
    Mute,
}

/// The log that all fake servers of a test share.
#[derive(Default)]
pub struct Log {
    pub batches: Vec<StampedBatch>,
    pub start_offset: u64,
    pub next_offset: u64,
    /// Leader epochs and where they begin; none: nothing is said of epochs.
    pub epochs: Vec<(u64, u64)>,
    pub subscriptions: reading::Subscriptions,
    pub groups: groups::Coordinator,
    pub news: reading::News,
    pub account: producing::Account,
    /// Larger batches are refused, without a word of the limit.
    pub max_batch_bytes: Option<usize>,
    /// What `GetStatus` reports.
    pub nodes: Vec<v1::NodeStatus>,
    /// The node whose replica gives nothing and has not heard of a leader.
    pub cut_off: Option<u64>,
    /// Packed batches that were expanded for a reader.
    pub expanded_batches: u32,
    /// Packed batches are served in an encoding that this release does not know.
    pub later_encoding: bool,
}

/// One fake server.
pub struct Fake {
    pub address: String,
    pub state: Arc<State>,
    /// Its own, so that stopping it closes the connections too.
    runtime: Option<Runtime>,
}

pub struct State {
    node_id: u64,
    address: String,
    log: Arc<Mutex<Log>>,
    script: Mutex<VecDeque<Fault>>,
    pub calls: Mutex<u64>,
    /// Streams of batches opened.
    pub streams: Mutex<u64>,
    /// What the batches on them meet.
    pub obstacles: Mutex<producing::Obstacles>,
    /// Where sends are said to have been served.
    pub leader: Mutex<Option<String>>,
    /// How many partitions every topic has. All hold the same.
    pub partitions: Mutex<u32>,
}

impl Fake {
    pub async fn start(node_id: u64, log: &Arc<Mutex<Log>>) -> Fake {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address: SocketAddr = listener.local_addr().unwrap();
        let state = Arc::new(State {
            node_id,
            address: address.to_string(),
            log: Arc::clone(log),
            script: Mutex::default(),
            calls: Mutex::default(),
            streams: Mutex::default(),
            obstacles: Mutex::default(),
            leader: Mutex::default(),
            partitions: Mutex::new(1),
        });
        let service = Service(Arc::clone(&state));
        let serving = Server::builder()
            .add_service(LogServiceServer::new(service.clone()))
            .add_service(GroupServiceServer::new(service.clone()))
            .add_service(AdminServiceServer::new(service));
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let listener = listener.into_std().unwrap();
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            let incoming = TcpListenerStream::new(listener);
            serving.serve_with_incoming(incoming).await.unwrap();
        });
        Fake {
            address: address.to_string(),
            state,
            runtime: Some(runtime),
        }
    }

    /// The next calls meet these, one each.
    pub fn script(&self, faults: impl IntoIterator<Item = Fault>) {
        self.state.script.lock().unwrap().extend(faults);
    }

    pub fn calls(&self) -> u64 {
        *self.state.calls.lock().unwrap()
    }

    /// The next batches on streams meet these, one each.
    pub fn script_batches(&self, faults: impl IntoIterator<Item = Fault>) {
        self.state.obstacles.lock().unwrap().script(faults);
    }

    /// Blocks the server's only thread, with its connections open, until the result is dropped.
    pub fn freeze(&self) -> impl Sized + use<> {
        let (thaw, thawed) = std::sync::mpsc::sync_channel(0);
        let frozen = async move { while thawed.recv().is_ok() {} };
        self.runtime.as_ref().unwrap().spawn(frozen);
        thaw.send(()).unwrap();
        thaw
    }

    pub fn streams(&self) -> u64 {
        *self.state.streams.lock().unwrap()
    }
}

impl Drop for Fake {
    /// Stops serving and closes every connection.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // A runtime may not wait for its end inside another one.
            let ended = std::thread::spawn(move || drop(runtime)).join();
            assert!(ended.is_ok() || std::thread::panicking());
        }
    }
}

/// A refusal with a reason, as servers give it.
pub fn refusal(code: Code, reason: &str) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert("imprint-reason", reason.parse().unwrap());
    Status::with_metadata(code, format!("refused: {reason}"), metadata)
}

/// The same with a leader's address.
pub fn refusal_naming(code: Code, reason: &str, leader: &str) -> Status {
    let mut status = refusal(code, reason);
    let metadata = status.metadata_mut();
    metadata.insert("imprint-leader-address", leader.parse().unwrap());
    status
}

/// A refusal that says when to come again.
pub fn overload(delay: Duration) -> Status {
    let status = refusal(Code::ResourceExhausted, "OVERLOADED_BYTES");
    let details = ErrorDetails::with_retry_info(Some(delay));
    Status::with_error_details_and_metadata(
        status.code(),
        status.message(),
        details,
        status.metadata().clone(),
    )
}

#[derive(Clone)]
pub struct Service(Arc<State>);

impl Service {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.log.lock().unwrap()
    }

    fn next_fault(&self) -> Option<Fault> {
        *self.0.calls.lock().unwrap() += 1;
        self.0.script.lock().unwrap().pop_front()
    }

    async fn obstacle(&self) -> Result<(), Status> {
        match self.next_fault() {
            None => Ok(()),
            Some(Fault::Refuse(status) | Fault::StoreThen(status)) => Err(status),
            Some(Fault::Silence | Fault::Mute) => std::future::pending().await,
        }
    }

    fn store(&self, request: &v1::SendRequest) -> Result<v1::SendResponse, Status> {
        let limits = BatchLimits::default();
        let admitted = AdmittedBatch::admit(request.batch.clone(), PARTITION_ID, &limits)
            .map_err(|(error, _)| Status::invalid_argument(error.to_string()))?;
        let mut log = self.log();
        if request
            .expected_offset
            .is_some_and(|expected| expected != log.next_offset)
        {
            return Err(refusal(Code::FailedPrecondition, "OFFSET_MISMATCH"));
        }
        if log
            .max_batch_bytes
            .is_some_and(|limit| request.batch.len() > limit)
        {
            return Err(refusal(Code::InvalidArgument, "BATCH_TOO_LARGE"));
        }
        let (producer, messages) = (admitted.producer(), admitted.message_count());
        let before = producer.map(|stamp| log.account.judge(stamp)).transpose()?;
        if let Some(base_offset) = before.flatten() {
            return Ok(v1::SendResponse {
                base_offset,
                last_offset: base_offset + u64::from(messages) - 1,
                served_by: Some(self.leader()),
                duplicate: true,
                ..v1::SendResponse::default()
            });
        }
        let base = log.next_offset;
        if let Some(stamp) = producer {
            log.account.note(stamp, messages, base);
        }
        let stamped = admitted
            .stamp(base, 1_000_000 + base)
            .map_err(|(error, _)| error);
        let stamped = stamped.map_err(|error| Status::internal(error.to_string()))?;
        log.next_offset = stamped.next_offset();
        let reply = v1::SendResponse {
            base_offset: base,
            last_offset: log.next_offset - 1,
            base_timestamp_us: stamped.base_timestamp(),
            leader_epoch: 1,
            durability: 1,
            served_by: Some(self.leader()),
            ..v1::SendResponse::default()
        };
        log.batches.push(stamped);
        log.news.notify_waiters();
        Ok(reply)
    }

    fn leader(&self) -> v1::NodeRef {
        match &*self.0.leader.lock().unwrap() {
            Some(address) => v1::NodeRef {
                node_id: 99,
                address: address.clone(),
            },
            None => self.node(),
        }
    }

    fn node(&self) -> v1::NodeRef {
        v1::NodeRef {
            node_id: self.0.node_id,
            address: self.0.address.clone(),
        }
    }

    fn read(&self, from: u64, request: &v1::PollRequest) -> (Bytes, u64) {
        let (mut bytes, mut next, mut log) = (BytesMut::new(), from, self.log());
        for batch in log.batches.clone() {
            if batch.next_offset() <= from {
                continue;
            }
            if !bytes.is_empty() && bytes.len() as u64 + batch.len() > u64::from(request.max_bytes)
            {
                break;
            }
            if batch.is_packed() && !request.packed {
                log.expanded_batches += 1;
                for piece in batch.expand(from) {
                    bytes.extend_from_slice(&piece.unwrap().to_contiguous());
                }
            } else if batch.is_packed() && log.later_encoding {
                bytes.extend_from_slice(&reading::in_a_later_encoding(&batch));
            } else {
                bytes.extend_from_slice(&batch.to_contiguous());
            }
            next = batch.next_offset();
        }
        (bytes.freeze(), next)
    }
}

impl Service {
    fn answer(&self, request: &v1::PollRequest) -> Result<v1::PollResponse, Status> {
        use v1::position::At;
        let log = self.log();
        let (start, end) = (log.start_offset, log.next_offset);
        drop(log);
        let from = match request.position.and_then(|position| position.at) {
            Some(At::Offset(offset)) => offset,
            Some(At::Last(count)) => end.saturating_sub(count),
            _ => start,
        };
        self.log().check_within(from)?;
        let cut_off = self.log().cut_off == Some(self.0.node_id);
        let (batches, next_offset) = match cut_off {
            true => (Bytes::new(), from),
            false => self.read(from, request),
        };
        let epochs = self.log().epochs_of(from, next_offset);
        Ok(v1::PollResponse {
            batches,
            start_offset: start,
            commit_offset: end,
            end_offset: end,
            next_offset,
            position_offset: from,
            epochs,
            served_by: Some(self.node()),
            staleness_ms: if cut_off { 60_000 } else { 0 },
            ..v1::PollResponse::default()
        })
    }
}

#[tonic::async_trait]
impl LogService for Service {
    async fn send(
        &self,
        request: Request<v1::SendRequest>,
    ) -> Result<Response<v1::SendResponse>, Status> {
        match self.next_fault() {
            None => self.store(request.get_ref()).map(Response::new),
            Some(Fault::Refuse(status)) => Err(status),
            Some(Fault::StoreThen(status)) => {
                self.store(request.get_ref())?;
                Err(status)
            }
            Some(Fault::Silence | Fault::Mute) => std::future::pending().await,
        }
    }

    async fn send_stream(
        &self,
        request: Request<Streaming<v1::SendStreamRequest>>,
    ) -> Result<Response<BoxStream<v1::SendStreamResponse>>, Status> {
        Ok(producing::send_stream(self.clone(), request))
    }

    async fn init_producer(
        &self,
        request: Request<v1::InitProducerRequest>,
    ) -> Result<Response<v1::InitProducerResponse>, Status> {
        self.obstacle().await?;
        Ok(Response::new(self.log().identify(request.get_ref())))
    }

    async fn poll(
        &self,
        request: Request<v1::PollRequest>,
    ) -> Result<Response<v1::PollResponse>, Status> {
        self.obstacle().await?;
        self.answer(request.get_ref()).map(Response::new)
    }

    async fn subscribe(
        &self,
        request: Request<v1::SubscribeRequest>,
    ) -> Result<Response<BoxStream<v1::PollResponse>>, Status> {
        reading::subscribe(self.clone(), request.into_inner())
    }

    async fn offset_for_epoch(
        &self,
        request: Request<v1::OffsetForEpochRequest>,
    ) -> Result<Response<v1::OffsetForEpochResponse>, Status> {
        let epoch = request.into_inner().epoch;
        Ok(Response::new(self.log().end_of_epoch(epoch)))
    }

    async fn get_offsets(
        &self,
        _: Request<v1::GetOffsetsRequest>,
    ) -> Result<Response<v1::GetOffsetsResponse>, Status> {
        self.obstacle().await?;
        let end = self.log().next_offset;
        let only = v1::PartitionOffsets {
            partition: 0,
            start_offset: 0,
            commit_offset: end,
            end_offset: end,
            open_transaction: None,
        };
        let partitions = vec![only];
        Ok(Response::new(v1::GetOffsetsResponse { partitions }))
    }

    async fn send_text(
        &self,
        _: Request<v1::SendTextRequest>,
    ) -> Result<Response<v1::SendResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn poll_text(
        &self,
        _: Request<v1::PollTextRequest>,
    ) -> Result<Response<v1::PollTextResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}

#[tonic::async_trait]
impl AdminService for Service {
    async fn get_topic(
        &self,
        request: Request<v1::GetTopicRequest>,
    ) -> Result<Response<v1::GetTopicResponse>, Status> {
        self.obstacle().await?;
        if request.get_ref().name == "missing" {
            return Err(refusal(Code::NotFound, "TOPIC_NOT_FOUND"));
        }
        let partition = |index| v1::Partition {
            index,
            partition_id: PARTITION_ID,
            replicas: Vec::new(),
        };
        let count = *self.0.partitions.lock().unwrap();
        let topic = v1::Topic {
            name: request.into_inner().name,
            partitions: (0..count).map(partition).collect(),
            ..v1::Topic::default()
        };
        Ok(Response::new(v1::GetTopicResponse {
            topic: Some(topic),
            ..Default::default()
        }))
    }

    async fn get_status(
        &self,
        _: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Status> {
        self.obstacle().await?;
        Ok(Response::new(v1::GetStatusResponse {
            answered_by: self.0.node_id,
            nodes: self.log().nodes.clone(),
            ..v1::GetStatusResponse::default()
        }))
    }

    async fn create_topic(
        &self,
        _: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::CreateTopicResponse>, Status> {
        self.obstacle().await?;
        Ok(Response::new(v1::CreateTopicResponse::default()))
    }

    async fn list_topics(
        &self,
        request: Request<v1::ListTopicsRequest>,
    ) -> Result<Response<v1::ListTopicsResponse>, Status> {
        self.obstacle().await?;
        let token = request.into_inner().page_token;
        let name = if token.is_empty() { "a" } else { "b" };
        let topic = v1::Topic {
            name: name.to_owned(),
            ..v1::Topic::default()
        };
        Ok(Response::new(v1::ListTopicsResponse {
            topics: vec![topic],
            next_page_token: if token.is_empty() { "more" } else { "" }.to_owned(),
        }))
    }

    async fn update_topic(
        &self,
        _: Request<v1::UpdateTopicRequest>,
    ) -> Result<Response<v1::UpdateTopicResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn trim_partition(
        &self,
        _: Request<v1::TrimPartitionRequest>,
    ) -> Result<Response<v1::TrimPartitionResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn trim_topic(
        &self,
        _: Request<v1::TrimTopicRequest>,
    ) -> Result<Response<v1::TrimTopicResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn get_features(
        &self,
        _: Request<v1::GetFeaturesRequest>,
    ) -> Result<Response<v1::FeaturesStatus>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn set_feature(
        &self,
        _: Request<v1::SetFeatureRequest>,
    ) -> Result<Response<v1::FeaturesStatus>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn replace_volume(
        &self,
        _: Request<v1::ReplaceVolumeRequest>,
    ) -> Result<Response<v1::ReplaceVolumeResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn delete_topic(
        &self,
        _: Request<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        self.obstacle().await?;
        Ok(Response::new(v1::DeleteTopicResponse {}))
    }

    async fn describe_partitions(
        &self,
        _: Request<v1::DescribePartitionsRequest>,
    ) -> Result<Response<v1::DescribePartitionsResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn get_limits(
        &self,
        _: Request<v1::GetLimitsRequest>,
    ) -> Result<Response<v1::GetLimitsResponse>, Status> {
        self.obstacle().await?;
        let limits = BatchLimits::default();
        Ok(Response::new(v1::GetLimitsResponse {
            max_batch_bytes: limits.max_batch_bytes,
            max_messages_per_batch: limits.max_messages,
            max_user_headers_bytes: limits.max_user_headers_bytes,
            max_header_field_bytes: limits.max_header_field_bytes,
            ..v1::GetLimitsResponse::default()
        }))
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Result<Response<v1::VerifyResponse>, Status> {
        self.obstacle().await?;
        let topic = request.into_inner().topic;
        let partition = v1::PartitionVerification {
            equal: topic != "different",
            problem: if topic == "different" {
                "digests differ"
            } else {
                ""
            }
            .to_owned(),
            topic,
            ..v1::PartitionVerification::default()
        };
        let partitions = vec![partition];
        Ok(Response::new(v1::VerifyResponse { partitions }))
    }
}
