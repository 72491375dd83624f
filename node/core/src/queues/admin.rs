//! Describes, sets, releases and deletes a group's queues.

use super::{
    QueueDetail, QueueStatus, Queues,
    calls::{CoordinatorReply, CoordinatorRequest, InspectQueues},
    partition_of_queue,
};
use crate::{
    Found, ask_each,
    coordinator::any_group,
    routing::{lookup::partitions_of, query::questions},
};
use imprint_node_base::change::Edit;
use imprint_node_base::change::Verdict;
use imprint_node_base::finding::{Code, with_figure};
use imprint_node_base::support::suggest::suggest;
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    controller::QUEUES_TOPIC,
    forward::calls::Op,
    progress::Progress,
    queues::{
        DeleteQueue, EditOutcome, Hold, LogExtent, Outlook, Queue, QueueChange, QueueEdit,
        QueuesState, ReleaseHeld, holder_of,
    },
};
use imprint_proto::v1;
use std::time::Duration;

/// A partition's leader has this long to tell its offsets.
pub(super) const ASK_WITHIN: Duration = Duration::from_secs(2);
const MAX_EDITS: usize = 1000;

impl Queues {
    /// The start and high watermark of a log, from its leader.
    pub(crate) async fn log_bounds(
        &self,
        found: &Found,
        context: &CallContext,
    ) -> Option<(u64, u64)> {
        let log = self.log_at_leader(found, context).await?;
        Some((log.start, log.end))
    }

    pub(super) fn local_log(&self, found: &Found) -> Option<LogExtent> {
        let replica = self.node.replica(found.group())?;
        let offsets = replica.offsets();
        Some(LogExtent {
            start: offsets.start,
            end: offsets.commit,
            bytes: replica.size().0,
        })
    }

    pub(super) async fn log_at_leader(
        &self,
        found: &Found,
        context: &CallContext,
    ) -> Option<LogExtent> {
        let (nodes, context) = (found.nodes(), questions(context).within(ASK_WITHIN));
        let state = self
            .router
            .describe_at_leader(found.group(), &nodes, &context, Op::Describe);
        Box::pin(state).await.ok().map(|state| LogExtent {
            start: state.start,
            end: state.commit,
            bytes: state.bytes,
        })
    }

    pub(super) async fn inspect(
        &self,
        place: &Found,
        group: Option<&str>,
        context: &CallContext,
    ) -> Result<CoordinatorReply, Failure> {
        let group = group.map(str::to_owned);
        let query = CoordinatorRequest::Inspect(InspectQueues { group });
        self.ask(place, query, context).await
    }

    pub(super) async fn edit(
        &self,
        place: &Found,
        group: &str,
        edits: &[QueueEdit],
        context: &CallContext,
    ) -> Result<Vec<EditOutcome>, Failure> {
        let mut outcomes = Vec::new();
        for some in edits.chunks(MAX_EDITS) {
            let command = self.command(group, some.to_vec());
            outcomes.extend(self.commit(place, command, context).await?.outcomes);
        }
        Ok(outcomes)
    }

    /// Commits edits that create or replace queues.
    pub(crate) async fn put(
        &self,
        group: &str,
        edits: &[QueueEdit],
        context: &CallContext,
    ) -> Result<(), Failure> {
        let place = self.place_or_create(group, context).await?;
        let outcomes = self.edit(&place, group, edits, context).await?;
        outcomes.iter().try_for_each(EditOutcome::check)
    }

    /// Makes one change in some queues, or with `None` in all. Returns whether any of them exists.
    pub(super) async fn change_each(
        &self,
        group: &str,
        partitions: Option<&[Found]>,
        change: QueueChange,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        let Some(place) = self.place(group, context).await? else {
            return Ok(false);
        };
        let ids = partitions.map_or(vec![None], |some| {
            some.iter().map(|found| Some(found.group().0)).collect()
        });
        let edits = Vec::from_iter(ids.into_iter().map(|partition_id| QueueEdit {
            partition_id,
            change: change.clone(),
        }));
        let outcomes = self.edit(&place, group, &edits, context).await?;
        Ok(outcomes.iter().any(|outcome| outcome.refusal.is_none()))
    }

    fn check_queue_group(
        &self,
        right: Right,
        group: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        any_group(group)?;
        self.authorize(context, right, Resource::Group(group))
    }

    /// Releases all that a member holds in these partitions, or with `None` in all. The deliveries stay counted.
    pub async fn release_member(
        &self,
        group: &str,
        member: &str,
        partitions: Option<&[Found]>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.check_queue_group(Right::Read, group, context)?;
        let change = QueueChange::Release(ReleaseHeld {
            holder: holder_of(member),
        });
        self.change_each(group, partitions, change, context)
            .await
            .map(drop)
    }

    /// Sorted by topic and partition, without the topics that the caller may not describe.
    pub async fn describe_queues(
        &self,
        group: &str,
        detail: QueueDetail,
        context: &CallContext,
    ) -> Result<Vec<QueueStatus>, Failure> {
        self.describe_partitions(group, (detail, false), context)
            .await
    }

    /// With `unbegun`, also those that the queue was given and has not begun.
    pub(super) async fn describe_partitions(
        &self,
        group: &str,
        (detail, unbegun): (QueueDetail, bool),
        context: &CallContext,
    ) -> Result<Vec<QueueStatus>, Failure> {
        self.check_queue_group(Right::Describe, group, context)?;
        let Some(place) = self.place(group, context).await? else {
            return Ok(Vec::new());
        };
        let mut reply = self.inspect(&place, Some(group), context).await?;
        let (state, mut queues) = (
            self.node.controller(),
            reply.groups.remove(group).unwrap_or_default(),
        );
        let given =
            (unbegun && !reply.unbegun.is_empty()).then(|| self.given_partitions(&state, group));
        queues.extend(given.into_iter().flatten().flatten().filter_map(|found| {
            let (id, first) = reply.unbegun.get_key_value(&found.group().0)?;
            Some((*id, Queue::new(&found.topic.name, found.index, *first)))
        }));
        let (access, reply, mut asks) = (&self.node.access, &reply, Vec::new());
        for (id, queue) in &queues {
            if let Some(found) = partition_of_queue(&state, *id, queue)
                && access.may(context, Right::Describe, Resource::Topic(&queue.topic))
            {
                asks.push(async move {
                    let log = match detail {
                        QueueDetail::State => None,
                        _ => self.log_at_leader(&found, context).await,
                    };
                    let (mut outlook, mut open_transaction) = (
                        log.map(|log| Outlook {
                            log,
                            ..Outlook::default()
                        }),
                        None,
                    );
                    if let (Some(known), QueueDetail::Outlook) = (outlook, detail) {
                        let window = Progress::Queue(queue).first_needed()..queue.end();
                        outlook = Some(self.outlook(group, &found, window, known, context).await);
                        if queue.end() < known.log.end
                            && self.reading(group, true).1 == v1::Isolation::Committed
                        {
                            open_transaction =
                                self.transaction_at(&found, queue.end(), context).await;
                        }
                    }
                    let notes = (
                        reply.dead_letter_errors.get(id).cloned(),
                        reply.blockages.get(id).cloned(),
                    );
                    let seen = reply.holds.get(id).copied();
                    let hold = seen.and_then(|_| Hold::oldest(queue, seen, reply.now_us));
                    QueueStatus {
                        is_unbegun: reply.unbegun.contains_key(id),
                        hold: hold.map(|it| {
                            (
                                it,
                                Duration::from_micros(reply.now_us.saturating_sub(it.seen_us)),
                            )
                        }),
                        open_transaction,
                        ..self.status(group, queue, outlook, reply.now_us, notes)
                    }
                });
            }
        }
        let mut all = ask_each(asks).await;
        all.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
        Ok(all)
    }

    /// Sets start offsets, and forgets what was in flight there.
    pub async fn set_queue_offsets(
        &self,
        group: &str,
        offsets: &[(Found, u64)],
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.check_queue_group(Right::Read, group, context)?;
        let (configs, mut edits) = (self.node.share_configs(group), Vec::new());
        for (found, _) in offsets {
            self.check_queue_topic(found, context)?;
            configs.check_topic(&found.topic.name)?;
        }
        self.surely_wants_order(group).await?;
        let logs = Vec::from_iter(
            offsets
                .iter()
                .map(|(found, _)| self.log_bounds(found, context)),
        );
        for ((found, start), log) in offsets.iter().zip(ask_each(logs).await) {
            // Offsets before the log's start would count as lost.
            let put = self.put_command(group, found, log.map_or(0, |log| log.0).max(*start), true);
            edits.push(QueueEdit::of(found.group().0, QueueChange::Put(put)));
        }
        self.put(group, &edits, context).await
    }

    /// Forgets start offsets, so that the group's configs decide them again.
    pub async fn unset_queue_offsets(
        &self,
        group: &str,
        partitions: &[Found],
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.check_queue_group(Right::Read, group, context)?;
        for found in partitions {
            self.check_queue_topic(found, context)?;
        }
        let change = QueueChange::Delete(DeleteQueue::ANY);
        self.change_each(group, Some(partitions), change, context)
            .await
            .map(drop)
    }

    /// Drops a group's state in these topics, or with `None` in all. Returns whether there was any.
    pub async fn delete_queues(
        &self,
        group: &str,
        topics: Option<&[String]>,
        context: &CallContext,
    ) -> Result<bool, Failure> {
        self.check_queue_group(Right::Delete, group, context)?;
        for topic in topics.unwrap_or_default() {
            self.authorize(context, Right::Read, Resource::Topic(topic))?;
        }
        let state = self.node.controller();
        let partitions = topics.map(|topics| {
            Vec::from_iter(topics.iter().flat_map(|topic| partitions_of(&state, topic)))
        });
        let change = QueueChange::Delete(DeleteQueue::ANY);
        self.change_each(group, partitions.as_deref(), change, context)
            .await
    }

    /// The queues of the groups that this node coordinates, each with its group.
    pub(crate) fn coordinated_queues(&self) -> Vec<(String, QueueStatus)> {
        let (controller, mut all) = (self.node.controller(), Vec::new());
        for place in partitions_of(&controller, QUEUES_TOPIC) {
            let Ok(coordinator) = self.host.leader::<QueuesState>(place.group()) else {
                continue;
            };
            let (shard, now_us) = (&coordinator.shard, self.now_us(&coordinator));
            let (errors, outlooks) = (
                shard.dead_letter_errors.lock().clone(),
                shard.outlooks.lock().clone(),
            );
            let queues = shard.read(|state| {
                Vec::from_iter(
                    state
                        .queues()
                        .map(|(group, id, queue)| ((group.to_owned(), id), queue.clone())),
                )
            });
            for (key, queue) in queues {
                if let Some(found) = partition_of_queue(&controller, key.1, &queue) {
                    let mut outlook = outlooks.get(&key).copied();
                    if let Some(log) = self.local_log(&found) {
                        outlook.get_or_insert_default().log = log;
                    }
                    let blockage = shard
                        .blockages
                        .lock()
                        .get(&key)
                        .map(|it| it.current(&queue));
                    let notes = (errors.get(&key).cloned(), blockage);
                    let status = self.status(&key.0, &queue, outlook, now_us, notes);
                    all.push((key.0, status));
                }
            }
        }
        all
    }

    /// What goes with a queue's delivery state, which the controller does not have.
    pub(crate) async fn judge_deletion(
        &self,
        queue: &str,
        context: &CallContext,
    ) -> Result<Verdict, Failure> {
        let (as_node, subject) = (CallContext::node(context.left()), format!("queue {queue}"));
        let partitions = self
            .describe_queues(queue, QueueDetail::State, &as_node)
            .await?;
        let mut verdict = Verdict::default();
        if let kept @ 1.. = partitions.iter().map(|one| one.kept).sum() {
            let text = format!(
                "queue {queue:?} keeps {kept} message(s) after too many failed deliveries, which `imprint group retry` then no longer finds"
            );
            verdict.findings.push(with_figure(
                Code::DropsJobs.about(&subject, text),
                "messages",
                v1::Figure::exact(kept),
            ));
        }
        if self.node.share_configs(queue).dead_letter_topic.is_some() {
            let clear = suggest("group configure").arg(queue).switch("--replace");
            let text = format!(
                "queue {queue:?} stays listed, since it has a dead-letter topic; `{clear}` clears its settings"
            );
            verdict
                .findings
                .push(Code::SettingsStay.about(&subject, text));
        }
        verdict.edits.extend(partitions.iter().map(|one| Edit {
            name: format!("{}/{}", one.topic, one.partition),
            before: Some(one.start_offset.to_string()),
            after: None,
        }));
        Ok(verdict)
    }

    /// Deletes a group of any kind. A share group's delivery state goes first, so that a failed deletion can be repeated.
    pub(crate) async fn delete_any_group(
        &self,
        request: v1::DeleteGroupRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteGroupResponse, Failure> {
        if request.group.is_empty() {
            return self.groups.delete_group(request, context).await;
        }
        let group = request.group.clone();
        let is_missing = |failure: &Failure| failure.reason == Reason::GroupNotFound;
        let delete_queues = || {
            Box::pin(async {
                context.settle(self.judge_deletion(&group, context).await?)?;
                self.delete_queues(&group, None, context).await
            })
        };
        match self.groups.check_idle_share_group(&group, context).await {
            Ok(()) => _ = delete_queues().await?,
            Err(failure) if is_missing(&failure) => {}
            Err(failure) => return Err(failure),
        }
        let (describe, as_node) = (
            v1::DescribeGroupRequest {
                group: group.clone(),
            },
            CallContext::node(context.left() / 2),
        );
        let before = Box::pin(self.groups.describe_group(describe, &as_node)).await;
        match self.groups.delete_group(request, context).await {
            // The audit line keeps the offsets.
            Ok(_) => context.outcome(|outcome| {
                let committed = before.into_iter().flat_map(|it| it.partitions);
                outcome.verdict.edits.extend(committed.filter_map(|one| {
                    Some(Edit {
                        name: format!("{}/{}", one.topic, one.partition),
                        before: Some(one.next_offset?.to_string()),
                        after: None,
                    })
                }));
            }),
            // A client can fetch without ever joining.
            Err(failure) if is_missing(&failure) && delete_queues().await? => {}
            Err(failure) => return Err(failure),
        }
        let mut findings = context.verdict().findings;
        findings.dedup();
        Ok(v1::DeleteGroupResponse { findings })
    }
}
