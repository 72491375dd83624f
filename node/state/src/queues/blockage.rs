//! What waits behind which offset in an ordered queue. The state knows no keys, so whoever has read them reports it to the
//! coordinator's memory: a dispatcher, or the coordinator itself if the queue stands still.

use super::{Phase, Queue};
use imprint_proto::envelope;
use std::time::Duration;
use tokio::time::Instant;

/// A dispatcher with workers reports every few seconds.
const REPORT_LASTS: Duration = Duration::from_secs(15);

envelope! {
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct Blockage: version 1, compat 0 {
        generation: u64,
        /// The messages in the window that wait for an earlier one.
        blocked: u64,
        /// The few offsets that block most, in that order, each with the number of messages behind it.
        blockers: Vec<(u64, u64)>,
        /// The log has further messages, and the window no room for them.
        is_full: bool,
        /// The batch at this offset cannot be read.
        unreadable: Option<u64>,
        /// The messages from here on were not counted.
        #[since(1)]
        counted_to: u64 = 0,
        /// How many offsets block any.
        #[since(1)]
        blocker_count: u64 = 0,
    }
}

impl Blockage {
    fn behind_blockers(&self) -> u64 {
        self.blockers.iter().map(|(_, blocked)| blocked).sum()
    }

    /// Why other keys stand still although no worker is busy with the cause.
    pub fn stall(&self, queue: &Queue) -> Option<String> {
        if let Some(offset) = self.unreadable {
            return Some(format!(
                "the batch at offset {offset} cannot be read, and key order lets nothing pass it; see `imprint verify`"
            ));
        }
        let is_idle = |offset| !matches!(queue.phase_of(offset), Phase::Held | Phase::Available);
        let (offset, _) = self.blockers.first()?;
        self.full_window().filter(|_| is_idle(*offset))
    }

    pub fn full_window(&self) -> Option<String> {
        let (offset, blocked) = self.blockers.first().filter(|_| self.is_full)?;
        Some(format!(
            "later keys wait for room in the window of --max-in-flight: {blocked} message(s) are blocked behind offset {offset}"
        ))
    }
}

/// A blockage, and when it was reported.
#[derive(Debug, Clone)]
pub struct Report {
    blockage: Blockage,
    at: Instant,
    /// [`Queue::finished`] at that time.
    finished: u64,
}

impl Report {
    /// `None` if the blockage is of another generation, or if less of the log was read for it than for the one before.
    pub fn new(blockage: &Blockage, queue: &Queue, before: Option<&Self>) -> Option<Self> {
        let finished = queue.finished();
        let is_news = before.is_none_or(|before| {
            let known = before.current(queue);
            blockage.blocked >= known.behind_blockers()
                && (before.finished != finished || blockage.counted_to >= known.counted_to)
        });
        let is_valid = queue.is_ordered && blockage.generation == queue.generation;
        (is_valid && (is_news || blockage.unreadable.is_some())).then(|| Self {
            blockage: blockage.clone(),
            at: Instant::now(),
            finished,
        })
    }

    /// What is still true. An offset blocks for as long as it is unfinished, also without workers.
    pub fn current(&self, queue: &Queue) -> Blockage {
        let reported = &self.blockage;
        if reported.generation != queue.generation {
            return Blockage::default();
        }
        let mut current = reported.clone();
        let is_unfinished = |offset: &u64| queue.phase_of(*offset) != Phase::Done;
        current.blockers.retain(|(offset, _)| is_unfinished(offset));
        current.is_full &= current.blockers.first() == reported.blockers.first();
        let ended = reported.blockers.len() - current.blockers.len();
        current.blocker_count = current.blocker_count.saturating_sub(ended as u64);
        if self.at.elapsed() > REPORT_LASTS {
            current.unreadable = None;
            if queue.finished() != self.finished {
                (current.blocked, current.counted_to) = (current.behind_blockers(), 0);
                current.blocker_count = current.blockers.len() as u64;
            }
        }
        current
    }
}

envelope! {
    /// The oldest delivery that is in flight.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Hold: version 0, compat 0 {
        offset: u64,
        holder: u64,
        deliveries: u16,
        /// When the coordinator first saw it, by the clock of locks.
        seen_us: u64,
    }
}

impl Hold {
    /// `earlier` if that delivery is still the oldest.
    pub fn oldest(queue: &Queue, earlier: Option<Self>, now_us: u64) -> Option<Self> {
        let (offsets, span) = queue.ranges().find(|(_, span)| span.phase == Phase::Held)?;
        let at = |seen_us| Self {
            offset: offsets.start,
            holder: span.holder,
            deliveries: span.deliveries,
            seen_us,
        };
        Some(
            earlier
                .filter(|it| *it == at(it.seen_us))
                .unwrap_or(at(now_us)),
        )
    }
}
