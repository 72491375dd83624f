//! Retention counts from the original timestamps, so it can delete what a restore has just brought back.

use super::{
    format::{Manifest, Topic},
    store::Store,
};
use crate::cli::{exit::CliError, time::now_micros};
use imprint_node_state::retention::Retention;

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

/// Refuses a restore whose messages would be deleted at once. It is quick, so it comes before the whole backup is verified.
pub(super) async fn check(store: &Store, manifest: &Manifest) -> Result<(), CliError> {
    let mut names = Vec::new();
    for topic in &manifest.topics {
        if names.len() == MAX_NAMED {
            names.push("and perhaps more".to_owned());
            break;
        }
        if has_expired(store, topic).await? {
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
