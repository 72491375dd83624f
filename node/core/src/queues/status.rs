//! What descriptions and metrics show of a queue.

use super::Queues;
use imprint_node_state::queues::{Blockage, Kept, Outlook, Phase, Queue, Span};
use std::{ops::Range, time::Duration};

/// How much a description asks of the partitions' leaders.
#[derive(Debug, Clone, Copy)]
pub enum QueueDetail {
    /// Nothing.
    State,
    /// Where their logs start and end.
    Backlog,
    /// Also what is due, and what retention threatens.
    Outlook,
}

/// One group's progress in one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueStatus {
    pub topic: String,
    pub partition: u32,
    /// The first offset that is neither finished nor trimmed.
    pub start_offset: u64,
    /// 0 if that is not known.
    pub log_start: u64,
    /// The finished offsets after `start_offset`.
    pub finished: Vec<Range<u64>>,
    /// The partition's Raft term when the queue last grew; 0 if that is not known.
    pub term: u64,
    /// The high watermark; `None` if the partition's leader did not answer.
    pub end_offset: Option<u64>,
    /// Kafka's lag: the unfinished offsets below `end_offset`, those in flight included.
    pub backlog: Option<u64>,
    /// Locked now.
    pub in_flight: u64,
    pub awaiting_redelivery: u64,
    /// These four count from when the queue was created or its offset set.
    pub accepted: u64,
    pub rejected: u64,
    pub exhausted: u64,
    pub redeliveries: u64,
    /// Exhausted and neither dead-lettered nor kept, or removed from the log while kept.
    pub dropped: u64,
    /// Exhausted, or behind such a message with their key. They wait for an operator, and are no part of the backlog.
    pub kept: u64,
    /// Their offsets, and those of the retried ones that have yet to return.
    pub kept_offsets: Kept,
    pub dead_letters_pending: u64,
    /// Why the last attempt to write dead letters failed.
    pub dead_letter_error: Option<String>,
    /// In the pause before a retry.
    pub waiting: u64,
    /// Younger than the queue's delay; `None` if that is not known.
    pub delayed: Option<u64>,
    /// Until the first waiting or delayed message is due.
    pub next_due: Option<Duration>,
    /// The committed count of unfinished offsets that the log has removed.
    pub trimmed: u64,
    /// Those that are not in that count yet.
    pub overtaken: u64,
    pub warnings: Vec<String>,
    pub is_ordered: bool,
    /// Every message that was begun is finished.
    pub is_drained: bool,
    /// Messages in the window that wait for an earlier one with their key.
    pub blocked: u64,
    /// The few offsets that block most, in that order.
    pub blockers: Vec<Blocker>,
}

/// An unfinished offset of an ordered queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Blocker {
    pub offset: u64,
    pub phase: Phase,
    /// The messages that wait for it.
    pub blocked: u64,
}

impl QueueStatus {
    fn new(queue: &Queue, outlook: Option<Outlook>, dead_letter_error: Option<String>) -> Self {
        let end_offset = outlook.map(|outlook| outlook.log.end);
        let log_start = outlook.map_or(0, |outlook| outlook.log.start);
        let start_offset = queue.start.max(log_start);
        let backlog = |end: u64| {
            let done = queue.count(start_offset..end, |span| span.phase == Phase::Done);
            end.saturating_sub(start_offset) - done + queue.kept.retried.count(log_start..end)
        };
        let is_released = |span: &Span| span.phase == Phase::Available && span.deliveries > 0;
        let dead_letters_pending = queue.count(0..u64::MAX, Span::is_dead_letter);
        let finished = queue.ranges().filter(|(_, span)| span.phase == Phase::Done);
        Self {
            finished: finished.map(|(offsets, _)| offsets).collect(),
            topic: queue.topic.clone(),
            partition: queue.partition,
            start_offset,
            log_start,
            term: queue.epoch,
            end_offset,
            backlog: end_offset.map(backlog),
            in_flight: queue.count(0..u64::MAX, |span| span.phase == Phase::Held),
            awaiting_redelivery: queue.count(start_offset..u64::MAX, is_released),
            accepted: queue.accepted,
            rejected: queue.rejected,
            exhausted: queue.exhausted,
            redeliveries: queue.redeliveries,
            dropped: (queue.dropped).saturating_add(queue.kept.count(0..log_start)),
            kept: queue.kept.resting.count(log_start..u64::MAX),
            kept_offsets: queue.kept.clone(),
            dead_letters_pending,
            dead_letter_error: dead_letter_error.filter(|_| dead_letters_pending > 0),
            waiting: queue.count(start_offset..u64::MAX, |span| span.phase == Phase::Waiting),
            delayed: Some(0),
            next_due: None,
            trimmed: queue.trimmed,
            overtaken: queue.overtaken(log_start),
            warnings: Vec::from_iter(outlook.and_then(|outlook| outlook.risk).map(str::to_owned)),
            is_ordered: queue.is_ordered,
            is_drained: queue.spans.is_empty() && queue.kept.retried.is_empty(),
            blocked: 0,
            blockers: Vec::new(),
        }
    }

    /// The report is a few seconds old, so the backlog may have shrunk since.
    fn add_blockage(&mut self, blockage: &Blockage, queue: &Queue) {
        // A held message that was trimmed is no part of the backlog.
        let is_begun = |span: &Span| !matches!(span.phase, Phase::Available | Phase::Done);
        let begun = queue.count(self.start_offset..u64::MAX, is_begun);
        let most = self
            .backlog
            .map_or(u64::MAX, |all| all.saturating_sub(begun));
        self.blocked = blockage.blocked.min(most);
        self.blockers =
            Vec::from_iter(blockage.blockers.iter().map(|&(offset, blocked)| Blocker {
                offset,
                phase: queue.phase_of(offset),
                blocked,
            }));
        self.warnings
            .extend(blockage.stall(queue).or_else(|| blockage.full_window()));
    }

    /// How many finished offsets a reset to `offset` replays, and how many unfinished or kept ones it skips.
    pub(crate) fn effect_of_reset(&self, offset: u64) -> (u64, u64) {
        let finished_in = |from: u64, to: u64| -> u64 {
            let overlap = |own: &Range<u64>| own.end.min(to).saturating_sub(own.start.max(from));
            self.finished.iter().map(overlap).sum()
        };
        let start = self.start_offset;
        let passed = start.saturating_sub(offset) + finished_in(start.max(offset), u64::MAX);
        (
            passed.saturating_sub(self.kept_offsets.count(offset..u64::MAX)),
            offset.saturating_sub(start) - finished_in(start, offset)
                + self.kept_offsets.count(0..offset),
        )
    }

    /// The backlog without the waiting, the delayed and the blocked messages.
    pub fn due(&self) -> Option<u64> {
        let not_due = self.waiting + self.delayed? + self.blocked;
        Some(self.backlog?.saturating_sub(not_due))
    }
}

impl Queues {
    /// `now_us` is the coordinator's time.
    pub(super) fn status(
        &self,
        group: &str,
        queue: &Queue,
        outlook: Option<Outlook>,
        now_us: u64,
        (dead_letter_error, blockage): (Option<String>, Option<Blockage>),
    ) -> QueueStatus {
        let mut status = QueueStatus::new(queue, outlook, dead_letter_error);
        if queue.is_ordered && blockage.is_none() && !status.is_drained && status.in_flight == 0 {
            let warning = "blocked messages are not counted until a worker asks for messages";
            status.warnings.push(warning.to_owned());
        }
        let blockage = blockage.unwrap_or_default();
        status.add_blockage(&blockage, queue);
        let Outlook {
            log,
            due_end,
            next_due_us,
            ..
        } = outlook.unwrap_or_default();
        let undelivered = log.end.saturating_sub(queue.end().max(log.start));
        if self.delay_us(group) > 0 {
            status.delayed =
                due_end.map(|due_end| log.end.saturating_sub(due_end).min(undelivered));
            if undelivered > 0 && self.clock.expiry_micros().is_none() {
                let warning = "no delayed message becomes due while the nodes' clocks disagree";
                status.warnings.push(warning.to_owned());
            }
        }
        let delayed = status.delayed.unwrap_or(0);
        let delay = next_due_us
            .filter(|_| delayed > 0)
            .map(|due_us| due_us.saturating_sub(self.clock.now_micros()));
        let waiting = queue
            .spans
            .iter()
            .filter(|span| span.phase == Phase::Waiting && span.end > log.start);
        let pauses = waiting.map(|span| span.expires_us.saturating_sub(now_us));
        status.next_due = pauses.chain(delay).min().map(Duration::from_micros);
        if undelivered > delayed
            && status.awaiting_redelivery == 0
            && blockage.full_window().is_none()
            && queue.room(&self.rules(group)) == 0
        {
            status.warnings.push(format!(
                "delivery is at the limit of --max-in-flight: {} held by workers, {} waiting for a retry, {} unwritten dead letter(s)",
                status.in_flight, status.waiting, status.dead_letters_pending
            ));
        }
        status
    }
}
