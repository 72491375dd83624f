//! `min.insync.replicas`. A write waits for a majority of the replicas and never for more, so a higher minimum is refused.

use super::{
    ControllerState, DEFAULT_REPLICATION, TopicRecord,
    configs::MIN_INSYNC_REPLICAS,
    settings::{Refusal, Settings},
};

fn minimum(settings: &Settings) -> Option<usize> {
    MIN_INSYNC_REPLICAS.stored(settings)?.parse().ok()
}

/// Refuses a minimum that a partition with so many replicas does not honour.
///
/// As in Kafka, a minimum above the replication factor means all replicas. With one or two that is a majority, so they may have
/// the minimum of the default factor, to which they may grow by themselves.
pub fn check(field: &str, settings: &Settings, replicas: usize) -> Result<(), Refusal> {
    let most = replicas.max(DEFAULT_REPLICATION) / 2 + 1;
    let Some(least) = minimum(settings).filter(|least| *least > most) else {
        return Ok(());
    };
    Err(Refusal {
        field: field.to_owned(),
        problem: format!(
            "min.insync.replicas={least} cannot be honoured, since a write waits for a majority of the replicas and no more: \
             use at most {most}, or at least {} replicas",
            2 * (least - 1)
        ),
    })
}

impl ControllerState {
    /// Refuses a new minimum that some partition does not honour, before or after its move. One that the topic has may stay.
    pub(super) fn check_min_insync(
        &self,
        topic: &TopicRecord,
        after: &Settings,
    ) -> Result<(), Refusal> {
        if minimum(after) == minimum(&topic.settings) {
            return Ok(());
        }
        let sizes = topic.partitions.iter().map(|one| self.sure_replicas(one));
        check(
            "set",
            after,
            sizes.fold(topic.replication as usize, usize::min),
        )
    }
}
