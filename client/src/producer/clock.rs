//! Message timestamps, with fewer clock reads at high rates. An exact read takes about 40 ns, longer than any other step of
//! adding a small message to a batch.
//!
//! After [`EXACT_TIMESTAMPS_PER_TICK`] messages within one tick of the coarse system clock (4 ms on most machines), each run of [`MESSAGES_PER_CLOCK_READ`]
//! messages shares one reading. Timestamps are therefore exact below about 16,000 messages per second and partition. Above
//! that they lag by at most 16 messages, and never by more than a tick.

use crate::ambient::Ambient;

const EXACT_TIMESTAMPS_PER_TICK: u32 = 64;
const MESSAGES_PER_CLOCK_READ: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct TimestampSource {
    tick: u64,
    messages_this_tick: u32,
    time_us: u64,
}

impl TimestampSource {
    /// Microseconds since the Unix epoch, for the next message.
    pub fn next(&mut self, ambient: &dyn Ambient) -> u64 {
        let tick = ambient.rough_wall_micros();
        if tick != self.tick {
            (self.tick, self.messages_this_tick) = (tick, 0);
        }
        if self.messages_this_tick < EXACT_TIMESTAMPS_PER_TICK
            || self
                .messages_this_tick
                .is_multiple_of(MESSAGES_PER_CLOCK_READ)
        {
            self.time_us = ambient.wall_micros();
        }
        self.messages_this_tick = self.messages_this_tick.saturating_add(1);
        self.time_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    const TICK_US: u64 = 4_000;

    /// Each look at the exact time takes a microsecond.
    #[derive(Debug, Default)]
    struct Ticking(AtomicU64);

    impl Ambient for Ticking {
        fn random_u64(&self) -> u64 {
            0
        }

        fn wall_micros(&self) -> u64 {
            self.0.fetch_add(1, Ordering::Relaxed)
        }

        fn rough_wall_micros(&self) -> u64 {
            self.0.load(Ordering::Relaxed) / TICK_US * TICK_US
        }
    }

    #[test]
    fn times_are_exact_until_there_are_many_and_never_older_than_a_tick() {
        let (ambient, mut clock) = (Ticking::default(), TimestampSource::default());
        let times: Vec<u64> = (0..EXACT_TIMESTAMPS_PER_TICK + 2 * MESSAGES_PER_CLOCK_READ)
            .map(|_| clock.next(&ambient))
            .collect();
        assert!(times[..EXACT_TIMESTAMPS_PER_TICK as usize].is_sorted_by(|a, b| a < b));
        let many = &times[EXACT_TIMESTAMPS_PER_TICK as usize..];
        assert!(
            many.chunks(MESSAGES_PER_CLOCK_READ as usize)
                .all(|few| few.iter().all(|time| *time == few[0]))
        );
        assert!(many[0] < many[MESSAGES_PER_CLOCK_READ as usize]);
        ambient.0.store(TICK_US, Ordering::Relaxed);
        assert_eq!(clock.next(&ambient), TICK_US);
    }

    #[test]
    fn without_a_rough_clock_every_time_is_exact() {
        #[derive(Debug)]
        struct Exact(Ticking);
        impl Ambient for Exact {
            fn random_u64(&self) -> u64 {
                0
            }
            fn wall_micros(&self) -> u64 {
                self.0.wall_micros()
            }
        }
        let (ambient, mut clock) = (Exact(Ticking::default()), TimestampSource::default());
        let times: Vec<u64> = (0..10 * EXACT_TIMESTAMPS_PER_TICK)
            .map(|_| clock.next(&ambient))
            .collect();
        assert!(times.is_sorted_by(|a, b| a < b));
    }
}
