//! Requests to other replicas for data that is missing here.
//!
//! Any replica may be asked, because entries with the term and index that the local control log expects are identical
//! everywhere. Only a leader that has just confirmed its leadership can say that an entry was never committed.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use imprint_proto::envelope;
use imprint_proto::ids::NodeId;

use super::wire::{
    DigestsMessage, DigestsReply, GapMessage, GapRange, GapReply, ReadLogMessage, RepairReply,
    RepairReplyError, START_ONLY, decode_repair_reply,
};
use crate::rpc::{CallOptions, Class, PeerTable, RpcError, methods};

/// The most bytes requested at once. A reply is larger only if a single batch is.
const MAX_REQUEST_BYTES: u64 = 1 << 20;
/// The timeout of one request. It is long because the peer reads from a disk that it shares with other work.
const REQUEST_TIMEOUT_MS: u32 = 10_000;

/// Why a repair request to another replica failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RepairRequestError {
    #[error("the node's address isn't known")]
    UnknownNode,
    #[error("{0}")]
    Rpc(#[from] RpcError),
    #[error("{0}")]
    InvalidReply(#[from] RepairReplyError),
    #[error("{0}")]
    Envelope(#[from] envelope::EnvelopeError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RepairReadMode {
    /// Only batches from verified segments.
    VerifiedOnly,
    /// As `VerifiedOnly`, and a leader also confirms its leadership with a quorum.
    ConfirmLeader,
    /// Also batches from unverified segments. The caller must compare several replicas' replies.
    IncludeUnverified,
    /// One batch of any segment, only to compare it with a local one. After a damaged range it has no term and index.
    Sample,
}

/// The other replicas of one Raft group, from which a repair fetches data.
#[derive(Clone)]
pub(crate) struct RepairSources {
    pub group: u64,
    pub nodes: Vec<NodeId>,
    pub peers: Arc<PeerTable>,
}

impl RepairSources {
    pub(crate) fn nodes_live_first(&self) -> Vec<NodeId> {
        let mut nodes = self.nodes.clone();
        nodes.sort_by_key(|node| !self.peers.is_alive(*node));
        nodes
    }

    pub(crate) fn only_from(&self, node: NodeId) -> Self {
        Self {
            nodes: vec![node],
            ..self.clone()
        }
    }

    /// Fetches batches from `node`, starting with the one that contains `from_offset`.
    pub(crate) async fn read(
        &self,
        node: NodeId,
        from_offset: u64,
        ask: RepairReadMode,
    ) -> Result<RepairReply, RepairRequestError> {
        let is_sample = ask == RepairReadMode::Sample;
        let message = ReadLogMessage {
            group: self.group,
            from_offset,
            max_bytes: if is_sample { 0 } else { MAX_REQUEST_BYTES },
            word: ask == RepairReadMode::ConfirmLeader,
            timeout_ms: REQUEST_TIMEOUT_MS,
            unproved: is_sample || ask == RepairReadMode::IncludeUnverified,
        };
        let reply = self
            .call(node, methods::READ_LOG, envelope::encode(&message))
            .await?;
        Ok(decode_repair_reply(self.group, reply)?)
    }

    /// The start offset and the manifest of `node`, if it confirms that it leads.
    ///
    /// A leader's journal starts later after a trim, and after an adoption. Only its manifest tells which, so a replica must store
    /// that before it takes over the start offset.
    pub(crate) async fn leader_start(&self, node: NodeId) -> Option<RepairReply> {
        let answer = self
            .read(node, START_ONLY, RepairReadMode::ConfirmLeader)
            .await;
        answer.ok().filter(|answer| answer.is_confirmed_leader)
    }

    /// The first node that confirms that it leads, with its answer to [`RepairSources::leader_start`].
    pub(crate) async fn find_leader(&self) -> Result<(NodeId, RepairReply), String> {
        for node in self.nodes_live_first() {
            if let Some(answer) = self.leader_start(node).await {
                return Ok((node, answer));
            }
        }
        Err("no leader could confirm its leadership".to_owned())
    }

    /// Fetches the digests of the sealed segments on `node` that begin within `offsets`.
    pub(crate) async fn digests(
        &self,
        node: NodeId,
        offsets: Range<u64>,
    ) -> Result<DigestsReply, RepairRequestError> {
        let message = DigestsMessage {
            group: self.group,
            from_offset: offsets.start,
            timeout_ms: REQUEST_TIMEOUT_MS,
            to_offset: offsets.end,
        };
        let reply = self
            .call(node, methods::SEGMENT_DIGESTS, envelope::encode(&message))
            .await?;
        Ok(envelope::decode(reply)?)
    }

    /// What `node` holds at an offset in `gap`. `None` if it does not tell.
    pub(crate) async fn gap(&self, node: NodeId, gap: GapRange, at: u64) -> Option<GapReply> {
        let message = envelope::encode(&GapMessage {
            group: self.group,
            gap,
            at,
            timeout_ms: REQUEST_TIMEOUT_MS,
        });
        self.peers.is_alive(node).then_some(())?;
        let reply = self.call(node, methods::COMPARE_GAP, message).await.ok()?;
        envelope::decode(reply).ok()
    }

    /// Fetches the leader's snapshot, encoded and checksummed, which says where its log starts.
    pub(crate) async fn read_snapshot(&self, leader: NodeId) -> Result<Bytes, RepairRequestError> {
        let message = DigestsMessage {
            group: self.group,
            from_offset: 0,
            timeout_ms: REQUEST_TIMEOUT_MS,
            to_offset: u64::MAX,
        };
        self.call(leader, methods::READ_CUT, envelope::encode(&message))
            .await
    }

    async fn call(
        &self,
        node: NodeId,
        method: u32,
        message: Bytes,
    ) -> Result<Bytes, RepairRequestError> {
        let peer = self
            .peers
            .get(node)
            .ok_or(RepairRequestError::UnknownNode)?;
        let options = CallOptions::plain(
            Class::Bulk,
            Duration::from_millis(REQUEST_TIMEOUT_MS.into()),
        );
        Ok(peer.call(method, vec![message].into(), options).await?)
    }
}
