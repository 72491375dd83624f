//! The time by which data expires, guarded against jumps.
//!
//! Cluster time outvotes a wrong minority, but a single node's clock, or all clocks at once, can still jump ahead and make
//! everything old. So this clock follows cluster time down at once and up at no more than twice the speed of the monotonic
//! clock: a jump of an hour takes an hour to be believed. A wrong jump shows in the log and the metrics long before it deletes
//! anything; a right one (a machine that slept) only delays deletion.
//!
//! A start is no exception. The clock goes on from the time that the last run saved, or that a peer has reached, so a long stop of the
//! whole cluster looks like a jump. An operator can end the doubt.
//!
//! An age that is shorter than the time since the last jump needs no doubt: whatever was stamped before the jump is older, and the
//! rest was stamped by the present clock. So no deletion is delayed by more than its own limit.

use std::time::Duration;
use tokio::time::Instant;

/// Behind the wall clock by more than this is worth telling.
const WORTH_TELLING: Duration = Duration::from_secs(60);
/// A start believes a gap up to this long at once. It covers a restart, and the age of the saved time.
const BELIEVED_GAP: Duration = Duration::from_secs(180);
/// A smaller step is no jump: cluster time is not more exact.
const JUMP: Duration = Duration::from_secs(5);
/// The logs of the last run are opened within this time. Later ones may have stamps of this run.
const OPENING: Duration = Duration::from_secs(60);

/// A time, and for how long the clock that gave it has been watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The time that is believed, in microseconds since the Unix epoch.
    pub us: u64,
    pub watched_us: u64,
    /// How far the wall clock is ahead of it.
    pub doubted_us: u64,
    /// For how long the wall clock has not jumped ahead.
    pub steady_us: u64,
}

impl Now {
    /// Nothing is expired at this time: it stands in while no majority agrees on one.
    pub(crate) const UNKNOWN: Self = Self {
        watched_us: 0,
        ..Self::at(0)
    };

    /// A time that is beyond doubt.
    pub const fn at(us: u64) -> Self {
        Self {
            us,
            watched_us: u64::MAX,
            doubted_us: 0,
            steady_us: 0,
        }
    }

    /// The time by which to judge whether a stamp of this cluster is `age_us` old.
    pub fn for_age(self, age_us: u64) -> u64 {
        match self.steady_us >= age_us {
            true => self.us.saturating_add(self.doubted_us),
            false => self.us,
        }
    }

    /// Whether an operator should hear of the doubt.
    pub fn is_doubted(self) -> bool {
        self.doubted_us > micros(WORTH_TELLING)
    }
}

/// A clock that never runs at more than double speed.
#[derive(Debug, Default)]
pub struct SteadyClock {
    seen: Option<Seen>,
    /// The latest time that was vouched for since the last look, or 0.
    vouched_us: u64,
    is_resumed: bool,
    /// Neither a saved time nor a log has said yet where the last run ended.
    is_starting: bool,
}

#[derive(Debug)]
struct Seen {
    first: Instant,
    last: Instant,
    now: Now,
    /// When the wall clock last jumped ahead, and what it would show at `last` if it had never gained since.
    steady_since: Instant,
    expected_us: u64,
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl SteadyClock {
    /// The clock of a node that starts. It gives no time until it has resumed, or a log has been opened.
    pub fn starting() -> Self {
        Self {
            is_starting: true,
            ..Self::default()
        }
    }

    /// Goes on from the time that the last run saved.
    pub fn resume(&mut self, saved_us: u64) {
        (self.is_resumed, self.is_starting) = (true, false);
        self.vouch(saved_us);
    }

    /// A peer or an operator says that this time has come. The next look believes it, as far as the wall clock does.
    pub fn vouch(&mut self, us: u64) {
        self.vouched_us = self.vouched_us.max(us);
    }

    /// A log's newest timestamp stands in for a saved time. It is second best, since a run with a wrong clock leaves wrong ones.
    pub fn observe_stamp(&mut self, stamp_us: u64) {
        self.is_starting = false;
        let is_opening = |seen: &Seen| seen.now.watched_us < micros(OPENING);
        if !self.is_resumed && self.seen.as_ref().is_none_or(is_opening) {
            self.vouch(stamp_us);
        }
    }

    /// The result of the last look.
    pub fn last(&self) -> Option<Now> {
        self.seen.as_ref().map(|seen| seen.now)
    }

    /// What this clock vouches for to peers, or 0.
    pub fn reached_us(&self) -> u64 {
        self.last().map_or(self.vouched_us, |now| now.us)
    }

    /// Looks at the wall clock, `wall_us`, at `at` by the monotonic one.
    pub fn look(&mut self, wall_us: u64, at: Instant) -> Now {
        if self.is_starting {
            return Now::UNKNOWN;
        }
        let vouched_us = std::mem::take(&mut self.vouched_us);
        let is_believed =
            vouched_us == 0 || wall_us.saturating_sub(vouched_us) <= micros(BELIEVED_GAP);
        let seen = self.seen.get_or_insert(Seen {
            first: at,
            last: at,
            now: Now::at(if is_believed { wall_us } else { vouched_us }),
            steady_since: at,
            expected_us: wall_us,
        });
        let since = |then| micros(at.saturating_duration_since(then));
        let passed = since(seen.last);
        seen.last = seen.last.max(at);
        seen.expected_us = wall_us.min(seen.expected_us.saturating_add(passed));
        if wall_us - seen.expected_us > micros(JUMP) {
            (seen.steady_since, seen.expected_us) = (at, wall_us);
        }
        let fastest = seen.now.us.saturating_add(passed.saturating_mul(2));
        let us = wall_us.min(fastest.max(vouched_us));
        let now = Now {
            us,
            watched_us: since(seen.first),
            doubted_us: wall_us - us,
            steady_us: since(seen.steady_since),
        };
        if now.is_doubted() && !seen.now.is_doubted() {
            tracing::warn!(
                seconds = now.doubted_us / 1_000_000,
                "the clock jumped ahead, or the cluster was stopped for that long; expiry by time follows it slowly"
            );
        }
        seen.now = now;
        now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn at(start: Instant, seconds: u64) -> Instant {
        start + Duration::from_secs(seconds)
    }

    #[test]
    fn a_steady_clock_is_believed() {
        let start = Instant::now();
        let mut clock = SteadyClock::default();
        for seconds in [0, 1, 30, 3600] {
            let now = clock.look((1000 + seconds) * SECOND, at(start, seconds));
            assert_eq!(now.us, (1000 + seconds) * SECOND);
            assert_eq!(now.watched_us, seconds * SECOND);
        }
    }

    #[test]
    fn a_jump_ahead_is_followed_at_double_speed() {
        let start = Instant::now();
        let mut clock = SteadyClock::default();
        clock.look(1000 * SECOND, start);
        let year = 365 * 86_400;
        for (seconds, believed) in [(0, 1000), (10, 1020), (30, 1060)] {
            let now = clock.look((1000 + year + seconds) * SECOND, at(start, seconds));
            assert_eq!(now.us, believed * SECOND);
        }
        let back = clock.look(1040 * SECOND, at(start, 40));
        assert_eq!(back.us, 1040 * SECOND);
    }

    const YEAR: u64 = 365 * 86_400 * SECOND;

    #[test]
    fn a_jump_across_a_start_is_doubted_until_somebody_vouches_for_it() {
        let (start, saved) = (Instant::now(), 1000 * SECOND);
        let mut clock = SteadyClock::default();
        clock.resume(saved);
        // Of an earlier start with the same wrong clock.
        clock.observe_stamp(YEAR);
        assert_eq!(clock.look(YEAR, start).us, saved);
        let now = clock.look(YEAR + 10 * SECOND, at(start, 10));
        assert!(now.is_doubted() && now.us == saved + 20 * SECOND);
        clock.vouch(2 * YEAR);
        let now = clock.look(YEAR + 11 * SECOND, at(start, 11));
        assert_eq!((now.us, now.doubted_us), (YEAR + 11 * SECOND, 0));
    }

    #[test]
    fn a_short_stop_is_believed_and_stamps_stand_in_for_a_saved_time() {
        for (gap, doubted) in [(170 * SECOND, 0), (YEAR, YEAR)] {
            let mut clock = SteadyClock::starting();
            assert_eq!(clock.look(SECOND + gap, Instant::now()), Now::UNKNOWN);
            clock.observe_stamp(SECOND);
            assert_eq!(clock.look(SECOND + gap, Instant::now()).doubted_us, doubted);
        }
    }

    #[test]
    fn an_age_that_has_passed_since_the_last_jump_needs_no_doubt() {
        let start = Instant::now();
        let mut clock = SteadyClock::default();
        clock.resume(SECOND);
        clock.look(YEAR, start);
        let now = clock.look(YEAR + 60 * SECOND, at(start, 60));
        assert_eq!(now.for_age(60 * SECOND), YEAR + 60 * SECOND);
        assert_eq!(now.for_age(61 * SECOND), 121 * SECOND);
        let now = clock.look(2 * YEAR, at(start, 61));
        assert_eq!(now.for_age(60 * SECOND), 123 * SECOND);
    }

    #[test]
    fn a_jump_back_is_followed_at_once() {
        let start = Instant::now();
        let mut clock = SteadyClock::default();
        clock.look(1000 * SECOND, start);
        assert_eq!(clock.look(10 * SECOND, at(start, 5)).us, 10 * SECOND);
        assert_eq!(clock.look(11 * SECOND, at(start, 6)).us, 11 * SECOND);
    }
}
