//! Consumer group requests, from any node to the group coordinator.
//!
//! ```text
//! service ─▶ check ─▶ partition of the groups' topic ─▶ its leader, here or there ─▶ answer
//! ```
//!
//! A request is validated where it arrives and served by the leader of the `@groups` partition that stores the consumer
//! group. `leader` confirms leadership; `members`, `offsets` and `inspect` serve requests; `driver` does the periodic
//! work. `consumer` and the `classic` modules serve Kafka clients, and `share` the members of share groups.
//!
//! Every request except Delete and Shift is idempotent, so an unknown outcome is retried until the deadline.

mod backup;
mod calls;
mod check;
mod classic;
mod classic_offsets;
mod consumer;
pub(crate) mod driver;
mod expiry;
mod inspect;
mod lags;
mod leader;
mod members;
mod mirrored;
mod offsets;
mod pending;
mod restored;
mod seek;
mod share;
#[cfg(test)]
mod tests;

pub(crate) use check::restored as check_restored;
pub use check::{MAX_METADATA_BYTES, SESSION_MS, any_group};
pub use classic_offsets::{OffsetResults, fail_together};
pub(crate) use consumer::Reconciled;
pub(crate) use seek::{Seek, Target};
pub(crate) use share::ShareWorker;

pub(crate) use mirrored::StoreMode;
pub(crate) use offsets::OFFSETS_PER_COMMAND;

use super::{
    Base,
    fetch::Fetch,
    forwarded::{self, Source},
    local::LocalNode,
    replicated::Host,
    routing::{
        Router,
        leader::{Effect, pause_to_repeat},
        lookup::{Found, all_partitions},
    },
};
use bytes::Bytes;
use calls::GroupCall;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
    support::fan_out::join_all,
};
use imprint_node_state::{
    backend::Replica,
    consumer_groups::{GROUPS_TOPIC, GroupsState, Shards, partition_of, unknown_member},
    controller::{ControllerState, TopicRecord},
    forward::ops::GroupCallRecord,
    retention::RetentionState,
};
use imprint_proto::v1;
use imprint_raft::seams::{Clock, Entropy};
use leader::refused;
use prost::Message;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The pause between forwarded heartbeats that may not wait on the coordinator.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Serves consumer group requests, as the group coordinator or by forwarding to it.
pub struct Coordinator {
    host: Host,
    node: Arc<LocalNode>,
    router: Arc<Router>,
    fetch: Arc<Fetch>,
    shards: Arc<Shards>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    retention: Arc<RetentionState>,
    restored: restored::Restored,
}

impl Coordinator {
    pub(super) fn new(
        base: &Base<'_>,
        retention: &Arc<RetentionState>,
        fetch: &Arc<Fetch>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: Host::new(base),
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            fetch: Arc::clone(fetch),
            shards: Arc::clone(&base.parts.shards),
            clock: Arc::clone(&base.parts.clock),
            entropy: Arc::clone(&base.parts.entropy),
            retention: Arc::clone(retention),
            restored: Default::default(),
        })
    }

    /// Adds a member to a consumer group, or lets a known member rejoin.
    pub async fn join_group(
        &self,
        mut request: v1::JoinGroupRequest,
        context: &CallContext,
    ) -> Result<v1::GroupAssignment, Failure> {
        check::join(&request)?;
        request.host = self.host_of(context);
        self.check_not_copying(&request.group, request.topics.iter(), context)
            .await?;
        let place = self.group_place_or_make(&request.group, context).await?;
        self.ask_group(&place, GroupCall::Join(request), context)
            .await
    }

    /// Renews a group member's session, and may wait for its assignment to change.
    pub async fn group_heartbeat(
        &self,
        request: v1::GroupHeartbeatRequest,
        context: &CallContext,
    ) -> Result<v1::GroupAssignment, Failure> {
        check::heartbeat(&request)?;
        let Some(place) = self.group_place(&request.group, context).await? else {
            return Err(refused(unknown_member(&request.member_id)));
        };
        let leads = self.node.led_replica(place.group()).is_some();
        if leads || request.max_wait_ms == 0 {
            return self
                .ask_group(&place, GroupCall::Heartbeat(request), context)
                .await;
        }
        if let Some(_waits_there) = self.router.remote_wait() {
            return self
                .ask_group(&place, GroupCall::Heartbeat(request), context)
                .await;
        }
        self.heartbeat_in_steps(&place, request, context).await
    }

    /// Waits here instead of there: too many wait on other nodes already.
    async fn heartbeat_in_steps(
        &self,
        place: &Found,
        mut request: v1::GroupHeartbeatRequest,
        context: &CallContext,
    ) -> Result<v1::GroupAssignment, Failure> {
        let wait = Duration::from_millis(u64::from(request.max_wait_ms));
        let mut until = Instant::now() + wait.min(self.node.limits().max_wait);
        request.max_wait_ms = 0;
        loop {
            let call = GroupCall::Heartbeat(request.clone());
            let answer: v1::GroupAssignment = self.ask_group(place, call, context).await?;
            let third = Duration::from_millis(u64::from(answer.session_timeout_ms / 3));
            until = until.min(Instant::now() + third);
            let changed = answer.generation != request.generation;
            if changed || Instant::now() + ASK_AGAIN_AFTER >= until || self.node.is_stopping() {
                return Ok(answer);
            }
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
    }

    /// Removes a group member. Succeeds for an unknown member too.
    pub async fn leave_group(
        &self,
        request: v1::LeaveGroupRequest,
        context: &CallContext,
    ) -> Result<v1::LeaveGroupResponse, Failure> {
        check::member(&request.group, &request.member_id)?;
        match self.group_place(&request.group, context).await? {
            Some(place) => {
                self.ask_group(&place, GroupCall::Leave(request), context)
                    .await
            }
            None => Ok(v1::LeaveGroupResponse {}),
        }
    }

    pub async fn commit_offsets(
        &self,
        request: v1::CommitOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::CommitOffsetsResponse, Failure> {
        check::commit(&request)?;
        let place = match request.member_id.is_empty() {
            true => self.group_place_or_make(&request.group, context).await?,
            false => self
                .group_place(&request.group, context)
                .await?
                .ok_or_else(|| refused(unknown_member(&request.member_id)))?,
        };
        self.ask_group(&place, GroupCall::Commit(request), context)
            .await
    }

    /// A consumer group's committed offsets.
    pub async fn fetch_offsets(
        &self,
        request: v1::FetchOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::FetchOffsetsResponse, Failure> {
        check::fetch(&request)?;
        let topics = request.partitions.iter().map(|one| &one.topic);
        self.check_not_copying(&request.group, topics, context)
            .await?;
        let place = self.known_group_place(&request.group, context).await?;
        self.ask_group(&place, GroupCall::Fetch(request), context)
            .await
    }

    pub async fn describe_group(
        &self,
        request: v1::DescribeGroupRequest,
        context: &CallContext,
    ) -> Result<v1::GroupDescription, Failure> {
        check::offsets_group(&request.group)?;
        let place = self.known_group_place(&request.group, context).await?;
        self.ask_group(&place, GroupCall::Describe(request), context)
            .await
    }

    /// Puts committed offsets elsewhere.
    pub async fn seek_group(
        &self,
        request: v1::SeekGroupRequest,
        context: &CallContext,
    ) -> Result<v1::SeekGroupResponse, Failure> {
        check::seek(&request)?;
        // A dry run must not create the offsets topic.
        if request.dry_run && self.groups_topic(context).await?.is_none() {
            return self.seek_here(None, request, context).await;
        }
        let place = self.group_place_or_make(&request.group, context).await?;
        let call = match request.shift {
            Some(_) => GroupCall::Shift(request),
            None => GroupCall::Seek(request),
        };
        self.ask_group(&place, call, context).await
    }

    /// Deletes a consumer group and its offsets.
    pub async fn delete_group(
        &self,
        request: v1::DeleteGroupRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteGroupResponse, Failure> {
        check::offsets_group(&request.group)?;
        let place = self.known_group_place(&request.group, context).await?;
        self.ask_group(&place, GroupCall::Delete(request), context)
            .await
    }

    /// Groups by name, a page at a time; the token of the next page is the last name given.
    pub async fn list_groups(
        &self,
        mut request: v1::ListGroupsRequest,
        context: &CallContext,
    ) -> Result<v1::ListGroupsResponse, Failure> {
        let size = match request.page_size as usize {
            0 => inspect::PAGE_SIZE,
            size => size.min(inspect::PAGE_SIZE),
        };
        let topic = self.groups_topic(context).await?;
        // Any of them may have them all.
        request.page_size = u32::try_from(size + 1).unwrap_or(u32::MAX);
        let places = topic.as_ref().map_or(Vec::new(), all_partitions);
        let asks = places.iter().map(|place| {
            let call = GroupCall::List(request.clone());
            self.ask_group::<v1::ListGroupsResponse>(place, call, context)
        });
        let mut groups = Vec::new();
        for answer in join_all(asks).await {
            groups.extend(answer?.groups);
        }
        // Whoever reviews the queues must see where dead letters will go, before the first worker starts.
        let state = self.node.controller();
        let configured = state.sections.configs.groups.keys();
        let configured = configured.filter(|name| **name > request.page_token);
        let directed = configured.filter(|name| self.has_dead_letter_topic(name));
        groups.extend(directed.take(size + 1).map(|name| v1::GroupSummary {
            group: name.clone(),
            queue: true,
            ..Default::default()
        }));
        groups.sort_by(|a, b| a.group.cmp(&b.group));
        groups.dedup_by(|a, b| a.group == b.group);
        let more = groups.len() > size;
        groups.truncate(size);
        let last = groups.last().filter(|_| more);
        Ok(v1::ListGroupsResponse {
            next_page_token: last
                .map(|last| inspect::token_after(&last.group))
                .unwrap_or_default(),
            groups,
        })
    }

    fn has_dead_letter_topic(&self, group: &str) -> bool {
        self.node.share_configs(group).dead_letter_topic.is_some()
    }

    /// The groups' topic, if any group was ever used.
    async fn groups_topic(
        &self,
        context: &CallContext,
    ) -> Result<Option<Arc<TopicRecord>>, Failure> {
        self.node.check_not_stopping()?;
        self.node.check_formed()?;
        self.host.topic::<GroupsState>(context).await
    }

    /// Where a group's state lies; `None` if no group was ever used.
    async fn group_place(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<Option<Found>, Failure> {
        let topic = self.groups_topic(context).await?;
        // A consumer that came before its restored offsets could start at the end, and skip messages.
        let restored = |state: &ControllerState| state.sections.restore.check_finished();
        Box::pin(self.router.look_up(context, restored)).await?;
        Ok(topic.map(|topic| place_in(topic, group)))
    }

    async fn known_group_place(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        let place = self.group_place(group, context).await?;
        place.ok_or_else(|| no_group(group))
    }

    /// As [`Coordinator::group_place`]; makes the groups' topic if this is the first use of a group.
    async fn group_place_or_make(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        if let Some(place) = self.group_place(group, context).await? {
            return Ok(place);
        }
        let topic = self.host.topic_or_create::<GroupsState>(context).await?;
        Ok(place_in(topic, group))
    }

    /// Runs a call at the coordinator, local or remote.
    async fn ask_group<A: Message + Default>(
        &self,
        place: &Found,
        call: GroupCall,
        context: &CallContext,
    ) -> Result<A, Failure> {
        let until = Instant::now() + call.wait().min(self.node.limits().max_wait);
        // Built for each attempt, since the time left to wait shrinks.
        let record = || {
            let call = call.until(until);
            GroupCallRecord {
                partition: place.index,
                method: call.method(),
                request: call.request(),
            }
        };
        let may_repeat = !matches!(call, GroupCall::Delete(_) | GroupCall::Shift(_));
        let effect = match may_repeat {
            true => Effect::Repeats,
            false => Effect::Writes,
        };
        loop {
            let local = |replica: Arc<dyn Replica>| {
                let call = call.until(until);
                async move { self.serve_call(place, replica, call, context).await }
            };
            let leader = self.router.leader(place, effect, context);
            let remote = forwarded::group(Source::Lazy(&record));
            match leader.call(remote, local).await {
                Ok(answer) => return A::decode(answer).map_err(Failure::internal),
                Err(failure) if may_repeat && pause_to_repeat(&failure, context).await => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Serves a forwarded call.
    pub(super) async fn group_call_here(
        &self,
        call: GroupCallRecord,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        let place = self
            .router
            .find(GROUPS_TOPIC, call.partition, context)
            .await?;
        let replica = self.node.open_replica(place.group())?;
        let call = GroupCall::decode(call.method, call.request)?;
        self.serve_call(&place, replica, call, context).await
    }

    async fn serve_call(
        &self,
        place: &Found,
        replica: Arc<dyn Replica>,
        call: GroupCall,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        let coordinator = self.host.at::<GroupsState>(place.group(), replica);
        self.take_for_request(&coordinator, call.reader(), context.deadline)
            .await?;
        match call {
            GroupCall::Join(request) => {
                encode(self.join_here(&coordinator, request, context).await)
            }
            GroupCall::Heartbeat(request) => {
                encode(self.heartbeat_here(&coordinator, request, context).await)
            }
            GroupCall::Leave(request) => {
                encode(self.leave_here(&coordinator, request, context).await)
            }
            GroupCall::Commit(request) => {
                encode(self.commit_here(&coordinator, request, context).await)
            }
            GroupCall::Fetch(request) => {
                encode(self.fetch_here(&coordinator, &request, context).await)
            }
            GroupCall::Describe(request) => encode(
                self.describe_here(&coordinator, &request.group, context)
                    .await,
            ),
            GroupCall::Seek(request) | GroupCall::Shift(request) => {
                encode(self.seek_here(Some(&coordinator), request, context).await)
            }
            GroupCall::Delete(request) => {
                encode(self.delete_here(&coordinator, request, context).await)
            }
            GroupCall::Export(_) => encode(self.export_here(&coordinator, |_| true, context).await),
            GroupCall::ExportCopies(()) => encode(
                self.export_here(&coordinator, |group| group.is_copy(), context)
                    .await,
            ),
            GroupCall::ExportUnfollowed(()) => encode(
                self.export_here(&coordinator, |group| !group.is_followed(), context)
                    .await,
            ),
            GroupCall::Restore(request) => {
                encode(self.restore_here(&coordinator, request, context).await)
            }
            GroupCall::JoinShare(request) => encode(self.join_share_here(request, context).await),
            GroupCall::LeaveShare(request) => encode(self.leave_share_here(request, context).await),
            GroupCall::MakeShare(group) => encode(coordinator.make_share(group, context).await),
            GroupCall::CheckIdleShare(group) => {
                encode(coordinator.check_idle_share(&group, context).await)
            }
            GroupCall::Mirror(command) => encode(
                coordinator
                    .propose_encoded(command, context.deadline)
                    .await
                    .map(drop),
            ),
            GroupCall::List(request) => {
                encode(self.list_here(&coordinator, &request, context).await)
            }
        }
    }
}

/// The partition of `@groups` or `@queues` that holds a group.
pub(super) fn place_in(topic: Arc<TopicRecord>, group: &str) -> Found {
    let index = partition_of(group, topic.partitions.len()) as u32;
    Found { topic, index }
}

fn encode(answer: Result<impl Message, Failure>) -> Result<Bytes, Failure> {
    answer.map(|answer| answer.encode_to_vec().into())
}

fn no_group(group: &str) -> Failure {
    Failure::new(
        Reason::GroupNotFound,
        format!("there is no consumer group {group:?}"),
    )
}
