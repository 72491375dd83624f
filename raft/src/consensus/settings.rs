//! Timing and limits that all replicas of a node share, and the openraft configuration derived from them.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::integrity::scrub::ScrubConfig;

/// Timing and limits that all groups of a node share.
#[derive(Debug, Clone)]
pub struct GroupsConfig {
    /// A leader's heartbeat interval for groups that aren't asleep.
    pub heartbeat_interval: Duration,
    /// A follower campaigns after hearing from no leader for a random time between this and `election_timeout_max`.
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// A leader puts a group to sleep after this long without a write.
    pub quiesce_after: Duration,
    /// Bytes of each group's newest batches kept in memory.
    pub tail_cache_bytes: u64,
    /// The pace at which sealed segments are reread to detect corruption.
    pub scrub: ScrubConfig,
    /// The limit on disk reads for lagging replicas, summed over all groups; 0 means no limit. Reads near the end of a log are
    /// not limited.
    pub catch_up_bytes_per_second: u64,
    /// A state machine is snapshotted when its log has grown by this many bytes. The default replays in a fraction of a
    /// second. This and the next amount are multiplied for a state of several MiB.
    pub snapshot_after_bytes: u64,
    /// A state machine is also snapshotted after this many entries, because replaying small entries has a cost per entry.
    pub snapshot_after_entries: u64,
}

impl Default for GroupsConfig {
    fn default() -> Self {
        GroupsConfig {
            heartbeat_interval: Duration::from_millis(150),
            election_timeout_min: Duration::from_millis(600),
            election_timeout_max: Duration::from_millis(1200),
            quiesce_after: Duration::from_secs(5),
            tail_cache_bytes: 4 << 20,
            scrub: ScrubConfig::default(),
            catch_up_bytes_per_second: 64 << 20,
            snapshot_after_bytes: 4 << 20,
            snapshot_after_entries: 4096,
        }
    }
}

/// Builds openraft's configuration. The test below lists the settings that safety depends on.
pub(super) fn raft_config(config: &GroupsConfig) -> Config {
    let ms = |d: Duration| d.as_millis() as u64;
    Config {
        cluster_name: "imprint".into(),
        // `leadership::heartbeat` sends the heartbeats, so this only sets their timeout, and with it the longest usable round
        // trip. It is as long as openraft allows.
        heartbeat_interval: ms(config.election_timeout_min)
            .saturating_sub(1)
            .max(ms(config.heartbeat_interval)),
        enable_heartbeat: false,
        // The probe would treat a quiesced leader as having lost its quorum, and silence it as it wakes.
        // `leadership::heartbeat` handles quorum loss instead.
        quorum_loss_probe_interval: None,
        election_timeout_min: ms(config.election_timeout_min),
        election_timeout_max: ms(config.election_timeout_max),
        snapshot_policy: SnapshotPolicy::Never,
        // openraft must not purge by itself after a snapshot. The snapshot task decides how far to purge.
        max_in_snapshot_log_to_keep: u64::MAX,
        // Unused: `membership::change` waits for learners itself.
        replication_lag_threshold: u64::MAX,
        max_payload_entries: 1024,
        enable_pre_vote: Some(true),
        // A restarted leader must be elected again: resuming its term could give an acknowledged
        // log id to another entry.
        enable_leader_restore: Some(false),
        // Lets the leader resend entries to a replica that lost acknowledged ones, through corruption just before a crash or a
        // repair that reset its log. Committed entries stay committed. It also lets a replica on a replaced volume
        // start empty; `membership::volume_replacement` makes that safe.
        allow_log_reversion: Some(true),
        broadcast_submitted_on_append: Some(true),
        backoff: Some("50ms 100ms 200ms ...1s".into()),
        ..Config::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each of these was found by breaking it: see `raft_config`.
    #[test]
    fn the_settings_that_safety_rests_on() {
        let config = raft_config(&GroupsConfig::default())
            .validate()
            .expect("the defaults agree with each other");
        assert_eq!(config.enable_leader_restore, Some(false));
        assert_eq!(config.enable_pre_vote, Some(true));
        assert_eq!(config.snapshot_policy, SnapshotPolicy::Never);
        assert_eq!(config.max_in_snapshot_log_to_keep, u64::MAX);
    }
}
