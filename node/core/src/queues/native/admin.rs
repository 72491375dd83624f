//! Describes and resets a queue, and retries its messages.

use super::Queues;
use crate::{
    ask_each,
    coordinator::{Seek, Target},
    queues::{QueueDetail, QueueStatus, status::Blocker},
    routing::lookup::check_not_internal,
};
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
    version::COUNTED_JOBS,
};
use imprint_node_state::{
    progress::Progress,
    queues::{
        AcceptTrimmed, EndPauses, Phase, QueueChange, QueueEdit, RetryKept, TrimQueue, holder_of,
    },
};
use imprint_proto::v1::{self, position::At};
use std::collections::BTreeMap;

const UNTIL_VERSION_10: &str = "until then, stop the workers, and run `imprint group reset QUEUE TOPIC --shift-by 0`, which repeats the \
                                messages that were finished after the oldest unfinished one";

impl Queues {
    pub(crate) async fn describe_queue(
        &self,
        request: v1::DescribeQueueRequest,
        context: &CallContext,
    ) -> Result<v1::QueueDescription, Failure> {
        let name = request.group;
        let group = self.existing_queue(&name, context).await?;
        let unread = group.partitions.into_iter().map(|one| v1::QueuePartition {
            topic: one.topic,
            partition: one.partition,
            ..Default::default()
        });
        let (access, state) = (&self.node.access, self.node.controller());
        let is_visible = |topic: &str| access.may(context, Right::Describe, Resource::Topic(topic));
        let as_node = &CallContext::node(context.left());
        let mut read = self
            .describe_partitions(&name, (QueueDetail::Outlook, true), as_node)
            .await?;
        let hides = group.missing != 0 || read.iter().any(|one| !is_visible(&one.topic));
        read.retain(|one| is_visible(&one.topic));
        let warning = self.unconfigured_order(&name, read.iter());
        if let Some(first) = read.iter_mut().find(|one| one.is_ordered) {
            first.warnings.extend(warning);
        }
        // No worker has asked for these, in the topics that the queue reads or names.
        let named = self.node.share_configs(&name).topics;
        let topics = btree::set(named.iter().chain(read.iter().map(|one| &one.topic)));
        let topics = topics
            .into_iter()
            .filter(|name| is_visible(name))
            .filter_map(|name| state.topics.get(name));
        let unopened = Vec::from_iter(topics.flat_map(|topic| {
            (0..topic.partitions.len() as u32).map(|partition| v1::QueuePartition {
                topic: topic.name.clone(),
                partition,
                ..Default::default()
            })
        }));
        let mut partitions = BTreeMap::new();
        for one in unread
            .chain(unopened)
            .chain(read.into_iter().map(|one| partition(one, &group.members)))
        {
            partitions.insert((one.topic.clone(), one.partition), one);
        }
        let missing = match hides {
            true => v1::Missing::Hidden,
            false if partitions.is_empty() => v1::Missing::NoPosition,
            false => v1::Missing::Unspecified,
        };
        let shows_settings = access.may(context, Right::DescribeConfigs, Resource::Group(&name));
        Ok(v1::QueueDescription {
            coordinator_node: group.coordinator_node,
            missing: missing.into(),
            members: group.members,
            partitions: partitions.into_values().collect(),
            settings: shows_settings.then(|| self.queue_settings(&name)),
            unreadable_topics: Vec::new(),
            group: name,
        })
    }

    pub(crate) async fn reset_queue(
        &self,
        request: v1::ResetQueueRequest,
        context: &CallContext,
    ) -> Result<v1::SeekGroupResponse, Failure> {
        self.reset_queue_to(request, &BTreeMap::new(), context)
            .await
    }

    /// A partition in `planned` goes to that offset, instead of the request's position.
    pub(crate) async fn reset_queue_to(
        &self,
        request: v1::ResetQueueRequest,
        planned: &BTreeMap<u32, u64>,
        context: &CallContext,
    ) -> Result<v1::SeekGroupResponse, Failure> {
        let v1::ResetQueueRequest { group, topic, .. } = &request;
        let target = Target::of(request.to, request.shift)?;
        let queue = self.find_queue(group, context).await?;
        let workers = queue.map_or(0, |queue| queue.members.len());
        let partitions = self
            .router
            .chosen_partitions(topic, &request.partitions, context)
            .await?;
        check_not_internal(topic)?;
        self.node.share_configs(group).check_topic(topic)?;
        let before = self
            .describe_queues(group, QueueDetail::Backlog, context)
            .await?
            .into_iter();
        let before = before.filter(|one| one.topic == *topic);
        let before = btree::map(before.map(|one| (one.partition, one)));
        let dry_run = request.dry_run;
        let seek = Seek::new(target, request.by_record_time, dry_run, context);
        let places = Vec::from_iter(partitions.iter().map(|found| {
            let (before, seek) = (before.get(&found.index), &seek);
            async move {
                // They lie before the offset from which a shift counts.
                if let (Target::Shift(_), Some(kept @ 1..)) = (target, before.map(|one| one.kept)) {
                    let problem = format!(
                        "that would drop {kept} kept message(s): retry them first, or name a position"
                    );
                    return Err(Failure::invalid("shift", problem));
                }
                // The reset itself is refused by the group's coordinator.
                if dry_run && workers > 0 {
                    let message = format!("the queue has {workers} worker(s): stop them first");
                    return Err(Failure::new(Reason::GroupHasMembers, message));
                }
                let present = before.map(|one| one.start_offset);
                if let Some(&offset) = planned.get(&found.index) {
                    let seek = Seek::new(Target::Position(At::Offset(offset)), false, false, context);
                    return self.groups.seek_place(found, present, &seek).await;
                }
                self.groups.seek_place(found, present, seek).await
            }
        }));
        let places = ask_each(places).await;
        let (mut results, mut offsets) = (Vec::new(), Vec::new());
        for (found, place) in partitions.into_iter().zip(places) {
            let mut result = v1::SeekResult {
                topic: topic.clone(),
                partition: found.index,
                previous_offset: before.get(&found.index).map(|one| one.start_offset),
                ..Default::default()
            };
            match place {
                Ok(place) => {
                    place.fill(&mut result);
                    let effect = before.get(&found.index).map(|one| {
                        Progress::Queue(&one.state).effect_of_move(place.offset, one.log_start)
                    });
                    (result.replayed, result.skipped) = effect.unzip();
                    offsets.push((found, place.offset));
                }
                Err(failure) => {
                    (result.reason, result.error) =
                        (failure.reason_name().to_owned(), failure.message)
                }
            }
            results.push(result);
        }
        if !offsets.is_empty() && !dry_run {
            self.groups.make_share_group(group, context).await?;
            self.set_queue_offsets(group, &offsets, context).await?;
        }
        Ok(v1::SeekGroupResponse { results })
    }

    /// Passes over the topics that the caller may not describe, as a description does.
    pub(crate) async fn retry_queue(
        &self,
        request: v1::RetryQueueRequest,
        context: &CallContext,
    ) -> Result<v1::RetryQueueResponse, Failure> {
        let v1::RetryQueueRequest {
            group,
            topic,
            partitions,
        } = &request;
        let has_any = |one: &QueueStatus| one.waiting + one.kept > 0;
        let chosen = self
            .chosen(group, (topic, partitions), has_any, context)
            .await?;
        self.existing_queue(group, context).await?;
        let (mut edits, mut response) = (Vec::new(), v1::RetryQueueResponse::default());
        for (id, one) in chosen {
            edits.push(QueueEdit::of(id, QueueChange::EndPauses(EndPauses {})));
            if one.kept > 0 {
                // What the log no longer has is counted first.
                edits.push(QueueEdit::of(
                    id,
                    QueueChange::Trim(TrimQueue {
                        log_start: one.log_start,
                    }),
                ));
                edits.push(QueueEdit::of(
                    id,
                    QueueChange::Retry(RetryKept { begins: true }),
                ));
            }
            response.messages += one.waiting + one.kept;
            response.kept += one.kept;
        }
        if let Some(place) = self.place(group, context).await? {
            self.edit(&place, group, &edits, context).await?;
        }
        Ok(response)
    }

    pub(crate) async fn accept_loss(
        &self,
        request: v1::AcceptLossRequest,
        context: &CallContext,
    ) -> Result<v1::AcceptLossResponse, Failure> {
        let v1::AcceptLossRequest {
            group,
            topic,
            partitions,
        } = &request;
        let active = self.control.need_feature(COUNTED_JOBS, context).await;
        active.map_err(|failure| match failure.reason {
            Reason::FeatureInactive => Failure {
                message: format!("{}; {UNTIL_VERSION_10}", failure.message),
                ..failure
            },
            _ => failure,
        })?;
        let has_any = |one: &QueueStatus| one.unaccepted_trimmed() > 0;
        let (chosen, mut edits) = (
            self.chosen(group, (topic, partitions), has_any, context)
                .await?,
            Vec::new(),
        );
        for (id, one) in &chosen {
            let (log_start, total) = (one.log_start, one.trimmed.saturating_add(one.overtaken));
            edits.push(QueueEdit::of(
                *id,
                QueueChange::Trim(TrimQueue { log_start }),
            ));
            edits.push(QueueEdit::of(
                *id,
                QueueChange::AcceptTrimmed(AcceptTrimmed { total, log_start }),
            ));
        }
        match self
            .place(group, context)
            .await?
            .filter(|_| !edits.is_empty())
        {
            Some(place) => _ = self.edit(&place, group, &edits, context).await?,
            None => _ = self.existing_queue(group, context).await?,
        }
        Ok(v1::AcceptLossResponse {
            offsets: chosen.iter().map(|(_, one)| one.unaccepted_trimmed()).sum(),
        })
    }

    /// The named partitions that pass `test`, with their ids. The caller must be allowed to read them.
    async fn chosen(
        &self,
        group: &str,
        (topic, partitions): (&str, &[u32]),
        test: impl Fn(&QueueStatus) -> bool,
        context: &CallContext,
    ) -> Result<Vec<(u64, QueueStatus)>, Failure> {
        if !topic.is_empty() {
            self.router
                .chosen_partitions(topic, partitions, context)
                .await?;
        } else if !partitions.is_empty() {
            return Err(Failure::invalid("partitions", "needs a topic"));
        }
        let (indexes, mut chosen) = (btree::set(partitions), Vec::new());
        for one in self
            .describe_partitions(group, (QueueDetail::Backlog, true), context)
            .await?
        {
            if test(&one)
                && (topic.is_empty() || one.topic == topic)
                && (indexes.is_empty() || indexes.contains(&one.partition))
            {
                self.authorize(context, Right::Read, Resource::Topic(&one.topic))?;
                chosen.push((
                    self.router
                        .find(&one.topic, one.partition, context)
                        .await?
                        .group()
                        .0,
                    one,
                ));
            }
        }
        Ok(chosen)
    }

    async fn existing_queue(
        &self,
        name: &str,
        context: &CallContext,
    ) -> Result<v1::GroupDescription, Failure> {
        let missing = || Failure::new(Reason::GroupNotFound, format!("there is no queue {name:?}"));
        self.find_queue(name, context).await?.ok_or_else(missing)
    }

    /// `None` if no group has that name. A consumer group is refused.
    pub(super) async fn find_queue(
        &self,
        name: &str,
        context: &CallContext,
    ) -> Result<Option<v1::GroupDescription>, Failure> {
        let request = v1::DescribeGroupRequest {
            group: name.to_owned(),
        };
        match self.groups.visible_group(request, context).await {
            Ok(group) if group.queue => Ok(Some(group)),
            Ok(_) => Err(Failure::new(
                Reason::GroupNotFound,
                format!("{name:?} is a consumer group, not a queue"),
            )),
            Err(failure) if failure.reason == Reason::GroupNotFound => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

fn partition(status: QueueStatus, members: &[v1::GroupMember]) -> v1::QueuePartition {
    let (kept, trimmed) = (&status.state.kept, status.unaccepted_trimmed());
    if status.is_unbegun {
        let QueueStatus {
            topic,
            partition,
            warnings,
            ..
        } = status;
        return v1::QueuePartition {
            topic,
            partition,
            trimmed,
            warnings,
            ..Default::default()
        };
    }
    let retried = kept.retried.first();
    let oldest_hold = status.hold.map(|(hold, time)| {
        let mut ids = members.iter().map(|member| &member.member_id);
        v1::QueueHold {
            offset: hold.offset,
            member_id: ids
                .find(|id| holder_of(id) == hold.holder)
                .cloned()
                .unwrap_or_default(),
            held_ms: time.as_millis() as u64,
        }
    });
    v1::QueuePartition {
        oldest_hold,
        open_transaction: status.open_transaction,
        blocker_count: status.blocker_count,
        blocked_missing: status.blocked.missing,
        topic: status.topic,
        partition: status.partition,
        start_offset: Some(status.start_offset.min(retried.unwrap_or(u64::MAX))),
        kept: status.kept,
        first_kept_offset: kept.resting.first(),
        end_offset: status.end_offset,
        backlog: status.backlog,
        in_flight: status.in_flight,
        awaiting_redelivery: status.awaiting_redelivery,
        redeliveries: status.redeliveries,
        accepted: status.accepted,
        rejected: status.rejected,
        exhausted: status.exhausted,
        dropped: status.dropped,
        waiting: status.waiting,
        delayed: status.delayed,
        next_due_ms: status.next_due.map(|time| time.as_millis() as u64),
        trimmed,
        warnings: status.warnings,
        dead_letters_pending: status.dead_letters_pending,
        dead_letter_error: status.dead_letter_error.unwrap_or_default(),
        ordered: status.is_ordered,
        blocked: status.blocked.value(),
        blockers: status.blockers.iter().filter_map(blocker).collect(),
    }
}

fn blocker(blocker: &Blocker) -> Option<v1::QueueBlocker> {
    let state = match blocker.phase {
        Phase::Available => v1::QueueBlockerState::Available,
        Phase::Held => v1::QueueBlockerState::InFlight,
        Phase::Waiting => v1::QueueBlockerState::Waiting,
        Phase::Rejected | Phase::Exhausted => v1::QueueBlockerState::DeadLetterPending,
        Phase::Done => return None,
    };
    Some(v1::QueueBlocker {
        offset: blocker.offset,
        blocked: blocker.blocked,
        state: state.into(),
    })
}
