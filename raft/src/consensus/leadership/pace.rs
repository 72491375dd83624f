//! A leader's pace: what a node delays or leaves out, given how many Raft groups it leads.
//!
//! A node is *crowded* while it leads many Raft groups that are awake, or a few partitions in steady use.
//!
//! | | quiet | crowded |
//! |---|---|---|
//! | a follower gets a heartbeat after a silence of | half a heartbeat interval | a quarter of a lease |
//! | partitions are visited for that | every heartbeat interval | once in a quarter of a lease |
//! | requests that no commit needs linger | in a busy stream | always |
//! | the delayed follower is needed once a commit is late by | 1 ms | 10 ms |
//! | an idle Raft group sleeps after | `quiesce_after` | 300 ms, also with a follower down |

use std::time::Duration;

use crate::consensus::GroupsConfig;

/// A partition is busy for this long after a write or linearizable read.
pub(super) const BUSY_FOR: Duration = Duration::from_millis(300);
/// The limit on busy partitions is this many times lower. On a quiet node, their commit notices double their requests.
pub(super) const AWAKE_LEADERS_PER_BUSY_LEADER: usize = 16;
/// Busy partitions crowd a node only after this long, so that a short burst reaches all followers at once.
const MIN_BUSY_TIME: Duration = Duration::from_secs(1);

/// What a node leads, compared with its limits.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    pub has_many_awake: bool,
    /// How long it has led many busy partitions.
    pub many_busy_for: Option<Duration>,
}

/// The fields are the rows of the table above.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pace {
    pub heartbeat_after: Duration,
    pub min_visit_gap: Duration,
    pub always_lingers: bool,
    pub commit_margin: Duration,
    pub sleep_after: Duration,
    pub sleeps_without_dead: bool,
}

impl Pace {
    pub(super) fn of(load: Load, config: &GroupsConfig) -> Self {
        match load.has_many_awake || load.many_busy_for >= Some(MIN_BUSY_TIME) {
            false => Self {
                heartbeat_after: config.heartbeat_interval / 2,
                min_visit_gap: Duration::ZERO,
                always_lingers: false,
                commit_margin: Duration::from_millis(1),
                sleep_after: config.quiesce_after,
                sleeps_without_dead: false,
            },
            true => Self {
                heartbeat_after: config.election_timeout_max / 4,
                min_visit_gap: config.election_timeout_max / 4,
                always_lingers: true,
                commit_margin: Duration::from_millis(10),
                sleep_after: config.quiesce_after.min(BUSY_FOR),
                sleeps_without_dead: true,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_awake_or_lastingly_busy_partitions_change_the_pace() {
        let (config, ms) = (GroupsConfig::default(), Duration::from_millis);
        let (quiet, crowded) = ([75, 0, 1, 5000], [300, 300, 10, 300]);
        for (has_many_awake, busy_ms, times) in [
            (false, None, quiet),
            (false, Some(999), quiet),
            (false, Some(1000), crowded),
            (true, None, crowded),
        ] {
            let many_busy_for = busy_ms.map(ms);
            let pace = Pace::of(
                Load {
                    has_many_awake,
                    many_busy_for,
                },
                &config,
            );
            assert_eq!(
                [
                    pace.heartbeat_after,
                    pace.min_visit_gap,
                    pace.commit_margin,
                    pace.sleep_after
                ],
                times.map(ms)
            );
            assert_eq!(
                [pace.always_lingers, pace.sleeps_without_dead],
                [times == crowded; 2]
            );
            // Otherwise a follower would campaign between two heartbeats.
            assert!(
                pace.heartbeat_after + pace.min_visit_gap + config.heartbeat_interval
                    < config.election_timeout_max
            );
        }
    }
}
