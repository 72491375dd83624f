//! Finds the keys of a compacted topic's lag that the standby has written since, whose newer values must stay.

use super::{
    directory::{Lag, LagFiles},
    line::{Line, lines},
    read::Log,
};
use crate::cli::{exit::CliError, output, time::now_micros};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// With two digests each, these take about 1 GiB.
const MAX_RECORDS: u64 = 16_000_000;

pub struct Keys<'a> {
    /// The lag's keys that have no newer value below the checked offsets.
    current: BTreeSet<u128>,
    /// The lag's records, which are no newer values when they are met at the standby.
    own: BTreeSet<u128>,
    /// Where newer values can be, each with the offset up to which it is checked.
    watched: Vec<(Log<'a>, u64)>,
    /// Set until the user was told that a newer value may have been deleted.
    should_warn: bool,
    accepts_stale: bool,
    is_older_than_tombstones: bool,
}

fn digest(key: u128, time_us: u64, payload: &[u8]) -> u128 {
    let mut digest = Xxh3::new();
    for part in [&key.to_le_bytes()[..], &time_us.to_le_bytes(), payload] {
        digest.update(part);
    }
    digest.digest128()
}

fn key_of(line: &Line) -> Option<u128> {
    line.message.key.as_deref().map(xxh3_128)
}

impl<'a> Keys<'a> {
    pub fn of(
        lags: &[(LagFiles, &Lag)],
        watched: Vec<(Log<'a>, u64)>,
        tombstone_ms: u64,
        accepts_stale: bool,
    ) -> Result<Self, CliError> {
        let records: u64 = lags.iter().map(|(_, lag)| lag.records).sum();
        if records > MAX_RECORDS {
            return Err(CliError::Unusable(format!(
                "{records} records must be checked for newer values together, and the limit is {MAX_RECORDS}; \
                 bring the topic with `imprint restore --topic --as` instead"
            )));
        }
        let (mut current, mut own, mut last_us) = (BTreeSet::new(), BTreeSet::new(), 0);
        for line in lags.iter().flat_map(|(files, lag)| lines(files, lag)) {
            let line = line?;
            last_us = line.timestamp_us.max(last_us);
            if let Some(key) = key_of(&line) {
                let time_us = line.message.origin_timestamp_us.unwrap_or(0);
                current.insert(key);
                own.insert(digest(key, time_us, &line.message.payload));
            }
        }
        Ok(Self {
            current,
            own,
            watched,
            should_warn: true,
            accepts_stale,
            is_older_than_tombstones: now_micros().saturating_sub(last_us) / 1000 > tombstone_ms,
        })
    }

    pub fn is_current(&self, line: &Line) -> bool {
        key_of(line).is_none_or(|key| self.current.contains(&key))
    }

    /// Takes note of all committed records.
    pub async fn catch_up(&mut self) -> Result<(), CliError> {
        for index in 0..self.watched.len() {
            let (log, checked) = self.watched[index].clone();
            let end = log.end().await?;
            let (written, trimmed) = self.written(&log, checked..end).await?;
            for key in &written {
                self.current.remove(key);
            }
            self.watched[index].1 = checked.max(end);
            if (trimmed > 0 || self.is_older_than_tombstones)
                && std::mem::take(&mut self.should_warn)
            {
                let risk = format!(
                    "{log} may have removed tombstones or values since the failover, and the lag brings their keys back"
                );
                if !self.accepts_stale {
                    return Err(CliError::Unusable(format!(
                        "{risk}; --accept-stale-keys appends it anyway"
                    )));
                }
                output::say(&format!("warning: {risk}"));
            }
        }
        Ok(())
    }

    /// Whether someone else has written a key of these lines to `log` since the last check and before `end`, committed or not.
    pub async fn are_overtaken(
        &self,
        lines: &[Line],
        log: &Log<'_>,
        end: u64,
    ) -> Result<bool, CliError> {
        let own = self
            .watched
            .iter()
            .find(|(one, _)| one.partition == log.partition);
        let checked = own.map_or(0, |(_, checked)| *checked);
        let (written, _) = self.written(&log.uncommitted(), checked..end).await?;
        Ok(lines
            .iter()
            .filter_map(key_of)
            .any(|key| written.contains(&key)))
    }

    /// The current keys that others have written in the range, and how many of its offsets are trimmed.
    async fn written(
        &self,
        log: &Log<'_>,
        offsets: std::ops::Range<u64>,
    ) -> Result<(BTreeSet<u128>, u64), CliError> {
        let mut written = BTreeSet::new();
        let trimmed = log.read(offsets, |record| {
            written.extend(record.key().map(xxh3_128).filter(|key| {
                let digest = || digest(*key, record.origin_timestamp_us, record.payload());
                self.current.contains(key) && !self.own.contains(&digest())
            }));
            Ok(())
        });
        let trimmed = trimmed.await?;
        Ok((written, trimmed))
    }
}
