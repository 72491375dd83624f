//! openraft's network over the internal RPC: one instance per replica that a leader or candidate
//! talks to.
//!
//! Replication is pipelined: several AppendEntries are in flight at once, dispatched in order and
//! answered in order; all of one stream stays on one connection, or a commit notice could overtake
//! the entries it follows. Votes and heartbeats go over the peer's urgent connection, so that bulk
//! data never delays them. Deadlines are enforced here, since openraft leaves them to the network.
//!
//! A failed call is reported as unreachable, which makes openraft back off, in all cases but a
//! time-out: a peer that answers late is asked again at once. Replication to a dead node waits for it instead, since
//! thousands of partitions that retry would take much of a core.
//!
//! Every node needs the controller's log to serve clients, so that log alone is relayed around a cut link. Votes never are.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, TryFutureExt};
use imprint_proto::envelope;
use imprint_proto::ids::NodeId;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::codec::{
    self, SnapshotMessage, StreamResult, TransferMessage, VoteReply, VoteWire, decode_append_reply,
    encode_append, optional_log_id_to_wire,
};
use super::credit::LogCredit;
use super::hints::Redirect;
use super::leadership::{AssumedReplies, Confirmations};
use super::learner_throttle::LearnerThrottle;
use super::outbound::{CoalescingStream, FollowerFeedback, Pacing};
use super::types::{ReplicaNode, TypeConfig, Vote, encode_membership};
use crate::rpc::{CallOptions, Class, PeerTable, RpcError, methods};

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;
type AppendResult = RpcResult<StreamResult>;
type SnapshotOf = openraft::alias::SnapshotOf<TypeConfig, Bytes>;

/// The most AppendEntries requests in flight to one follower. Each carries up to 1 MiB, or one larger batch.
const MAX_APPENDS_IN_FLIGHT: usize = 8;

/// How long a follower may take to process an append or a snapshot, in addition to the transfer time.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link that replication timeouts allow for: 1 Mbit/s. The transport detects a dead link much sooner.
const MIN_LINK_BYTES_PER_MS: usize = 125;

/// How long one attempt to replicate waits for a dead node. openraft awaits the end of an attempt, also of one that it has stopped.
const DEAD_NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a leader shares with the RPC clients of its followers.
pub(crate) struct Followers {
    pub(super) pacing: Arc<Pacing>,
    pub(super) confirmations: Confirmations,
    /// The node heartbeats that followers accepted. They answer from their metrics, so no linearizable read rests on these.
    pub(super) node_heartbeats: Confirmations,
    pub(super) assumed_replies: AssumedReplies,
    /// Never set for the controller, whose learners serve requests.
    pub(super) learner_throttle: OnceLock<LearnerThrottle>,
}

impl Followers {
    pub(super) fn new(pacing: Pacing) -> Arc<Self> {
        Arc::new(Self {
            pacing: Arc::new(pacing),
            confirmations: Confirmations::default(),
            node_heartbeats: Confirmations::default(),
            assumed_replies: AssumedReplies::default(),
            learner_throttle: OnceLock::new(),
        })
    }
}

/// Creates the RPC clients through which one replica reaches the other members of its Raft group.
pub(crate) struct GroupNetwork {
    pub(crate) group: u64,
    /// Limits the pre-votes in flight across all Raft groups of the node.
    pub(crate) pre_vote_permits: Arc<Semaphore>,
    pub(crate) peers: Arc<PeerTable>,
    pub(crate) followers: Arc<Followers>,
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = ReplicaNetwork;

    async fn new_client(&mut self, target: u64, node: &ReplicaNode) -> ReplicaNetwork {
        ReplicaNetwork {
            group: self.group,
            replica: target,
            node: NodeId(node.node_id),
            peers: Arc::clone(&self.peers),
            pre_vote_permits: Arc::clone(&self.pre_vote_permits),
            followers: Arc::clone(&self.followers),
            connection_class: Class::Bulk,
            redirect: Redirect::default(),
            credit: Arc::default(),
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &ReplicaNode) -> ReplicaNetwork {
        ReplicaNetwork {
            connection_class: Class::Urgent,
            ..self.new_client(target, node).await
        }
    }
}

/// The RPC client for one remote replica.
#[derive(Clone)]
pub(crate) struct ReplicaNetwork {
    group: u64,
    replica: u64,
    node: NodeId,
    peers: Arc<PeerTable>,
    pre_vote_permits: Arc<Semaphore>,
    followers: Arc<Followers>,
    /// The connection for appends: urgent for heartbeats, bulk otherwise.
    connection_class: Class,
    redirect: Redirect,
    /// The current stream's credit with the [`LearnerThrottle`].
    credit: Arc<Mutex<LogCredit>>,
}

impl ReplicaNetwork {
    /// Starts the call at once; the returned future only waits for the reply. Calls therefore go out in the order in which
    /// they are made, however their futures are polled.
    fn start_call(
        &self,
        method: u32,
        parts: Vec<Bytes>,
        class: Class,
        timeout: Duration,
    ) -> impl Future<Output = RpcResult<Bytes>> + Send + 'static + use<> {
        let call = self.peers.get(self.node).map(|peer| {
            let options = CallOptions {
                timeout,
                class,
                compress: self.peers.compresses(method),
            };
            let is_log = matches!(method, methods::APPEND_ENTRIES | methods::SNAPSHOT);
            match is_log && self.group == 0 && self.peers.relay_to(self.node).is_some() {
                true => self
                    .peers
                    .start_relayed(self.node, method, &parts, &options)
                    .left_future(),
                false => peer.start(method, parts.into(), options).right_future(),
            }
        });
        let node = self.node;
        async move {
            match call {
                Some(call) => call.await.map_err(rpc_error),
                None => Err(unreachable_error(format!(
                    "node {node} is not in the peer table"
                ))),
            }
        }
    }

    /// Waits until the peer's bulk connection admits the request, then sends it with a timeout that grows with the bytes
    /// queued. The returned future yields the reply.
    async fn send_bulk_request(
        &self,
        method: u32,
        parts: Vec<Bytes>,
    ) -> impl Future<Output = RpcResult<Bytes>> + Send + 'static + use<> {
        let mut bytes = parts.iter().map(Bytes::len).sum();
        if let Some(peer) = self.peers.get(self.node) {
            peer.bulk_turn(bytes).await;
            bytes += peer.reserved_bytes(self.connection_class);
        }
        let sending = Duration::from_millis((bytes / MIN_LINK_BYTES_PER_MS) as u64);
        self.start_call(
            method,
            parts,
            self.connection_class,
            REPLICATION_TIMEOUT + sending,
        )
    }

    /// Sends AppendEntries through [`Self::send_bulk_request`], and reports the reply's latency to `feedback`.
    async fn start_append(
        self,
        request: AppendEntriesRequest<TypeConfig>,
        feedback: FollowerFeedback,
    ) -> impl Future<Output = AppendResult> + Send + 'static + use<> {
        let admitted = match self.followers.learner_throttle.get() {
            Some(throttle) => {
                throttle
                    .admit(self.replica, self.node, &request.entries, &self.credit)
                    .await
            }
            None => Ok(()),
        };
        let begun = Instant::now();
        let call = match admitted.map(|()| encode_append(self.group, self.replica, &request)) {
            Ok(Ok(parts)) => Ok(self.send_bulk_request(methods::APPEND_ENTRIES, parts).await),
            Ok(Err(error)) => Err(codec_error(error)),
            Err(interrupted) => Err(unreachable_error(interrupted.to_string())),
        };
        let (sent, has_entries) = (Instant::now(), !request.entries.is_empty());
        async move {
            let reply = call?.await?;
            let answer = decode_append_reply(reply).map_err(codec_error)?;
            feedback.record_reply(sent.elapsed(), answer.has_no_readers);
            if !matches!(answer.result, Err(AppendError::HigherVote(_))) {
                self.followers.confirmations.record(self.replica, begun);
            }
            Ok(match has_entries {
                true => self.redirect.result_of(answer),
                false => answer.result,
            })
        }
    }

    async fn vote_call(
        &self,
        method: u32,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let message = codec::vote_message(self.group, self.replica, &request);
        let parts = vec![envelope::encode(&message)];
        let reply = self
            .start_call(method, parts, Class::Urgent, option.hard_ttl())
            .await?;
        codec::decode_vote_reply(reply).map_err(codec_error)
    }
}

/// Ends `replies` after a failed call. openraft reads a stream that it has stopped to its end, and [`CoalescingStream`] would wait
/// for the missing reply forever.
fn until_first_error(
    replies: impl Stream<Item = AppendResult>,
) -> impl Stream<Item = AppendResult> {
    let (mut replies, mut has_failed) = (Box::pin(replies), false);
    futures_util::stream::poll_fn(move |context| match has_failed {
        true => Poll::Ready(None),
        false => replies.poll_next_unpin(context).map(|reply| {
            has_failed = matches!(reply, Some(Err(_)));
            reply
        }),
    })
}

fn unreachable_error(reason: String) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&anyerror::AnyError::error(reason)))
}

fn rpc_error(error: RpcError) -> RPCError<TypeConfig> {
    match error {
        RpcError::Timeout { .. } => RPCError::Network(NetworkError::new(&error)),
        _ => RPCError::Unreachable(Unreachable::new(&error)),
    }
}

fn codec_error(error: codec::CodecError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftNetworkV2<TypeConfig> for ReplicaNetwork {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> AppendResult {
        let call = self
            .clone()
            .start_append(request, FollowerFeedback::default());
        call.flatten().await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, AppendResult>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let is_heartbeat = self.connection_class == Class::Urgent;
        if is_heartbeat && self.followers.assumed_replies.take(self.replica) {
            // openraft takes no log position from a heartbeat's reply.
            let stream: BoxStream<'s, _> = Box::pin(futures_util::stream::iter([Ok(Ok(None))]));
            return Box::pin(async move { Ok(stream) });
        }
        *self.credit.lock() = LogCredit::default();
        let network = self.clone();
        let feedback = FollowerFeedback::default();
        let pacing = Arc::clone(&self.followers.pacing);
        let replies = CoalescingStream::new(input, self.replica, pacing, feedback.clone())
            .then(move |request| network.clone().start_append(request, feedback.clone()))
            .buffered(MAX_APPENDS_IN_FLIGHT);
        let mut stream: BoxStream<'s, _> = Box::pin(until_first_error(replies));
        if is_heartbeat {
            // openraft sends no other heartbeat until this one has ended.
            stream = Box::pin(stream.take_until(tokio::time::sleep(option.hard_ttl())));
        } else if !self.peers.is_alive(self.node) {
            let (peers, node) = (&self.peers, self.node);
            let reachable = match self.group {
                0 => peers.wait_reachable(node).boxed().left_future(),
                _ => peers.wait_alive(node).right_future(),
            };
            let when_alive = async move {
                match tokio::time::timeout(DEAD_NODE_TIMEOUT, reachable).await {
                    Ok(true) => Ok(stream),
                    _ => Err(unreachable_error(format!("node {node} is dead"))),
                }
            };
            stream = Box::pin(when_alive.try_flatten_stream());
        }
        Box::pin(async move { Ok(stream) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.vote_call(methods::VOTE, request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        // Calls to a dead node take no permit, because they would only tie permits up. The controller's never wait for one.
        let _permit = if self.group != 0 && self.peers.is_alive(self.node) {
            let turn = tokio::time::timeout(option.hard_ttl() / 4, self.pre_vote_permits.acquire());
            Some(
                turn.await
                    .map_err(|_| unreachable_error("too many elections are in progress".into()))?,
            )
        } else {
            None
        };
        self.vote_call(methods::PRE_VOTE, request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let meta = &snapshot.meta;
        let message = SnapshotMessage {
            group: self.group,
            replica: self.replica,
            vote: VoteWire::from(&vote),
            last: optional_log_id_to_wire(meta.last_log_id.as_ref()),
            membership_at: optional_log_id_to_wire(meta.last_membership.log_id().as_ref()),
            membership: encode_membership(meta.last_membership.membership()),
            body: snapshot.snapshot,
        };
        let parts = vec![envelope::encode(&message)];
        let call = self.send_bulk_request(methods::SNAPSHOT, parts).flatten();
        futures_util::pin_mut!(cancel);
        let reply = futures_util::select_biased! {
            closed = cancel.fuse() => return Err(closed.into()),
            reply = call.fuse() => reply?,
        };
        let reply: VoteReply =
            envelope::decode(reply).map_err(|e| StreamingError::from(codec_error(e.into())))?;
        Ok(SnapshotResponse::new(reply.vote.vote()))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let message = TransferMessage {
            group: self.group,
            replica: self.replica,
            from: VoteWire::from(request.from_leader()),
            to: *request.to_node_id(),
            last: optional_log_id_to_wire(request.last_log_id()),
        };
        let parts = vec![envelope::encode(&message)];
        self.start_call(
            methods::TRANSFER_LEADER,
            parts,
            Class::Urgent,
            option.hard_ttl(),
        )
        .await?;
        Ok(Ok(()))
    }
}
