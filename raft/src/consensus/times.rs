//! Lookups between offsets and server times, with a memory of the last answers.
//!
//! Retention, `describe` and the lag of a consumer group that stands still ask the same again and again, and each lookup reads a
//! batch. Only answers about committed offsets are kept. Those change only with a trim or a rewrite of history.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::group::Group;
use crate::journal::{LogPos, ReadError};

/// How many answers of each kind a replica keeps. With 16 and 24 bytes each, that is at most 1.2 KiB.
const MAX_STAMPS: usize = 64;
const MAX_SEARCHES: usize = 4;

/// One replica's last answers, oldest first.
#[derive(Default)]
pub(super) struct KnownTimes(Mutex<Answers>);

#[derive(Default)]
struct Answers {
    version: LogVersion,
    /// Offsets, each with the server time of its batch.
    stamps: VecDeque<(u64, u64)>,
    searches: VecDeque<Search>,
}

/// The log start offset, and the last step that changed history.
type LogVersion = (u64, Option<LogPos>);

#[derive(Clone, Copy)]
struct Search {
    stamp_us: u64,
    offset: u64,
    /// No committed batch was that young, so the answer holds only while the log ends at `offset`.
    is_end: bool,
}

impl KnownTimes {
    fn of(&self, version: LogVersion) -> MutexGuard<'_, Answers> {
        let mut answers = self.0.lock();
        if answers.version != version {
            *answers = Answers {
                version,
                ..Answers::default()
            };
        }
        answers
    }
}

/// Looks up server times in a replica's whole log.
pub struct Times<'a>(pub(super) &'a Arc<Group>);

impl Times<'_> {
    /// The server time of the batch that holds `offset`; `None` outside of the log.
    pub async fn stamp_at(&self, offset: u64) -> Result<Option<u64>, ReadError> {
        if let Some(stamp_us) = self.0.journal.manifest().stamp_at(offset) {
            return Ok(Some(stamp_us));
        }
        let (group, version) = (self.0, self.version());
        let answers = || group.known_times.of(version);
        if let Some((_, stamp_us)) = answers().stamps.iter().find(|(at, _)| *at == offset) {
            return Ok(Some(*stamp_us));
        }
        let commit = group.commit_offset();
        let read = match group.log().read(offset, u64::MAX, 1).await {
            Err(ReadError::BelowStart { .. }) => return Ok(None),
            read => read?,
        };
        let batch = read.batches.first();
        if let Some(batch) = batch.filter(|batch| batch.next_offset() <= commit) {
            push(
                &mut answers().stamps,
                (offset, batch.base_timestamp()),
                MAX_STAMPS,
            );
        }
        Ok(batch.map(|batch| batch.base_timestamp()))
    }

    /// The first offset with a server time at or after `stamp_us`, or the log end offset.
    pub async fn offset_for_time(&self, stamp_us: u64) -> Result<u64, ReadError> {
        let (group, version) = (self.0, self.version());
        let answers = || group.known_times.of(version);
        let (commit, end) = (group.commit_offset(), group.journal.next_offset());
        let holds = |it: &&Search| it.stamp_us == stamp_us && (!it.is_end || it.offset == end);
        if let Some(known) = answers().searches.iter().find(holds) {
            return Ok(known.offset);
        }
        let offset = group.log().offset_for_time(stamp_us).await?;
        if offset <= commit {
            let search = Search {
                stamp_us,
                offset,
                is_end: offset == commit,
            };
            push(&mut answers().searches, search, MAX_SEARCHES);
        }
        Ok(offset)
    }

    fn version(&self) -> LogVersion {
        let journal = &self.0.journal;
        (journal.log_start(), journal.manifest().last_committed)
    }
}

fn push<T>(answers: &mut VecDeque<T>, answer: T, max: usize) {
    if answers.len() == max {
        answers.pop_front();
    }
    answers.push_back(answer);
}
