//! What waits behind which offset in an ordered queue. Only dispatchers know keys, so they report it to the coordinator's memory.

use super::{Phase, Queue};
use imprint_proto::envelope;
use std::time::Duration;
use tokio::time::Instant;

/// A dispatcher with workers reports every few seconds.
const REPORT_LASTS: Duration = Duration::from_secs(15);

envelope! {
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct Blockage: version 0, compat 0 {
        generation: u64,
        /// The messages in the window that wait for an earlier one.
        blocked: u64,
        /// The few offsets that block most, in that order, each with the number of messages behind it.
        blockers: Vec<(u64, u64)>,
        /// The log has further messages, and the window no room for them.
        is_full: bool,
        /// The batch at this offset cannot be read.
        unreadable: Option<u64>,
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
pub struct Report(Blockage, Instant);

impl Report {
    /// `None` if the blockage is of another generation, or if its dispatcher has read less of the log than the one before.
    pub fn new(blockage: &Blockage, queue: &Queue, before: Option<&Self>) -> Option<Self> {
        let known = before.map_or(0, |before| before.current(queue).behind_blockers());
        let is_news = blockage.blocked >= known || blockage.unreadable.is_some();
        (queue.is_ordered && blockage.generation == queue.generation && is_news)
            .then(|| Self(blockage.clone(), Instant::now()))
    }

    /// What is still true. An offset blocks for as long as it is unfinished, also without workers.
    pub fn current(&self, queue: &Queue) -> Blockage {
        if self.0.generation != queue.generation {
            return Blockage::default();
        }
        let mut current = self.0.clone();
        let is_unfinished = |offset: &u64| queue.phase_of(*offset) != Phase::Done;
        current.blockers.retain(|(offset, _)| is_unfinished(offset));
        current.is_full &= current.blockers.first() == self.0.blockers.first();
        if self.1.elapsed() > REPORT_LASTS {
            (current.blocked, current.unreadable) = (current.behind_blockers(), None);
        }
        current
    }
}
