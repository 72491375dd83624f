//! Timers that cost little.
//!
//! Waking an idle thread costs more than most periodic checks do. So a server's periodic timers fire together, on ticks that are 100 ms apart.

use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep, sleep_until};

const TICK: Duration = Duration::from_millis(100);

static FIRST_TICK: OnceLock<Instant> = OnceLock::new();

/// Starts the ticks of this process. Runtimes with paused clocks each reach them by their own clock.
pub fn start_ticks() {
    FIRST_TICK.get_or_init(Instant::now);
}

/// When a periodic task runs again: at the last tick within `period` after `from`, or exactly then if no tick is certain to be.
pub fn next_run(from: Instant, period: Duration) -> Instant {
    let first = FIRST_TICK.get().filter(|_| period >= TICK);
    first.map_or(from + period, |first| last_tick(*first, from + period))
}

fn last_tick(first: Instant, upto: Instant) -> Instant {
    upto - Duration::from_nanos(((upto - first).as_nanos() % TICK.as_nanos()) as u64)
}

/// Now, if there are no ticks.
pub(crate) fn latest_tick() -> Instant {
    let now = Instant::now();
    FIRST_TICK.get().map_or(now, |first| last_tick(*first, now))
}

/// The pause of a periodic task. It may be up to a tick shorter than `period`.
pub fn pause(period: Duration) -> Sleep {
    let now = Instant::now();
    match now.checked_add(period) {
        Some(_) => sleep_until(next_run(now, period)),
        None => sleep(period),
    }
}

/// An interval that fires at once, and stays in step with the ticks if `period` is a multiple of theirs.
pub(crate) fn every(period: Duration) -> Interval {
    let mut interval = interval_at(latest_tick(), period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

/// Limits one wait after another with one timer, since postponing a timer costs far less than making one.
#[derive(Debug)]
pub struct IdleTimer {
    limit: Duration,
    timer: Pin<Box<Sleep>>,
}

impl IdleTimer {
    pub fn new(limit: Duration) -> Self {
        let timer = Box::pin(sleep(limit));
        Self { limit, timer }
    }

    /// `None` if `event` does not come within the limit.
    pub async fn wait<T>(&mut self, event: impl Future<Output = T>) -> Option<T> {
        let over = async {
            if let Some(deadline) = Instant::now().checked_add(self.limit) {
                self.timer.as_mut().reset(deadline);
            }
            self.timer.as_mut().await;
        };
        tokio::select! {
            biased;
            event = event => Some(event),
            () = over => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_tick_is_never_late_and_each_wait_gets_the_whole_limit() {
        let (first, ms) = (Instant::now(), Duration::from_millis);
        for (due, tick) in [(100, 100), (199, 100), (251, 200)] {
            assert_eq!(last_tick(first, first + ms(due)), first + ms(tick));
        }
        let mut idle = IdleTimer::new(ms(100));
        for wait in [90, 90, 110, 90] {
            assert_eq!(idle.wait(sleep(ms(wait))).await.is_some(), wait < 100);
        }
    }
}
