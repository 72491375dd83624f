//! Whether the disk counts as slow, given when its operations were late.

use imprint_proto::pacing::Backoff;
use std::time::Duration;
use tokio::time::Instant;

/// A disk stays slow for this long after a late operation, which bridges the pauses between slow syncs.
const SLOW_FOR: Duration = Duration::from_secs(5);
/// After that, leader balance waits for a quiet period. It doubles with each relapse.
const QUIET: Backoff = Backoff::from_millis(30_000, 16 * 60_000);

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Speed {
    #[default]
    Normal,
    Slow,
    /// The node works, but leader balance gives it no leaders yet.
    Recovering,
}

#[derive(Debug, Default)]
pub(crate) struct Latency {
    last_late: Option<Instant>,
    quiet: Duration,
}

impl Latency {
    /// Call this often, with whether an operation is late now.
    pub fn observe(&mut self, now: Instant, is_late: bool) -> Speed {
        if is_late {
            self.quiet = match self.last_late.replace(now).map(|last| now - last) {
                Some(pause) if pause < SLOW_FOR => self.quiet,
                Some(pause) if pause < QUIET.max * 2 => QUIET.doubled(self.quiet),
                _ => QUIET.delay,
            };
        }
        match self.last_late.map(|last| now - last) {
            Some(pause) if pause < SLOW_FOR => Speed::Slow,
            Some(pause) if pause < SLOW_FOR + self.quiet => Speed::Recovering,
            _ => Speed::Normal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Speed::*, *};

    #[test]
    fn a_disk_stays_slow_between_slow_syncs_and_each_relapse_doubles_the_quiet_period() {
        let (mut latency, start) = (Latency::default(), Instant::now());
        for (second, is_late, speed) in [
            (0, false, Normal),
            (1, true, Slow),
            (4, false, Slow),
            (5, true, Slow),
            (10, false, Recovering),
            (39, false, Recovering),
            (40, false, Normal),
            (100, true, Slow),
            (164, false, Recovering),
            (165, false, Normal),
            // A long time without a relapse starts again with the shortest period.
            (5000, true, Slow),
            (5035, false, Normal),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(latency.observe(now, is_late), speed, "at {second} s");
        }
    }
}
