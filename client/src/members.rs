//! Cluster membership and replica moves.
//!
//! A call that starts a long operation returns once the controller has recorded it. Poll [`Admin::list_moves`] or
//! [`Admin::list_members`] for its progress. With `dry_run`, a call returns its plan or its refusal and changes nothing.

use crate::admin::Admin;
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1;

/// Enough for a list of several hundred thousand moves.
const MAX_REPLY_BYTES: usize = 64 << 20;

/// Every call is idempotent, and any node answers it.
fn policy() -> Policy {
    Policy {
        max_reply_bytes: MAX_REPLY_BYTES,
        ..Policy::idempotent()
    }
}

impl Admin {
    /// Lists the cluster's nodes, including those that are joining or leaving.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list_members(&self) -> Result<Vec<v1::ClusterMember>, ClientError> {
        Ok(self
            .client
            .ask_with(v1::ListMembersRequest {}, policy())
            .await?
            .members)
    }

    /// Allows a node to join. It then starts on an empty data directory, with any members as its seeds.
    ///
    /// # Errors
    /// `MEMBER_EXISTS`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the node may have
    /// been added; repeating the call is safe.
    pub async fn add_member(
        &self,
        node_id: u64,
        peer_address: &str,
        dry_run: bool,
    ) -> Result<v1::AddMemberResponse, ClientError> {
        let request = v1::AddMemberRequest {
            node_id,
            peer_address: peer_address.to_owned(),
            dry_run,
        };
        self.client.ask_with(request, policy()).await
    }

    /// Starts moving a node's replicas away, after which the node is removed. The node may be down.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND` (also once the node is removed), `NOT_ENOUGH_NODES`, `QUORUM_AT_RISK`, or one of the [common
    /// errors](ClientError#common-errors). If the outcome is unknown, the removal may have started; repeating the call is
    /// safe.
    pub async fn remove_member(
        &self,
        node_id: u64,
        dry_run: bool,
    ) -> Result<v1::MovesStatus, ClientError> {
        let request = v1::RemoveMemberRequest {
            node_id,
            dry_run,
            cancel: false,
        };
        self.client.ask_with(request, policy()).await
    }

    /// Keeps a node that is leaving, and cancels the moves away from it.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND` if the node is not or no longer a member, or one of the [common errors](ClientError#common-errors). If
    /// the outcome is unknown, the removal may have been cancelled; repeating the call is safe.
    pub async fn cancel_member_removal(
        &self,
        node_id: u64,
        dry_run: bool,
    ) -> Result<v1::MovesStatus, ClientError> {
        let request = v1::RemoveMemberRequest {
            node_id,
            dry_run,
            cancel: true,
        };
        self.client.ask_with(request, policy()).await
    }

    /// Starts to move partitions to the given nodes, all or nothing.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `NODE_INELIGIBLE`, `QUORUM_AT_RISK`, or one of the [common
    /// errors](ClientError#common-errors). If the outcome is unknown, the moves may have started; repeating the call is safe.
    pub async fn move_replicas(
        &self,
        moves: Vec<v1::ReplicaAssignment>,
        dry_run: bool,
    ) -> Result<v1::MovesStatus, ClientError> {
        let request = v1::MoveReplicasRequest { moves, dry_run };
        self.client.ask_with(request, policy()).await
    }

    /// Starts to change a topic's replication factor.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `NOT_ENOUGH_NODES`, `QUORUM_AT_RISK`, or one of the [common errors](ClientError#common-errors). If
    /// the outcome is unknown, the change may have started; repeating the call is safe.
    pub async fn set_replication(
        &self,
        topic: &str,
        replication: u32,
        dry_run: bool,
    ) -> Result<v1::MovesStatus, ClientError> {
        let request = v1::SetReplicationRequest {
            topic: topic.to_owned(),
            replication,
            dry_run,
            restore_all: false,
        };
        self.client.ask_with(request, policy()).await
    }

    /// Starts to give all topics the replication factors that they had before a forced recovery.
    ///
    /// # Errors
    /// `NOT_ENOUGH_NODES`, `QUORUM_AT_RISK`, or one of the [common errors](ClientError#common-errors). If the outcome is
    /// unknown, the change may have started; repeating the call is safe.
    pub async fn restore_replication(&self, dry_run: bool) -> Result<v1::MovesStatus, ClientError> {
        let request = v1::SetReplicationRequest {
            restore_all: true,
            dry_run,
            ..Default::default()
        };
        self.client.ask_with(request, policy()).await
    }

    /// The moves in progress, and what blocks them.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list_moves(&self) -> Result<v1::MovesStatus, ClientError> {
        self.client
            .ask_with(v1::ListMovesRequest {}, policy())
            .await
    }

    /// Returns moving partitions to their original nodes. Empty `partitions` means all of the topic; an empty `topic`
    /// means all moves, and all removals of members.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). If the outcome is
    /// unknown, the moves may have been cancelled; repeating the call is safe.
    pub async fn cancel_moves(
        &self,
        topic: &str,
        partitions: Vec<u32>,
        dry_run: bool,
    ) -> Result<v1::MovesStatus, ClientError> {
        let request = v1::CancelMovesRequest {
            topic: topic.to_owned(),
            partitions,
            dry_run,
        };
        self.client.ask_with(request, policy()).await
    }

    /// Limits the rate at which each node sends data to new replicas; 0 means no limit.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a rate below the minimum, or another of the [common errors](ClientError#common-errors). If the
    /// outcome is unknown, the limit may have been set; repeating the call is safe.
    pub async fn set_move_throttle(
        &self,
        bytes_per_second: u64,
    ) -> Result<v1::MovesStatus, ClientError> {
        let request = v1::SetMoveThrottleRequest { bytes_per_second };
        self.client.ask_with(request, policy()).await
    }
}
