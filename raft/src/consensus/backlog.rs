//! Applies committed entries that are no longer in memory, a piece at a time.
//!
//! openraft collects all the entries of a commit before it applies the first, and a returning replica may commit gigabytes at once. So
//! it gets [`AppRecord::Unread`] placeholders in their place: one for the last entry, and one for each that a proposer may be waiting
//! for. Applying a placeholder reads and applies every entry up to its own.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use openraft::EntryPayload;
use openraft::entry::RaftEntry;

use super::store::LogStore;
use super::types::{AppRecord, Entry, log_id};
use crate::journal::{Journal, LogPos};

/// The most bytes read at once for applying, unless a single batch is larger.
const APPLY_READ_MAX_BYTES: u64 = 1 << 20;

/// The placeholders for the entries at `indexes`. Only those of `led_terms` can have been proposed here.
pub(super) fn placeholders(
    journal: &Journal,
    indexes: Range<u64>,
    led_terms: &[u64],
) -> Vec<Entry> {
    let pos_at = |index| {
        Some(LogPos {
            term: journal.term_at(index)?,
            index,
        })
    };
    let Some((first, last)) = pos_at(indexes.start).zip(pos_at(indexes.end - 1)) else {
        return Vec::new();
    };
    let (mut positions, mut from) = (Vec::new(), first.index);
    for LogPos { term, index: end } in journal.term_ends(first, last) {
        if led_terms.contains(&term) {
            positions.extend((from..=end).map(|index| LogPos { term, index }));
        }
        from = end + 1;
    }
    positions.push(last);
    positions.dedup();
    let unread = || EntryPayload::Normal(AppRecord::Unread(indexes.clone()));
    Vec::from_iter(
        positions
            .into_iter()
            .map(|pos| Entry::new(log_id(pos), unread())),
    )
}

/// Which entries a state machine needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    All,
    /// Control entries, and the last of consecutive batches: all that a high watermark depends on.
    Ends,
}

/// Reads the entries that placeholders stand for, in order.
#[derive(Default)]
pub(super) struct Backlog {
    next_index: u64,
    read_ahead: VecDeque<Entry>,
}

impl Backlog {
    /// The next entry to apply on the way to the placeholder at `upto`, which stands for a part of `indexes`.
    pub async fn next(
        &mut self,
        log: &LogStore,
        indexes: &Range<u64>,
        upto: u64,
        needs: Needs,
    ) -> io::Result<Entry> {
        if self.read_ahead.is_empty() {
            let from = self.next_index.max(indexes.start);
            let (from, to) = match needs {
                Needs::All => (from, indexes.end),
                Needs::Ends => {
                    let end = log.journal().end_of_batches(from).min(upto + 1);
                    let last = end.saturating_sub(1).max(from);
                    (last, last + 1)
                }
            };
            self.read_ahead = log.read(from, to, APPLY_READ_MAX_BYTES).await?.into();
        }
        let entry = self.read_ahead.pop_front().filter(|it| it.index() <= upto);
        let missing = || io::Error::other(format!("the committed entry {upto} is not in the log"));
        let entry = entry.ok_or_else(missing)?;
        self.next_index = entry.index() + 1;
        Ok(entry)
    }
}
