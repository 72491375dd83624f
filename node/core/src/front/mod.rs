//! The methods that listeners use beside [`Core::call`], and the handlers that join several services or filter replies by the
//! caller's rights.

mod activity;
mod describe_node;
mod keys;
mod partitions;
mod readers;
mod rights;
mod streams;
mod topics;

use super::{Core, Items, Polled, backup::Backups};
use imprint_node_base::{
    access::{Resource, Right},
    config::Limits,
    failure::Failure,
    metrics::Metrics,
    permits::Budget,
    request::{CallContext, Caller},
};
use imprint_node_state::controller::{ControllerState, configs::ChangeConfigs};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1,
};
use std::sync::Arc;
use tokio::sync::watch;

impl Core {
    /// Reads batches under the caller's rights and quota, and leaves them in the buffers that they were read into.
    pub async fn poll_for_client(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<Polled, Failure> {
        self.fetch.poll_for_client(request, context).await
    }

    pub(super) async fn poll_whole(
        &self,
        request: v1::PollRequest,
        context: &CallContext,
    ) -> Result<v1::PollResponse, Failure> {
        Ok(self
            .poll_for_client(request, context)
            .await?
            .into_response())
    }

    /// Each poll of the subscription checks the caller's rights.
    pub fn open_subscription(
        &self,
        request: v1::SubscribeRequest,
        caller: Caller,
    ) -> Result<Items<Polled>, Failure> {
        self.fetch.subscribe(request, caller)
    }

    pub(super) async fn visible_status(
        &self,
        _: v1::GetStatusRequest,
        context: &CallContext,
    ) -> Result<v1::GetStatusResponse, Failure> {
        Ok(self.status_for(context))
    }

    /// How well batches compress tells something of their content, so only a reader of the topic gets a sample.
    pub(super) async fn visible_partitions(
        &self,
        mut request: v1::DescribePartitionsRequest,
        context: &CallContext,
    ) -> Result<v1::DescribePartitionsResponse, Failure> {
        request.sample_compression &=
            self.may(context, Right::Read, Resource::Topic(&request.topic));
        self.admin.describe_partitions(request, context).await
    }

    pub(super) async fn client_limits(
        &self,
        _: v1::GetLimitsRequest,
        _: &CallContext,
    ) -> Result<v1::GetLimitsResponse, Failure> {
        Ok(self.get_limits())
    }

    pub(super) async fn visible_topics(
        &self,
        request: v1::ListTopicsRequest,
        context: &CallContext,
    ) -> Result<v1::ListTopicsResponse, Failure> {
        let mut response = self.admin.list_topics(request, context).await?;
        self.hide_settings(&mut response.topics, context);
        Ok(response)
    }

    /// A caller who may not see a topic's settings gets only the one that producers need.
    fn hide_settings<'a>(
        &self,
        topics: impl IntoIterator<Item = &'a mut v1::Topic>,
        context: &CallContext,
    ) {
        for topic in topics {
            if !self.may(
                context,
                Right::DescribeConfigs,
                Resource::Topic(&topic.name),
            ) {
                topic.settings.retain(|name, _| name == "max_batch_bytes");
            }
        }
    }

    /// Changes the configs of groups or brokers, under the caller's rights.
    pub async fn change_configs(
        &self,
        change: ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.queues.change_configs(change, context).await
    }

    /// Whether [`Core::change_configs`] would succeed.
    pub async fn validate_configs(
        &self,
        change: ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.queues.validate_configs(change, context).await
    }

    /// A batch of one message, for a `SendRequest`.
    pub fn batch_of(&self, message: super::Draft<'_>) -> Result<bytes::Bytes, Failure> {
        self.produce.build([message])
    }

    pub fn node_id(&self) -> NodeId {
        self.node.node_id()
    }

    pub fn limits(&self) -> &Limits {
        self.node.limits()
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        self.node.metrics()
    }

    /// The newest applied state of the controller.
    pub fn controller(&self) -> Arc<ControllerState> {
        self.node.controller()
    }

    /// From now on writes are refused and waiting polls answer at once.
    pub fn stop_taking_calls(&self) {
        self.node.stop_taking_calls()
    }

    pub fn is_stopping(&self) -> bool {
        self.node.is_stopping()
    }

    /// The limits on a client's requests.
    pub fn get_limits(&self) -> v1::GetLimitsResponse {
        self.admin.get_limits()
    }

    /// The cluster's status as this node sees it. Works without a leader and before formation.
    pub fn status(&self, listener: &str) -> v1::GetStatusResponse {
        self.health.status(listener)
    }

    /// Whether a write through this node would work now, else why not.
    pub fn readiness(&self) -> Result<(), String> {
        self.health.readiness()
    }

    /// Turns true when the node stops.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.node.stopping()
    }

    /// Waits until this node has applied what the controller had committed before the call.
    pub(crate) async fn catch_up_with_controller(
        &self,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await
    }

    /// Drops the cached state of a deleted partition.
    pub fn forget(&self, group: GroupId) {
        self.produce.budgets.forget(group.0);
        self.fetch.times.forget(group);
        self.retention.forget(group);
        self.router.forget(group);
        self.parts.shards.forget(group);
    }

    /// Drops the cached state of all deleted partitions: those without a replica here, and what a late task has put back.
    pub(crate) fn forget_remote(&self, was_deleted: impl Fn(GroupId) -> bool) {
        self.produce.budgets.retain(|id| !was_deleted(GroupId(id)));
        self.fetch.times.retain(|group| !was_deleted(group));
        self.retention.retain(|group| !was_deleted(group));
        self.router.retain_hints(|group| !was_deleted(group));
    }

    /// Bytes of batches that are being appended through this node.
    pub fn append_bytes_in_flight(&self) -> u64 {
        self.produce.budgets.used()
    }

    /// Bytes of batches that are being read or on their way to clients.
    pub fn read_bytes_in_flight(&self) -> u64 {
        self.fetch.read_budget.used()
    }

    /// The most that one read has needed beyond half of `limits.read_bytes`. Such a read waits only for that half, so the bytes in
    /// flight can pass the limit by this much.
    pub fn largest_read_excess(&self) -> u64 {
        self.fetch.read_budget.largest_excess()
    }

    pub fn lent_budget(&self) -> Arc<Budget> {
        Arc::clone(&self.fetch.lent_budget)
    }

    pub fn backups(&self) -> Backups<'_> {
        Backups {
            node: &self.node,
            router: &self.router,
            control: &self.control,
            produce: &self.produce,
            disks: &self.disks,
            coordinator: &self.coordinator,
            queues: &self.queues,
            compaction: &self.compaction,
            clock: self.parts.clock.as_ref(),
        }
    }
}
