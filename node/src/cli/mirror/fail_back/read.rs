//! Reads a range of one partition.

use crate::cli::exit::CliError;
use imprint_client::{Client, ConsumerOptions, Isolation, OnTrimmed, Position, Record};
use std::ops::Range;
use tokio::time::{Instant, timeout_at};

#[derive(Clone)]
pub struct Log<'a> {
    client: Client,
    pub topic: &'a str,
    pub partition: u32,
}

impl<'a> Log<'a> {
    pub fn committed(client: &Client, topic: &'a str, partition: u32) -> Self {
        Self {
            client: client.with_isolation(Isolation::Committed),
            topic,
            partition,
        }
    }

    pub fn uncommitted(&self) -> Self {
        Self {
            client: self.client.with_isolation(Isolation::Uncommitted),
            ..*self
        }
    }

    /// Where the readable records end, as the leader confirms it.
    pub async fn end(&self) -> Result<u64, CliError> {
        let partitions = [self.partition];
        let ends = self.client.confirmed_ends(self.topic, &partitions).await?;
        Ok(ends.into_values().next().unwrap_or(0))
    }

    /// Visits the records in the range, and returns how many of its offsets were trimmed.
    pub async fn read(
        &self,
        offsets: Range<u64>,
        mut visit: impl FnMut(&Record<'_>) -> Result<(), CliError>,
    ) -> Result<u64, CliError> {
        if offsets.is_empty() {
            return Ok(0);
        }
        let options = ConsumerOptions {
            partitions: vec![self.partition],
            from: Position::Offset(offsets.start),
            until: [(self.partition, offsets.end)].into(),
            on_trimmed: OnTrimmed::Start,
            ..ConsumerOptions::default()
        };
        let mut consumer = self.client.consumer(self.topic, options).await?;
        let (patience, mut progressed) = (self.client.options().deadline, Instant::now());
        let (mut next, mut trimmed) = (offsets.start, 0);
        while next < offsets.end {
            let Ok(Some(fetched)) = timeout_at(progressed + patience, consumer.next()).await else {
                return Err(CliError::NotInTime(format!(
                    "{self} has not served offset {next} within {patience:?}; a transaction may be open there"
                )));
            };
            let fetched = fetched?;
            // A replica that is not at its end withholds records for a quota.
            if fetched.has_advanced() || !fetched.at_end() {
                progressed = Instant::now();
            }
            trimmed += fetched.skipped.min(offsets.end - next);
            next = fetched.next_offset.max(next + fetched.skipped);
            let mut records = fetched
                .records()
                .filter(|one| offsets.contains(&one.offset));
            records.try_for_each(|record| visit(&record))?;
        }
        Ok(trimmed)
    }
}

impl std::fmt::Display for Log<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}
