//! The quiet period: after any trouble with a node, leader balance gives it no leaders for a time that grows with each relapse.

use imprint_proto::pacing::Backoff;
use std::time::Duration;
use tokio::time::Instant;

/// Trouble after a shorter pause is no relapse.
const SAME_TROUBLE_WITHIN: Duration = Duration::from_secs(5);
const QUIET: Backoff = Backoff::from_millis(30_000, 16 * 60_000);

#[derive(Debug, Default)]
pub(crate) struct QuietPeriod {
    last_trouble: Option<Instant>,
    length: Duration,
}

impl QuietPeriod {
    /// Call this often while the trouble lasts.
    pub fn note_trouble(&mut self, now: Instant) {
        self.length = match self.last_trouble.replace(now).map(|last| now - last) {
            Some(pause) if pause < SAME_TROUBLE_WITHIN => self.length,
            Some(pause) if pause < QUIET.max * 2 => QUIET.doubled(self.length),
            _ => QUIET.delay,
        };
    }

    pub fn lasts(&self, now: Instant) -> bool {
        self.last_trouble
            .is_some_and(|last| now - last < self.length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_relapse_doubles_the_quiet_period() {
        let (mut quiet, start) = (QuietPeriod::default(), Instant::now());
        for (second, has_trouble, lasts) in [
            (0, false, false),
            (1, true, true),
            (5, true, true),
            (34, false, true),
            (35, false, false),
            (100, true, true),
            (159, false, true),
            (160, false, false),
            // A long time without a relapse starts again with the shortest period.
            (5000, true, true),
            (5030, false, false),
        ] {
            let now = start + Duration::from_secs(second);
            if has_trouble {
                quiet.note_trouble(now);
            }
            assert_eq!(quiet.lasts(now), lasts, "at {second} s");
        }
    }
}
