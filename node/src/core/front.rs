//! What listeners use of [`Core`] beside [`Core::call`], and the handlers that hide what the caller may not see.

use super::{Core, Items, Polled};
use crate::{
    access::{Resource, Right},
    config::Limits,
    controller::ControllerState,
    failure::Failure,
    metrics::Metrics,
    request_context::{CallContext, Caller},
};
use imprint_proto::{ids::NodeId, v1};
use std::sync::Arc;

impl Core {
    /// Reads batches under the caller's rights and quota, and leaves them in the buffers that they were read into.
    pub(crate) async fn poll_for_client(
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
    pub(crate) fn open_subscription(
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

    pub(super) async fn client_limits(
        &self,
        _: v1::GetLimitsRequest,
        _: &CallContext,
    ) -> Result<v1::GetLimitsResponse, Failure> {
        Ok(self.get_limits())
    }

    pub(super) async fn visible_topic(
        &self,
        request: v1::GetTopicRequest,
        context: &CallContext,
    ) -> Result<v1::GetTopicResponse, Failure> {
        let mut response = self.admin.get_topic(request, context).await?;
        self.hide_settings(&mut response.topic, context);
        Ok(response)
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

    pub(super) async fn grown_topic(
        &self,
        request: v1::AddPartitionsRequest,
        context: &CallContext,
    ) -> Result<v1::AddPartitionsResponse, Failure> {
        let mut response = self.admin.add_partitions(request, context).await?;
        self.hide_settings(&mut response.topic, context);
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

    /// A group's committed offsets, in the topics that the caller may describe.
    pub(super) async fn visible_offsets(
        &self,
        request: v1::FetchOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::FetchOffsetsResponse, Failure> {
        let mut response = self.coordinator.fetch_offsets(request, context).await?;
        response
            .offsets
            .retain(|one| self.may(context, Right::Describe, Resource::Topic(&one.topic)));
        Ok(response)
    }

    /// A group's members, and its partitions in the topics that the caller may describe.
    pub(super) async fn visible_group(
        &self,
        request: v1::DescribeGroupRequest,
        context: &CallContext,
    ) -> Result<v1::GroupDescription, Failure> {
        let mut group = self.coordinator.describe_group(request, context).await?;
        let visible = |topic: &str| self.may(context, Right::Describe, Resource::Topic(topic));
        group.partitions.retain(|one| visible(&one.topic));
        for member in &mut group.members {
            member.partitions.retain(|one| visible(&one.topic));
        }
        Ok(group)
    }

    /// The groups that the caller may see, a page at a time; the token of the next page is the last name given.
    pub(super) async fn visible_groups(
        &self,
        mut request: v1::ListGroupsRequest,
        context: &CallContext,
    ) -> Result<v1::ListGroupsResponse, Failure> {
        loop {
            let mut page = self
                .coordinator
                .list_groups(request.clone(), context)
                .await?;
            page.groups
                .retain(|one| self.may(context, Right::Describe, Resource::Group(&one.group)));
            if page.next_page_token.is_empty() {
                return Ok(page);
            }
            // The token must not name a hidden group.
            if let Some(last) = page.groups.last() {
                page.next_page_token = last.group.clone();
                return Ok(page);
            }
            request.page_token = page.next_page_token;
        }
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

    /// What a client must stay within.
    pub fn get_limits(&self) -> v1::GetLimitsResponse {
        self.admin.get_limits()
    }

    /// How the cluster stands, as this node sees it. Works without a leader and before formation.
    pub fn status(&self, listener: &str) -> v1::GetStatusResponse {
        self.health.status(listener)
    }

    /// Whether a write through this node would work now, else why not.
    pub fn readiness(&self) -> Result<(), String> {
        self.health.readiness()
    }
}
