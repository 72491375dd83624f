//! Appends the saved records of one partition, each once.
//!
//! They go in short transactions, so that the standby's readers are not held up. Before each commit, the offset of its last record is
//! stored. If the run is interrupted then, the next one learns the outcome by reading that offset.

use super::{
    directory::{Lag, LagFiles, load, store},
    keys::Keys,
    line::{Line, lines},
    read::Log,
};
use crate::cli::{exit::CliError, output};
use imprint_client::{NewMessage, TransactionalProducer};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Of the lines in one transaction.
const TRANSACTION_BYTES: usize = 4 << 20;
/// How often in a row a transaction may meet a newer value of one of its keys.
const MAX_CONFLICTS: u32 = 100;
const CONFLICT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Counts {
    pub appended: u64,
    pub superseded: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The records below this offset of the old cluster are done.
    next: u64,
    in_doubt: Option<Commit>,
}

#[derive(Serialize, Deserialize)]
struct Commit {
    next: u64,
    /// Of its last record, at the standby.
    offset: u64,
}

pub struct Appender<'a> {
    /// No earlier producer of its id has a transaction open.
    pub producer: &'a mut TransactionalProducer,
    /// At the standby.
    pub log: Log<'a>,
    pub files: LagFiles,
    pub lag: &'a Lag,
    pub counts: &'a mut Counts,
}

impl Appender<'_> {
    /// `keys` are those of a compacted topic.
    pub async fn run(mut self, mut keys: Option<&mut Keys<'_>>) -> Result<(), CliError> {
        let (files, lag) = (self.files.clone(), self.lag);
        let mut next = self.resume().await?;
        if next >= lag.offsets.end {
            return self.store(next, None);
        }
        let (first, mut waiting, mut bytes, mut count) = (next, Vec::new(), 0, 0);
        for line in lines(&files, lag) {
            let line = line?;
            count += 1;
            if line.offset >= first {
                bytes += line.bytes;
                waiting.push(line);
            }
            if bytes >= TRANSACTION_BYTES {
                self.append(std::mem::take(&mut waiting), &mut next, keys.as_deref_mut())
                    .await?;
                bytes = 0;
            }
        }
        self.append(waiting, &mut next, keys).await?;
        if count != lag.records {
            output::say(&format!(
                "warning: the files of {} have {count} record(s), and {} were saved",
                self.log, lag.records
            ));
        }
        self.store(lag.offsets.end, None)
    }

    fn store(&self, next: u64, in_doubt: Option<Commit>) -> Result<(), CliError> {
        store(&self.files.progress(), &Progress { next, in_doubt })
    }

    /// The first offset of the old cluster that is not done.
    async fn resume(&self) -> Result<u64, CliError> {
        let progress: Progress = load(&self.files.progress())?;
        let Some(Commit { next, offset }) = progress.in_doubt else {
            return Ok(progress.next);
        };
        let mut is_committed = false;
        let trimmed = self.log.read(offset..offset + 1, |_| {
            is_committed = true;
            Ok(())
        });
        if trimmed.await? > 0 {
            output::say(&format!(
                "warning: {} has deleted what the interrupted run wrote last, so that is appended again",
                self.log
            ));
        }
        Ok(if is_committed { next } else { progress.next })
    }

    /// An application may write a key between its check and our record. The transaction is then aborted, and a smaller one tried.
    async fn append(
        &mut self,
        mut lines: Vec<Line>,
        next: &mut u64,
        mut keys: Option<&mut Keys<'_>>,
    ) -> Result<(), CliError> {
        let (mut limit, mut conflicts) = (lines.len(), 0);
        loop {
            if let Some(keys) = keys.as_deref_mut() {
                keys.catch_up().await?;
                let before = lines.len();
                lines.retain(|line| keys.is_current(line));
                self.counts.superseded += (before - lines.len()) as u64;
            }
            let some = &lines[..limit.min(lines.len())];
            let Some(commit) = self.send(some).await? else {
                return Ok(());
            };
            if let Some(keys) = keys.as_deref()
                && keys.are_overtaken(some, &self.log, commit.offset).await?
            {
                self.producer.abort().await?;
                (limit, conflicts) = (some.len().div_ceil(2), conflicts + 1);
                if conflicts == MAX_CONFLICTS {
                    return Err(CliError::NotInTime(format!(
                        "an open transaction in {} has written a key of the lag",
                        self.log
                    )));
                }
                tokio::time::sleep(CONFLICT_PAUSE).await;
                continue;
            }
            let (after, count) = (commit.next, some.len());
            self.store(*next, Some(commit))?;
            self.producer.commit().await?;
            self.counts.appended += count as u64;
            lines.drain(..count);
            (*next, limit, conflicts) = (after, limit.saturating_mul(2), 0);
        }
    }

    /// Waits until the lines are stored in the open transaction. `None` if there are none.
    async fn send(&mut self, lines: &[Line]) -> Result<Option<Commit>, CliError> {
        let (producer, mut last) = (self.producer.topic(self.log.topic).await?, None);
        producer.wait_for_quota(true);
        for Line {
            offset, message, ..
        } in lines
        {
            let headers = Vec::from_iter(message.headers());
            let new = NewMessage {
                partition: Some(self.files.partition),
                key: message.key.as_deref(),
                payload: &message.payload,
                headers: &headers,
                ..NewMessage::default()
            };
            last = Some((
                offset + 1,
                producer.send_at(new, message.origin_timestamp_us).await?,
            ));
        }
        let Some((next, delivery)) = last else {
            return Ok(None);
        };
        let flushed = producer.flush().await;
        producer.first_failure().map_or(flushed, Err)?;
        let unknown = || CliError::Unusable(format!("{} has not told a record's offset", self.log));
        let offset = delivery.wait().await?.offset.ok_or_else(unknown)?;
        Ok(Some(Commit { next, offset }))
    }
}
