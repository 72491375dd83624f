//! Retention counts from the original timestamps, so it can delete what a restore has just brought back.

use super::{
    format::{BackupId, Manifest, Topic},
    store::Store,
};
use crate::cli::{exit::CliError, time::now_micros};
use imprint_node_state::{controller::settings::Settings, retention::Retention};

/// Topics that one refusal names.
const MAX_NAMED: usize = 10;

/// Whether the topic has a message that is older than its `retention_ms`. Reads one chunk of each partition at most.
pub(super) async fn has_expired(store: &Store, topic: &Topic) -> Result<bool, CliError> {
    let Some(age_us) = Retention::of(&topic.settings).age_us else {
        return Ok(false);
    };
    for partition in &topic.partitions {
        let Some(chunk) = partition.chunks.first() else {
            continue;
        };
        let batches = store.batches(*chunk).await?;
        let mut batches = batches.iter();
        let oldest = batches.find(|batch| batch.next_offset() > partition.start_offset);
        if oldest.is_some_and(|batch| batch.base_timestamp().saturating_add(age_us) < now_micros())
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Retention deletes whole segments, so a topic in which it is at work nearly always has expired messages. Those of a backup that is
/// younger than a tenth of the limit were about to go in its cluster too.
fn is_recent(age_us: u64, settings: &Settings) -> bool {
    (Retention::of(settings).age_us).is_some_and(|limit_us| age_us < limit_us / 10)
}

/// Refuses a restore whose messages would be deleted at once. It is quick, so it comes before the whole backup is verified.
pub(super) async fn check(
    store: &Store,
    id: BackupId,
    manifest: &Manifest,
) -> Result<(), CliError> {
    let mut names = Vec::new();
    let age_us = now_micros().saturating_sub(id.time.as_microsecond().unsigned_abs());
    for topic in &manifest.topics {
        if names.len() == MAX_NAMED {
            names.push("and perhaps more".to_owned());
            break;
        }
        if !is_recent(age_us, &topic.settings) && has_expired(store, topic).await? {
            names.push(format!("{:?}", topic.name));
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    Err(CliError::Unusable(format!(
        "retention_ms would delete messages as soon as they are restored, in topic(s) {}; nothing was changed. \
         --no-retention keeps them, and --let-expire accepts their deletion",
        names.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_nights_backup_of_a_weeks_messages_is_recent_and_last_weeks_is_not() {
        const HOUR_US: u64 = 3_600_000_000;
        let week = Settings::from([("retention_ms".to_owned(), "604800000".to_owned())]);
        assert!(is_recent(12 * HOUR_US, &week));
        assert!(!is_recent(168 * HOUR_US, &week));
    }
}
