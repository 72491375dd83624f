//! The arithmetic of back-offs and byte rates. The caller reads the clock, adds any jitter, and sleeps.

use std::time::Duration;

/// A delay that doubles with each failure, up to a maximum.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The delay after the next failure.
    pub delay: Duration,
    pub max: Duration,
}

impl Backoff {
    pub const fn new(delay: Duration, max: Duration) -> Self {
        Self { delay, max }
    }

    pub const fn from_millis(delay: u64, max: u64) -> Self {
        Self::new(Duration::from_millis(delay), Duration::from_millis(max))
    }

    /// The delay after this many doublings, of which at most 16 count.
    pub fn after(self, doublings: u32) -> Duration {
        let factor = 1 << doublings.min(16);
        self.delay.saturating_mul(factor).min(self.max)
    }

    /// The delay that follows `last`, for a caller that keeps only its last delay.
    pub fn doubled(self, last: Duration) -> Duration {
        last.saturating_mul(2).min(self.max)
    }

    /// Returns the delay, and doubles it for the next call.
    pub fn advance(&mut self) -> Duration {
        let next = self.doubled(self.delay);
        std::mem::replace(&mut self.delay, next)
    }
}

/// How long `bytes` take at `rate` bytes per second, in whole microseconds. `None` if the rate is 0, which means no limit.
pub fn transfer_time(bytes: u64, rate: u64) -> Option<Duration> {
    let micros = bytes.saturating_mul(1_000_000).checked_div(rate);
    micros.map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let first = Backoff::from_millis(10, 50);
        let mut backoff = first;
        for (failures, millis) in (0..).zip([10, 20, 40, 50, 50]) {
            assert_eq!(backoff.advance().as_millis(), millis);
            assert_eq!(first.after(failures).as_millis(), millis);
        }
    }

    #[test]
    fn doubling_does_not_overflow() {
        let longest = Backoff::new(Duration::MAX, Duration::MAX);
        assert_eq!(longest.after(u32::MAX), Duration::MAX);
    }

    #[test]
    fn a_transfer_takes_time_unless_the_rate_is_zero() {
        assert_eq!(transfer_time(3, 2), Some(Duration::from_millis(1500)));
        assert_eq!(transfer_time(u64::MAX, 0), None);
    }
}
