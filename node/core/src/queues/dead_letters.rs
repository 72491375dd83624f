//! Writes rejected and exhausted messages to their group's dead-letter topic, with the headers of KIP-1191.
//!
//! An offset is done only after its dead letter is committed. So a crash can repeat a dead letter, and a topic that is missing or
//! refuses the write holds up the queue. So do a missing right of the user who directed the letters, and a denial: see `directors`. A letter is
//! never cut, so one that is too large for the topic waits too.

use super::{
    Coordinator, Queues,
    driver::ATTEMPT,
    partition_of_queue,
    reader::{Read, ReadMode, ReadRequest},
    window::hash_of,
};
use crate::{Form, Found, configs::ShareConfigs, routing::lookup::partition_in};
use imprint_client::{group::is_dead_letter_header, records_of};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    controller::{
        ControllerState, TopicRecord, configs::TAKES_DEAD_LETTERS, settings::TopicSettings,
    },
    queues::{DeadLettered, Phase, Queue, QueueChange, Span},
};
use imprint_proto::{
    batch::{
        BatchBuilder, BuildError, FrameView, HEADER_LEN, HeaderValue, Message, PRODUCER_HEADER_KEY,
        StampedBatch, UserHeader, user_headers,
    },
    kafka::{EXTRA_HEADER, ExtraBuilder},
    limits::DEAD_LETTER_BYTES,
    v1,
};
use imprint_raft::planted::Bug;
use std::time::Duration;

/// In one batch.
const MAX_LETTERS: usize = 500;
const READ_BYTES: u32 = 1 << 20;

/// Collects the dead letters of one queue into a batch.
struct Letters<'a> {
    group: &'a str,
    queue: &'a Queue,
    now_us: u64,
    batch: BatchBuilder,
    /// The offsets in the batch.
    ranges: Vec<(u64, u64)>,
}

impl Queues {
    /// Returns when the queue has no more, or at the first failure, which the queue's description then shows.
    pub(super) async fn write_dead_letters(
        &self,
        coordinator: &Coordinator,
        group: &str,
        id: u64,
    ) -> Result<(), Failure> {
        let (shard, key) = (&coordinator.shard, (group.to_owned(), id));
        let has_letters = |queue: &&Queue| queue.spans.iter().any(Span::is_dead_letter);
        while let Some(queue) =
            shard.read(|state| state.queue(group, id).filter(has_letters).cloned())
        {
            let sent = Box::pin(self.send_dead_letters(coordinator, group, id, &queue));
            let written = match sent.await {
                Ok(written) => written,
                Err(_) if Bug::ArchiveBeforeDeadLetter.is_planted() => DeadLettered {
                    ranges: vec![(queue.start, queue.end())],
                    ..DeadLettered::default()
                },
                Err(failure) => {
                    let error = failure.to_string();
                    if shard
                        .dead_letter_errors
                        .lock()
                        .insert(key, error.clone())
                        .is_none()
                    {
                        let (topic, partition) = (&queue.topic, queue.partition);
                        tracing::warn!(
                            ?group,
                            topic,
                            partition,
                            error,
                            "dead letters cannot be written; they are kept and tried again"
                        );
                    }
                    return Err(failure);
                }
            };
            shard.dead_letter_errors.lock().remove(&key);
            let change = QueueChange::DeadLettered(written);
            self.change_here(coordinator, group, id, change).await?;
        }
        Ok(())
    }

    /// Commits one batch, and returns the offsets that need no further dead letter.
    async fn send_dead_letters(
        &self,
        coordinator: &Coordinator,
        group: &str,
        id: u64,
        queue: &Queue,
    ) -> Result<DeadLettered, Failure> {
        let context = &CallContext::node(ATTEMPT);
        let log = [coordinator.log.id];
        let state = self.router.confirm_deletion(log).await?.state();
        let configs = ShareConfigs::of(&state, &self.node.settings, group);
        let Some(topic) = configs.dead_letter_topic.clone() else {
            let keeps_exhausted = configs.keeps_exhausted;
            if keeps_exhausted && configs.counts_jobs {
                return self.keep_in_place(id, queue).await;
            }
            let ranges = queue.ranges().filter(|(_, span)| span.is_dead_letter());
            let ranges = Vec::from_iter(ranges.map(|(offsets, _)| (offsets.start, offsets.end)));
            tracing::warn!(
                ?group,
                topic = queue.topic,
                partition = queue.partition,
                from = ranges.first().map(|range| range.0),
                upto = ranges.last().map(|range| range.1),
                keeps_exhausted,
                "the queue has no dead-letter topic: rejected messages are dropped, and exhausted ones unless it keeps them"
            );
            return Ok(DeadLettered {
                ranges,
                keeps_exhausted,
                ..DeadLettered::default()
            });
        };
        let target = self
            .router
            .look_up(context, |state| target_in(state, &topic, queue))
            .await?;
        configs.check_topic(&queue.topic)?;
        check_takes_dead_letters(&target.topic)?;
        let own = &state.sections.configs.groups[group];
        self.node.check_directors(own, Some(&queue.topic), &topic)?;
        if configs.dead_letter_copies {
            self.node
                .check_not_opened((group, own), &queue.topic, &topic)?;
        }
        let (mut pending, mut originals) = (pending_in(queue), Vec::new());
        if configs.dead_letter_copies {
            originals = self.originals(id, queue, &mut pending).await?;
        }
        let target = self.partition_for_letters(target, &mut pending, &originals, context);
        let target = Box::pin(target).await?;
        let limit = self
            .node
            .batch_sizes()
            .of_topic(&TopicSettings::of(&target.topic.settings));
        let mut letters = Letters {
            group,
            queue,
            now_us: self.clock.now_micros(),
            batch: BatchBuilder::new(self.node.batch_limits_up_to(limit.for_dead_letter().bytes)),
            ranges: Vec::new(),
        };
        let refused = |error: BuildError| {
            let message = format!("topic {topic:?} needs a higher max_batch_bytes: {error}");
            Failure::new(Reason::BatchTooLarge, message)
        };
        let filled = letters.fill(&pending, &originals, limit.bytes);
        filled.map_err(refused)?;
        let request = v1::SendRequest {
            topic: topic.clone(),
            partition: target.index,
            batch: letters.batch.build().map_err(refused)?.into_bytes(),
            ..Default::default()
        };
        self.produce.send(request, context).await?;
        Ok(DeadLettered {
            ranges: letters.ranges,
            ..DeadLettered::default()
        })
    }

    /// For a queue without a dead-letter topic.
    async fn keep_in_place(&self, id: u64, queue: &Queue) -> Result<DeadLettered, Failure> {
        let (mut pending, mut keys) = (pending_in(queue), Vec::new());
        if queue.is_ordered {
            let originals = self.originals(id, queue, &mut pending).await?;
            let is_pending = |offset| pending.binary_search_by_key(&offset, |(at, _)| *at).is_ok();
            let records = originals
                .iter()
                .flat_map(records_of)
                .filter(|one| is_pending(one.offset));
            keys.extend(records.filter_map(|one| Some((one.offset, hash_of(one.key()?).get()))));
        }
        Ok(DeadLettered {
            ranges: Vec::from_iter(pending.iter().map(|(offset, _)| (*offset, offset + 1))),
            keeps_exhausted: true,
            keeps_rejected: true,
            keys,
        })
    }

    /// Plain batches with the messages that the log still has. Shortens `pending` to what one read covers.
    async fn originals(
        &self,
        id: u64,
        queue: &Queue,
        pending: &mut Vec<(u64, Span)>,
    ) -> Result<Vec<StampedBatch>, Failure> {
        let source = partition_of_queue(&self.node.controller(), id, queue);
        let source = &source.ok_or_else(|| Failure::topic_not_found(&queue.topic))?;
        let offset = pending.first().map_or(0, |(offset, _)| *offset);
        let request = ReadRequest {
            offset,
            max_bytes: READ_BYTES,
            mode: ReadMode {
                isolation: v1::Isolation::Uncommitted,
                form: Form::Plain,
            },
            // This node's replica may be a little behind.
            wait: Duration::from_secs(1),
            queue_end: offset,
            verify_epoch: None,
        };
        let (Read::Stretch(log) | Read::Trimmed(log)) = self.read(source, request).await? else {
            return Ok(Vec::new());
        };
        pending.retain(|(offset, _)| log.offsets.contains(offset));
        if pending.is_empty() {
            let message = format!("offset {offset} is not readable yet");
            return Err(Failure::new(Reason::ReplicaNotOpen, message));
        }
        Ok(Vec::from_iter(
            log.batches.iter().map(|one| one.batch.clone()),
        ))
    }
}

/// The first offsets that wait for a dead letter.
fn pending_in(queue: &Queue) -> Vec<(u64, Span)> {
    let pending = queue.ranges().filter(|(_, span)| span.is_dead_letter());
    let pending = pending.flat_map(|(offsets, span)| offsets.map(|offset| (offset, *span)));
    pending.take(MAX_LETTERS).collect()
}

pub(super) fn check_takes_dead_letters(topic: &TopicRecord) -> Result<(), Failure> {
    if TAKES_DEAD_LETTERS.stored(&topic.settings) == Some("false") {
        let problem = format!("{:?} has {}=false", topic.name, TAKES_DEAD_LETTERS.name);
        return Err(Failure::invalid("dead_letter_topic", problem));
    }
    Ok(())
}

/// The dead letters of a partition stay in order, unless their keys place them.
fn target_in(state: &ControllerState, topic: &str, queue: &Queue) -> Result<Found, Failure> {
    if topic == queue.topic {
        let message = format!(
            "topic {topic:?} cannot take its own dead letters: they would be delivered again"
        );
        return Err(Failure::new(Reason::InvalidArgument, message));
    }
    let partitions = partition_in(state, topic, 0)?.topic.partitions.len() as u32;
    partition_in(state, topic, queue.partition % partitions)
}

impl Letters<'_> {
    /// Adds as many as fit. Only a single one may pass `max_bytes`. A message that is no longer in the log leaves only its headers.
    fn fill(
        &mut self,
        pending: &[(u64, Span)],
        originals: &[StampedBatch],
        max_bytes: u64,
    ) -> Result<(), BuildError> {
        let frames = originals.iter().flat_map(|batch| {
            batch
                .frames()
                .map(|frame| (frame.offset(batch.base_offset()), frame))
        });
        let mut frames = frames.peekable();
        let mut most_bytes = HEADER_LEN as u64;
        for (offset, span) in pending {
            while frames.next_if(|(at, _)| at < offset).is_some() {}
            let original = frames
                .next_if(|(at, _)| at == offset)
                .map(|(_, frame)| frame);
            most_bytes += original.map_or(0, |frame| frame.len_bytes() as u64) + DEAD_LETTER_BYTES;
            if most_bytes > max_bytes && !self.batch.is_empty() {
                break;
            }
            match self.push(*offset, span, original) {
                Err(_) if !self.batch.is_empty() => break,
                pushed => pushed?,
            }
            self.ranges.push((*offset, offset + 1));
        }
        Ok(())
    }

    fn push(
        &mut self,
        offset: u64,
        span: &Span,
        original: Option<FrameView<'_>>,
    ) -> Result<(), BuildError> {
        let numbers = [self.queue.partition.into(), offset, span.deliveries.into()]
            .map(|number: u64| number.to_string());
        let cause = match span.phase {
            Phase::Rejected => "Offset rejected by client.",
            _ => "Offset delivery count exceeded the threshold.",
        };
        let mut null_value = ExtraBuilder::default();
        null_value.null_value();
        let null_value = null_value.build().unwrap_or_default();
        let mut headers = match original {
            Some(frame) => own_headers(frame.user_headers).collect(),
            None => vec![UserHeader::new(EXTRA_HEADER, HeaderValue::Raw(&null_value))],
        };
        headers.extend([
            UserHeader::text("__dlq.errors.topic", &self.queue.topic),
            UserHeader::text("__dlq.errors.partition", &numbers[0]),
            UserHeader::text("__dlq.errors.offset", &numbers[1]),
            UserHeader::text("__dlq.errors.group", self.group),
            UserHeader::text("__dlq.errors.delivery.count", &numbers[2]),
            UserHeader::text("__dlq.errors.message", cause),
        ]);
        self.batch.push(Message {
            id: original.map_or(0, |frame| frame.id),
            origin_timestamp_us: self.now_us,
            payload: original.map_or(&[], |frame| frame.payload),
            headers: &headers,
        })
    }
}

/// The headers of a message, with its key, but not those of its producer or of an earlier dead letter.
fn own_headers(block: &[u8]) -> impl Iterator<Item = UserHeader<'_>> {
    let is_foreign =
        |key: &[u8]| key == PRODUCER_HEADER_KEY.as_bytes() || is_dead_letter_header(key);
    let headers = user_headers::iter(block).flatten();
    headers
        .filter(move |header| !is_foreign(header.key))
        .map(|header| header.decoded())
}
