//! What descriptions and metrics show of a queue.

use super::Queues;
use imprint_node_state::progress::Progress;
use imprint_node_state::queues::{Blockage, Hold, Outlook, Phase, Queue, Span};
use imprint_proto::v1::{self, Figure, Missing};
use std::time::Duration;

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
#[derive(Debug, Clone, Default, PartialEq)]
pub struct QueueStatus {
    /// As the coordinator has it.
    pub state: Queue,
    pub topic: String,
    pub partition: u32,
    /// The first offset that is neither finished nor trimmed.
    pub start_offset: u64,
    /// 0 if that is not known.
    pub log_start: u64,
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
    /// Exhausted and neither dead-lettered nor kept.
    pub dropped: u64,
    /// Exhausted, or behind such a message with their key. They wait for an operator, and are no part of the backlog.
    pub kept: u64,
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
    /// No worker has asked for it, and `state` has only the log's start when the queue was given the topic.
    pub is_unbegun: bool,
    pub is_ordered: bool,
    /// Every message that was begun is finished.
    pub is_drained: bool,
    /// Messages in the window that wait for an earlier one with their key.
    pub blocked: Figure,
    /// The few offsets that block most, in that order.
    pub blockers: Vec<Blocker>,
    pub blocker_count: u64,
    /// With the time for which it has lasted at least.
    pub hold: Option<(Hold, Duration)>,
    pub open_transaction: Option<v1::OpenTransaction>,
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
            Progress::Queue(queue).needs(log_start..end) - queue.kept.resting.count(log_start..end)
        };
        let is_released = |span: &Span| span.phase == Phase::Available && span.deliveries > 0;
        let dead_letters_pending = queue.count(0..u64::MAX, Span::is_dead_letter);
        Self {
            state: queue.clone(),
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
            dropped: queue.dropped,
            kept: queue.kept.resting.count(log_start..u64::MAX),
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
            blocked: Figure::exact(0),
            ..Self::default()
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
        let (blocked, delayed) = (blockage.blocked.min(most), self.delayed.unwrap_or(0));
        let uncounted = self.end_offset.map(|end| {
            Progress::Queue(queue).needs(blockage.counted_to.max(self.start_offset)..end)
        });
        self.blocked = match blockage.counted_to {
            _ if !queue.is_ordered
                || blocked + delayed >= most
                || uncounted.is_some_and(|count| count <= delayed) =>
            {
                Figure::exact(blocked)
            }
            0 => Figure::partial(blocked, Missing::NotSampled),
            _ => Figure::partial(blocked, Missing::Cut),
        };
        self.blocker_count = blockage.blocker_count.max(blockage.blockers.len() as u64);
        self.blockers =
            Vec::from_iter(blockage.blockers.iter().map(|&(offset, blocked)| Blocker {
                offset,
                phase: queue.phase_of(offset),
                blocked,
            }));
        self.warnings
            .extend(blockage.stall(queue).or_else(|| blockage.full_window()));
    }

    /// The removed offsets that stop its workers.
    pub(crate) fn unaccepted_trimmed(&self) -> u64 {
        self.state
            .unaccepted_trimmed()
            .saturating_add(self.overtaken)
    }

    /// The backlog without the waiting, the delayed and the blocked messages.
    pub fn due(&self) -> Option<u64> {
        let not_due = self.waiting + self.delayed? + self.blocked.value();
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
        let blockage = blockage.unwrap_or_default();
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
        status.add_blockage(&blockage, queue);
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
