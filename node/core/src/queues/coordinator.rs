//! Reaches a group's coordinator, and serves requests there.

use super::{
    Coordinator, Queues,
    calls::{CoordinatorReply, CoordinatorRequest, InspectQueues, QueueCall, WatchQueues},
};
use crate::{
    Found,
    coordinator::place_in,
    forwarded,
    routing::{
        leader::{Effect, confirm_leader, pause_to_repeat},
        query::questions,
    },
};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::queues::{ExchangeId, Queue, QueueCommand, QueueEdit, QueuesState, Report};
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// A command is repeated if its coordinator has not answered by then. A leader that is cut off would keep it until the deadline.
const ATTEMPT: Duration = Duration::from_secs(3);
const WATCH_WAIT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);

impl Queues {
    /// The partition of `@queues` that holds a group; `None` before the cluster's first queue.
    pub(super) async fn place(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<Option<Found>, Failure> {
        let topic = self.host.topic::<QueuesState>(context).await?;
        Ok(topic.map(|topic| place_in(topic, group)))
    }

    pub(super) async fn place_or_create(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        let topic = Box::pin(self.host.topic_or_create::<QueuesState>(context)).await?;
        Ok(place_in(topic, group))
    }

    pub async fn find_coordinator(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<NodeId, Failure> {
        let place = self.place_or_create(group, context).await?;
        self.router.find_leader(&place, context).await
    }

    /// The coordinator adds the time.
    pub(super) fn command(&self, group: &str, edits: Vec<QueueEdit>) -> QueueCommand {
        QueueCommand {
            group: group.to_owned(),
            now_us: 0,
            rules: self.rules(group),
            origin: None,
            edits,
        }
    }

    pub(super) fn next_exchange(&self) -> ExchangeId {
        ExchangeId {
            node: self.node.node_id().0,
            process: self.process(),
            serial: (self.serial).fetch_add(1, std::sync::atomic::Ordering::Relaxed),
        }
    }

    /// Commits a command that may be repeated. After any failure, it may have been committed all the same.
    pub(super) async fn commit(
        &self,
        place: &Found,
        command: QueueCommand,
        context: &CallContext,
    ) -> Result<CoordinatorReply, Failure> {
        let call = QueueCall {
            partition_id: place.group().0,
            request: CoordinatorRequest::Commit(command),
        };
        loop {
            match self.send(place, &call, &context.within(ATTEMPT)).await {
                Err(failure) if pause_to_repeat(&failure, context).await => {}
                Err(failure)
                    if matches!(failure.reason, Reason::NoLeader | Reason::DeadlineExceeded)
                        && context.left() > ATTEMPT
                        && !self.node.is_stopping()
                        // Its clients are better served by another node.
                        && !self.node.is_sidelined() =>
                {
                    sleep(PAUSE).await
                }
                result => return result,
            }
        }
    }

    /// Pauses before it returns a failure or an answer that did not wait, so it can be called in a loop.
    pub(super) async fn watch(&self, mut watch: WatchQueues) -> Result<CoordinatorReply, Failure> {
        let (context, again) = (
            CallContext::node(WATCH_WAIT + ATTEMPT),
            Instant::now() + PAUSE,
        );
        let reply = async {
            let place = self.place_or_create(&watch.group, &context).await?;
            let permit = match self.host.leading_replica(place.group()) {
                Ok(_) => Some(None),
                Err(_) => self.router.remote_wait().map(Some),
            };
            if permit.is_some() {
                watch.wait_ms = WATCH_WAIT.as_millis() as u32;
            }
            self.ask(&place, CoordinatorRequest::Watch(watch), &context)
                .await
        };
        let reply = reply.await;
        if !reply.as_ref().is_ok_and(|reply| !reply.views.is_empty()) {
            sleep_until(again).await;
        }
        reply
    }

    pub(super) async fn ask(
        &self,
        place: &Found,
        request: CoordinatorRequest,
        context: &CallContext,
    ) -> Result<CoordinatorReply, Failure> {
        let partition_id = place.group().0;
        let call = QueueCall {
            partition_id,
            request,
        };
        self.send(place, &call, context).await
    }

    async fn send(
        &self,
        place: &Found,
        call: &QueueCall,
        context: &CallContext,
    ) -> Result<CoordinatorReply, Failure> {
        let context = &questions(context);
        let local = |_| self.serve(call, context);
        let leader = self.router.leader(place, Effect::Repeats, context);
        let mut reply: CoordinatorReply =
            Box::pin(leader.call(forwarded::queue(call), local)).await?;
        for (id, spans) in std::mem::take(&mut reply.spans) {
            let view = reply.views.get_mut(&id).and_then(Option::as_mut);
            view.and_then(|view| view.unpack(spans))
                .ok_or_else(|| Failure::internal("the view of a queue is malformed"))?;
        }
        Ok(reply)
    }

    /// Serves a request at this node's replica. The node that took the client's call has checked the rights.
    pub(crate) async fn serve(
        &self,
        call: &QueueCall,
        context: &CallContext,
    ) -> Result<CoordinatorReply, Failure> {
        let coordinator = self.host.leader(GroupId(call.partition_id))?;
        Ok(match &call.request {
            CoordinatorRequest::Commit(command) => {
                let command = command.clone();
                self.commit_here(&coordinator, command, context).await?
            }
            CoordinatorRequest::Watch(watch) => self.watch_here(&coordinator, watch).await?,
            CoordinatorRequest::Inspect(query) => {
                confirm_leader(coordinator.log.replica.as_ref(), context.deadline).await?;
                CoordinatorReply {
                    now_us: self.now_us(&coordinator),
                    ..inspect(&coordinator, query)
                }
            }
        })
    }

    pub(super) fn now_us(&self, coordinator: &Coordinator) -> u64 {
        let state_us = coordinator.shard.read(|state| state.record().now_us);
        coordinator.shard.now_us(self.clock.now_micros(), state_us)
    }

    pub(super) async fn commit_here(
        &self,
        coordinator: &Coordinator,
        mut command: QueueCommand,
        context: &CallContext,
    ) -> Result<CoordinatorReply, Failure> {
        // The proposer may not have heard of these settings yet.
        let own = self.rules(&command.group);
        command.rules.has_dead_letters |= own.has_dead_letters;
        command.rules.keeps_exhausted |= own.keeps_exhausted;
        command.rules.trims_kept |= own.trims_kept;
        if command.rules.backoff_ms.is_empty() {
            command.rules.backoff_ms = own.backoff_ms;
        }
        // This also sets the command's time.
        self.confirm_giving_up(coordinator, &mut command, context.deadline)
            .await?;
        let encoded = envelope::encode_checked(&command);
        let outcomes = coordinator
            .propose_batched(encoded, context.deadline)
            .await?;
        if outcomes.len() != command.edits.len() {
            let message = "the coordinator cannot read the command";
            return Err(Failure::new(Reason::Unsupported, message));
        }
        let edits = command.edits.iter().filter(|_| command.origin.is_some());
        let edited = edits.filter_map(|edit| edit.partition_id);
        let views = coordinator
            .shard
            .read(|state| views(state, &command.group, edited));
        Ok(CoordinatorReply { outcomes, ..views })
    }

    /// Does not confirm leadership: a stale view costs a claim that gets nothing.
    async fn watch_here(
        &self,
        coordinator: &Coordinator,
        watch: &WatchQueues,
    ) -> Result<CoordinatorReply, Failure> {
        let until = Instant::now() + Duration::from_millis(watch.wait_ms.into());
        note_blockages(coordinator, watch);
        let mut changes = coordinator.shard.watch();
        // A process learns its own changes from their replies, unless it has given up on one.
        let mut ignored = None;
        loop {
            let reply = coordinator.shard.read(|state| {
                let is_news = |id: u64, seen: u64| match state.queue(&watch.group, id) {
                    Some(queue) => queue.revision > seen && Some(queue.writer) != ignored,
                    None => state.record().revision > seen,
                };
                let seen = watch.seen.iter();
                let news = seen.filter(|(id, seen)| seen.is_none_or(|seen| is_news(**id, seen)));
                views(state, &watch.group, news.map(|(id, _)| *id))
            });
            if !reply.views.is_empty() || timeout_at(until, changes.changed()).await.is_err() {
                return Ok(reply);
            }
            self.host.leading_replica(coordinator.log.id)?;
            ignored = Some(watch.process);
        }
    }
}

fn note_blockages(coordinator: &Coordinator, watch: &WatchQueues) {
    for (id, blockage) in &watch.blockages {
        coordinator.shard.read(|state| {
            let (key, mut reports) = (
                (watch.group.clone(), *id),
                coordinator.shard.blockages.lock(),
            );
            let queue = state.queue(&watch.group, *id);
            let report = queue.and_then(|queue| Report::new(blockage, queue, reports.get(&key)));
            reports.extend(report.map(|report| (key, report)));
        });
    }
}

fn views(state: &QueuesState, group: &str, ids: impl Iterator<Item = u64>) -> CoordinatorReply {
    let (mut views, mut spans) = (BTreeMap::new(), BTreeMap::new());
    for id in ids {
        views.entry(id).or_insert_with(|| {
            let queue = state.queue(group, id);
            let Some((view, packed)) = queue.filter(|it| it.is_ordered).map(Queue::packed) else {
                return queue.map(Queue::condensed);
            };
            spans.insert(id, packed);
            Some(view)
        });
    }
    CoordinatorReply {
        revision: state.record().revision,
        views,
        spans,
        ..CoordinatorReply::default()
    }
}

fn inspect(coordinator: &Coordinator, query: &InspectQueues) -> CoordinatorReply {
    let mut reply = CoordinatorReply::default();
    coordinator.shard.read(|state| {
        for (name, group) in &state.record().groups {
            if query.group.as_ref().is_none_or(|wanted| wanted == name) {
                reply.groups.insert(name.clone(), group.queues.clone());
            }
        }
        let unbegun = query
            .group
            .as_ref()
            .and_then(|group| state.record().unbegun.get(group));
        reply.unbegun = unbegun.cloned().unwrap_or_default();
        for ((group, id), report) in coordinator.shard.blockages.lock().iter() {
            if query.group.as_ref() == Some(group)
                && let Some(queue) = state.queue(group, *id)
            {
                reply.blockages.insert(*id, report.current(queue));
            }
        }
    });
    for ((group, id), standstill) in coordinator.shard.standstills.lock().iter() {
        if query.group.as_ref() == Some(group) {
            reply.holds.extend(standstill.hold.map(|hold| (*id, hold)));
        }
    }
    for ((group, id), error) in coordinator.shard.dead_letter_errors.lock().iter() {
        if query.group.as_ref() == Some(group) {
            reply.dead_letter_errors.insert(*id, error.clone());
        }
    }
    reply
}
