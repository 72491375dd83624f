//! What a dispatcher knows of the log of an ordered queue: the key of each unfinished offset, and some of the batches.
//!
//! 1. A message is claimed only when every earlier one with its key is done.
//! 2. With room in the window and an idle worker, each key's first unfinished message is delivered once it is due.
//! 3. A blocked message uses no delivery.
//!
//! Nothing here is stored: a new dispatcher reads the batches with unfinished offsets again. An entry goes only once a committed
//! view has finished it. So whatever a claim's plan finds done among the entries is a prediction, which the state checks.

mod batches;
mod keys;
mod scan;
#[cfg(test)]
mod tests;

pub(super) use keys::{Entry, hash_of};
pub(super) use scan::Terms;

use super::reader::Stretch;
use batches::Batches;
use imprint_node_base::permits::{Budget, Permit};
use imprint_node_state::queues::{Phase, Queue};
use imprint_proto::v1::Isolation;
use keys::Content;
use scan::{Scan, Stop};
use std::{collections::VecDeque, ops::Range, sync::Arc};

/// The entries of one read.
const MAX_ENTRIES: usize = 10_000;
/// The same while the node's memory for keys is used up. A window may always look this far beyond the queue's end.
const FEW_ENTRIES: usize = 100;
/// The batches of a window take less than this many full reads, besides its last read.
const READS_KEPT: u64 = 15;

pub(super) struct Window {
    pub generation: u64,
    /// The unfinished offsets of the last committed view, ascending. The last range has no end.
    open: Vec<Range<u64>>,
    /// Ascending. They cover the open offsets below `end`.
    entries: VecDeque<Entry>,
    end: u64,
    /// The leader epoch at `end`; 0 if that is not known.
    pub epoch: u64,
    /// A read has shown that the offsets below it are trimmed.
    log_start: u64,
    /// It may have messages of open or aborted transactions.
    has_uncommitted: bool,
    batches: Batches,
    /// Ascending. They were waiting at a compaction, which may have removed them, and have not been read since.
    unchecked: VecDeque<Range<u64>>,
    /// The next claim lists the keys of all available messages, so that the state keeps those with a held key at once.
    lists_all_keys: bool,
    /// `None` after a change.
    scan: Option<Scan>,
    budget: Arc<Budget>,
    /// For the entries.
    memory: Permit,
}

/// What a window has to read next.
#[derive(Debug, PartialEq)]
pub(super) enum Need {
    /// The batch of a message that can be delivered, or may be gone.
    Batch(u64),
    /// The keys from this offset on.
    Keys(u64),
}

impl Window {
    /// `queue` is a committed view.
    pub fn new(queue: &Queue, budget: &Arc<Budget>) -> Self {
        let mut window = Self::empty(queue.generation, Vec::new(), budget);
        window.adopt(queue);
        window
    }

    fn empty(generation: u64, open: Vec<Range<u64>>, budget: &Arc<Budget>) -> Self {
        Self {
            generation,
            open,
            entries: VecDeque::new(),
            end: 0,
            epoch: 0,
            log_start: 0,
            has_uncommitted: false,
            batches: Batches::default(),
            unchecked: VecDeque::new(),
            lists_all_keys: false,
            scan: None,
            budget: Arc::clone(budget),
            memory: budget.take_anyway(0),
        }
    }

    /// Forgets all that was read.
    pub fn restart(&mut self) {
        let open = std::mem::take(&mut self.open);
        *self = Self::empty(self.generation, open, &self.budget);
    }

    /// Drops what a committed view of the same generation has finished.
    pub fn adopt(&mut self, queue: &Queue) {
        assert_eq!(queue.generation, self.generation);
        let unfinished = queue.ranges().filter(|(_, span)| span.phase != Phase::Done);
        let unfinished = unfinished.map(|(offsets, _)| offsets);
        self.open = Vec::from_iter(unfinished.chain(std::iter::once(queue.end()..u64::MAX)));
        let mut open = self.open.iter().peekable();
        let mut kept = Vec::from_iter(self.entries.drain(..self.count_below(queue.end())));
        kept.retain_mut(|entry| {
            while open.next_if(|range| range.end <= entry.offset).is_some() {}
            open.peek()
                .is_some_and(|range| entry.cut_below(range.start))
        });
        for entry in kept.into_iter().rev() {
            self.entries.push_front(entry);
        }
        let open = &self.open;
        self.batches
            .retain(|read| first_open(open, read.offsets.start) < read.offsets.end);
        self.note_change();
    }

    /// The entries or the view have changed.
    pub fn note_change(&mut self) {
        self.scan = None;
        if self.entries.capacity() > 2 * self.entries.len() + FEW_ENTRIES {
            self.entries.shrink_to_fit();
        }
        let bytes = self.entries.capacity() * size_of::<Entry>();
        self.memory.settle(bytes as u64);
    }

    /// A claim has met a held key. Only the state knows those, and one message per claim would hold up the other keys.
    pub fn note_held_key(&mut self) {
        self.lists_all_keys = true;
        self.note_change();
    }

    fn count_below(&self, offset: u64) -> usize {
        self.entries.partition_point(|entry| entry.offset < offset)
    }

    /// Adds a read that began where [`Window::need`] said. `max_bytes` is the size of a full read.
    /// A removed message that `is_busy` keeps its key, so that it blocks no other.
    pub fn take(
        &mut self,
        (read, entries): (Stretch, Vec<Entry>),
        is_busy: impl Fn(u64) -> bool,
        isolation: Isolation,
        max_bytes: u32,
    ) {
        let known = self.count_below(read.offsets.start)..self.count_below(read.offsets.end);
        for entry in self.entries.range_mut(known) {
            // Compaction has removed it since its key was read.
            if read.batch_of(entry.offset).is_none() && !is_busy(entry.offset) {
                entry.content = Content::Gap { end: entry.end() };
            }
        }
        if read.offsets.end > self.end && !read.offsets.is_empty() {
            self.epoch = read.epoch;
            self.extend(entries, read.offsets.end);
        }
        self.has_uncommitted |= isolation == Isolation::Uncommitted
            && read.batches.iter().any(|one| one.batch.is_transactional());
        self.note_checked(read.offsets.clone());
        self.batches.add(read, READS_KEPT * u64::from(max_bytes));
        self.note_change();
    }

    /// A read has found the log's start at the end of `gap`.
    pub fn take_trimmed(&mut self, gap: Range<u64>) {
        self.log_start = self.log_start.max(gap.end);
        self.extend([Entry::gap(gap.clone())], gap.end);
        self.note_checked(gap);
        self.note_change();
    }

    /// Has the waiting messages read again: one that is gone would block its key until its pause ends.
    pub fn note_compaction(&mut self, queue: &Queue) {
        let waiting = queue.ranges().filter(|(_, it)| it.phase == Phase::Waiting);
        let known = waiting.map(|(offsets, _)| offsets.start..offsets.end.min(self.end));
        self.unchecked = known.filter(|offsets| !offsets.is_empty()).collect();
        self.batches.drop_below(u64::MAX);
    }

    fn note_checked(&mut self, read: Range<u64>) {
        while let Some(first) = self.unchecked.front_mut()
            && read.contains(&first.start)
        {
            first.start = read.end;
            if first.is_empty() {
                self.unchecked.pop_front();
            }
        }
    }

    fn extend(&mut self, entries: impl IntoIterator<Item = Entry>, end: u64) {
        for mut entry in entries {
            if entry.cut_below(first_open(&self.open, self.end.max(entry.offset))) {
                self.entries.push_back(entry);
            }
        }
        self.end = self.end.max(end);
    }

    /// The log's start, if the queue has yet to finish and count offsets below it.
    pub fn overtaking(&self, queue: &Queue) -> Option<u64> {
        Some(self.log_start).filter(|start| queue.start < *start && queue.overtaken(*start) > 0)
    }

    /// Whether a fetch at this level may get its messages.
    pub fn suits(&self, isolation: Isolation) -> bool {
        isolation == Isolation::Uncommitted || !self.has_uncommitted
    }

    pub fn held_bytes(&self) -> u64 {
        self.batches.bytes()
    }

    /// Their messages are read again before they are delivered.
    pub fn drop_batches_below(&mut self, offset: u64) {
        self.batches.drop_below(offset);
    }

    /// The most entries that the next read may add.
    pub fn max_entries(&self) -> usize {
        match self.budget.used() < self.budget.limit() {
            true => MAX_ENTRIES,
            false => FEW_ENTRIES,
        }
    }

    /// Whether few entries lie beyond the queue's end.
    fn runs_low(&self, queue: &Queue) -> bool {
        self.entries.len() - self.count_below(queue.end()) < FEW_ENTRIES
    }

    fn lacks_memory(&self, queue: &Queue) -> bool {
        self.max_entries() < MAX_ENTRIES && !self.runs_low(queue)
    }

    /// A read replaces other batches only if the oldest deliverable message needs it, or if there is none.
    pub fn need(&self, queue: &Queue, max_bytes: u32) -> Option<Need> {
        let scan = self.scan.as_ref()?;
        let has_space = self.held_bytes() < READS_KEPT * u64::from(max_bytes);
        let mut offsets = scan.ready.iter().map(|ready| ready.offset).enumerate();
        if let Some((place, offset)) = offsets.find(|(_, at)| self.batches.get(*at).is_none()) {
            return (place == 0 || has_space).then_some(Need::Batch(offset));
        }
        if let Some(offsets) = self.unchecked.front() {
            return Some(Need::Batch(offsets.start));
        }
        let is_wanted = scan.ready.is_empty() || has_space && self.runs_low(queue);
        let may_look = match scan.stop {
            Stop::Unread => !self.lacks_memory(queue),
            // Nothing can pass it, but a report names it only if messages are known to wait.
            Stop::UnknownKey(_) => self.runs_low(queue),
            Stop::Enough | Stop::Full | Stop::Delayed => false,
        };
        (may_look && is_wanted).then(|| Need::Keys(self.first_unread()))
    }

    /// The first unfinished offset whose key it lacks.
    pub fn first_unread(&self) -> u64 {
        first_open(&self.open, self.end)
    }
}

/// The first offset of `open` from `offset` on.
fn first_open(open: &[Range<u64>], offset: u64) -> u64 {
    let range = open.get(open.partition_point(|range| range.end <= offset));
    range.map_or(u64::MAX, |range| range.start.max(offset))
}
