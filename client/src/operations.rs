//! Routine operations: more partitions, leadership, balance and node maintenance.

use crate::admin::Admin;
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1;

impl Admin {
    /// Grows a topic to `total` partitions, which are usable when this returns. Keys then map to other partitions.
    /// With more than 1,000, 30 s are added to the deadline.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `INVALID_ARGUMENT` if the topic already has `total` partitions or more, `CONFIRMATION_REQUIRED` if
    /// compaction or a queue's key order relies on where its keys are, or another of the [common
    /// errors](ClientError#common-errors). `NOT_USABLE_YET` means that the partitions were added but are not ready. If the
    /// outcome is unknown, they may have been added: check with [`Admin::get_topic`].
    pub async fn add_partitions(
        &self,
        topic: &str,
        total: u32,
        dry_run: bool,
    ) -> Result<v1::AddPartitionsResponse, ClientError> {
        let request = v1::AddPartitionsRequest {
            topic: topic.to_owned(),
            total,
            dry_run,
            move_keys: false,
        };
        let policy = Policy::once_for_partitions(total);
        self.client.ask_with(request, policy).await
    }

    /// As [`Admin::add_partitions`], also where that breaks compaction or a queue's key order.
    ///
    /// # Errors
    /// Those of [`Admin::add_partitions`], except `CONFIRMATION_REQUIRED`.
    pub async fn add_partitions_moving_keys(
        &self,
        topic: &str,
        total: u32,
    ) -> Result<v1::AddPartitionsResponse, ClientError> {
        let request = v1::AddPartitionsRequest {
            topic: topic.to_owned(),
            total,
            dry_run: false,
            move_keys: true,
        };
        let policy = Policy::once_for_partitions(total);
        self.client.ask_with(request, policy).await
    }

    /// Moves a partition's leadership to a node, by default to the in-sync follower that leads the fewest partitions.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, `NO_ELIGIBLE_LEADER`, or one of the [common
    /// errors](ClientError#common-errors). After a transient error such as `LEADERSHIP_NOT_CONFIRMED`, leadership may have
    /// moved: check with [`Admin::describe_partitions`].
    pub async fn transfer_leader(
        &self,
        topic: &str,
        partition: u32,
        to: Option<u64>,
        dry_run: bool,
    ) -> Result<v1::TransferLeaderResponse, ClientError> {
        let request = v1::TransferLeaderRequest {
            topic: topic.to_owned(),
            partition,
            to_node: to.unwrap_or(0),
            dry_run,
        };
        self.client.ask(request).await
    }

    /// Turns automatic leader balancing on or off for the whole cluster.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors). If the outcome is unknown, the setting may have changed; repeating the
    /// call is safe.
    pub async fn set_leader_balance(&self, enabled: bool) -> Result<(), ClientError> {
        let request = v1::SetLeaderBalanceRequest { enabled };
        self.client.ask(request).await.map(|_| ())
    }

    /// One node's version, problems and effective settings. Node 0 is whichever answers.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors), also if the answering node cannot reach that one.
    pub async fn describe_node(
        &self,
        request: v1::DescribeNodeRequest,
    ) -> Result<v1::NodeDescription, ClientError> {
        let policy = Policy::idempotent().large_replies(&self.client);
        self.client.ask_with(request, policy).await
    }

    /// Lets Raft groups whose suspect replicas wait for some nodes elect a leader without them, or lists those groups.
    /// Acknowledged messages that only those nodes have are lost.
    ///
    /// # Errors
    /// `CONFIRMATION_REQUIRED` if the request is no dry run and names no Raft group, or one of the [common
    /// errors](ClientError#common-errors). Repeating the call is safe.
    pub async fn elect_without(
        &self,
        request: v1::ElectWithoutRequest,
    ) -> Result<v1::ElectWithoutResponse, ClientError> {
        self.client.ask(request).await
    }

    /// Deletes entries of a node's quarantine, which [`Admin::describe_node`] lists.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the node has no such entry, or one of the [common errors](ClientError#common-errors).
    pub async fn remove_quarantined(&self, node: u64, names: &[String]) -> Result<(), ClientError> {
        let request = v1::RemoveQuarantinedRequest {
            node_id: node,
            names: names.to_vec(),
        };
        self.client.ask(request).await.map(|_| ())
    }

    /// Ends the doubt after a jump of the cluster's time, or shows it. All that has expired by the accepted time is deleted.
    ///
    /// # Errors
    /// `CONFIRMATION_REQUIRED` if the request is no dry run and has no time, or one of the [common
    /// errors](ClientError#common-errors). Repeating the call is safe.
    pub async fn accept_time(
        &self,
        request: v1::AcceptTimeRequest,
    ) -> Result<v1::AcceptTimeResponse, ClientError> {
        self.client.ask(request).await
    }

    /// The settings that belong to the cluster.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn cluster_config(&self) -> Result<v1::ClusterConfig, ClientError> {
        self.client.ask(v1::GetClusterConfigRequest {}).await
    }

    /// Changes settings of the cluster, and returns those.
    ///
    /// # Errors
    /// `CONFIRMATION_REQUIRED` for a change that may delete or expose data, `INVALID_ARGUMENT`, or one of the [common
    /// errors](ClientError#common-errors). Repeating the call is safe.
    pub async fn update_cluster_config(
        &self,
        request: v1::UpdateClusterConfigRequest,
    ) -> Result<v1::ClusterConfig, ClientError> {
        self.client.ask(request).await
    }

    /// The replica moves that would even out nodes and racks. Nothing is changed.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn plan_rebalance(&self) -> Result<v1::RebalancePlan, ClientError> {
        self.client.ask(v1::PlanRebalanceRequest {}).await
    }

    /// Starts the moves of a plan. [`Admin::list_moves`] shows their progress.
    ///
    /// # Errors
    /// As for [`Admin::move_replicas`].
    pub async fn apply_rebalance(
        &self,
        plan: v1::RebalancePlan,
        dry_run: bool,
    ) -> Result<v1::MovesStatus, ClientError> {
        let moves = plan.moves.into_iter().map(|one| v1::ReplicaAssignment {
            topic: one.topic,
            partition: one.partition,
            nodes: one.to_nodes,
        });
        self.move_replicas(Vec::from_iter(moves), dry_run).await
    }

    /// Makes a node give up its leaderships until it is undrained.
    ///
    /// # Errors
    /// `QUORUM_AT_RISK` unless all drained nodes could stop, `NODE_NOT_FOUND`, or one of the [common
    /// errors](ClientError#common-errors). If the outcome is unknown, the drain may have started; repeating the call is safe.
    pub async fn drain(&self, node: u64, dry_run: bool) -> Result<v1::DrainStatus, ClientError> {
        self.drain_with(v1::DrainRequest {
            node_id: node,
            dry_run,
            force: false,
            allow_offline: false,
        })
        .await
    }

    /// As [`Admin::drain`], without the quorum check.
    ///
    /// # Errors
    /// As for [`Admin::drain`], except `QUORUM_AT_RISK`.
    pub async fn force_drain(&self, node: u64) -> Result<v1::DrainStatus, ClientError> {
        self.drain_with(v1::DrainRequest {
            node_id: node,
            dry_run: false,
            force: true,
            allow_offline: false,
        })
        .await
    }

    /// Whether a node is drained, what it still leads, and what blocks the drain.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn drain_status(&self, node: u64) -> Result<v1::DrainStatus, ClientError> {
        self.drain_with(v1::DrainRequest {
            node_id: node,
            dry_run: true,
            force: true,
            allow_offline: false,
        })
        .await
    }

    /// As [`Admin::drain`], with every field of the request.
    ///
    /// # Errors
    /// As for [`Admin::drain`].
    pub async fn drain_with(
        &self,
        request: v1::DrainRequest,
    ) -> Result<v1::DrainStatus, ClientError> {
        self.client.ask(request).await
    }

    /// Ends or cancels a drain.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). If the outcome is unknown, the drain may
    /// have ended; repeating the call is safe.
    pub async fn undrain(&self, node: u64) -> Result<v1::DrainStatus, ClientError> {
        let request = v1::UndrainRequest {
            node_id: node,
            dry_run: false,
        };
        self.client.ask(request).await
    }

    /// Whether every Raft group keeps a quorum of in-sync replicas without these nodes.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). A quorum at risk is reported in the result,
    /// not as an error.
    pub async fn can_stop(&self, nodes: &[u64]) -> Result<v1::CanStopResponse, ClientError> {
        let request = v1::CanStopRequest {
            node_ids: nodes.to_vec(),
            allow_offline: false,
        };
        self.can_stop_with(request).await
    }

    /// As [`Admin::can_stop`], with every field of the request.
    ///
    /// # Errors
    /// As for [`Admin::can_stop`].
    pub async fn can_stop_with(
        &self,
        request: v1::CanStopRequest,
    ) -> Result<v1::CanStopResponse, ClientError> {
        self.client.ask(request).await
    }

    /// Leaders and replicas by node, and the partitions that are leaderless, under-replicated or moving.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn replication_status(&self) -> Result<v1::ReplicationStatus, ClientError> {
        let request = v1::GetReplicationStatusRequest { check_keys: false };
        self.client.ask(request).await
    }

    /// As [`Admin::replication_status`], and its warnings also name the topics whose keys arrive by two partitioners. That takes
    /// up to a second.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn replication_status_with_keys(&self) -> Result<v1::ReplicationStatus, ClientError> {
        let request = v1::GetReplicationStatusRequest { check_keys: true };
        self.client.ask(request).await
    }
}
