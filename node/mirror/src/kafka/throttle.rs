//! Fits a queue's fetches to the consumer quota at the source.
//!
//! A broker drops a response that would exceed the quota, and sends an empty one with the time to wait (KIP-219). A response that is
//! larger than the quota's whole window never passes. So a throttled queue asks for less.

use kafka_protocol::messages::FetchResponse;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const MAX_RESPONSE_BYTES: u32 = 8 << 20;
const MIN_RESPONSE_BYTES: u32 = 16 << 10;
const MAX_PAUSE_MS: i32 = 30_000;
/// A queue counts as throttled for this long after a throttled response. It exceeds Kafka's default quota window.
const ACTIVE_FOR: Duration = Duration::from_secs(15);
/// A fetch fails if no response passes for this long, as when other clients use up the quota, or one batch exceeds it.
const MAX_WAIT: Duration = Duration::from_secs(60);

pub(super) struct Throttle {
    max_bytes: u32,
    throttled_at: Option<Instant>,
    /// The time of the last response that was not dropped.
    passed_at: Instant,
}

/// How long the broker serves nothing more on the response's connection.
pub(super) fn pause(response: &FetchResponse) -> Duration {
    Duration::from_millis(response.throttle_time_ms.clamp(0, MAX_PAUSE_MS) as u64)
}

pub(super) fn is_dropped(response: &FetchResponse) -> bool {
    response.throttle_time_ms > 0 && response.responses.is_empty()
}

impl Throttle {
    pub fn new() -> Self {
        Self {
            max_bytes: MAX_RESPONSE_BYTES,
            throttled_at: None,
            passed_at: Instant::now(),
        }
    }

    /// The size to ask for next.
    pub fn max_bytes(&self) -> u32 {
        self.max_bytes
    }

    pub fn record(&mut self, response: &FetchResponse) {
        if response.throttle_time_ms > 0 {
            self.max_bytes = (self.max_bytes / 2).max(MIN_RESPONSE_BYTES);
            self.throttled_at = Some(Instant::now());
        } else {
            self.max_bytes = (self.max_bytes + self.max_bytes / 32).min(MAX_RESPONSE_BYTES);
        }
        if !is_dropped(response) {
            self.passed_at = Instant::now();
        }
    }

    pub fn is_active(&self) -> bool {
        self.throttled_at
            .is_some_and(|at| at.elapsed() < ACTIVE_FOR)
    }

    /// Whether a fetch that was queued at `since` should fail. Its wait for other partitions' turns does not count.
    pub fn is_exhausted(&self, since: Instant) -> bool {
        since.max(self.passed_at).elapsed() >= MAX_WAIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    fn response(throttle_ms: i32) -> FetchResponse {
        FetchResponse::default().with_throttle_time_ms(throttle_ms)
    }

    #[tokio::test(start_paused = true)]
    async fn fetches_shrink_under_a_quota_and_recover_after_it() {
        let mut throttle = Throttle::new();
        assert!(!throttle.is_active());
        (0..20).for_each(|_| throttle.record(&response(100)));
        assert_eq!(throttle.max_bytes(), MIN_RESPONSE_BYTES);
        (0..250).for_each(|_| throttle.record(&response(0)));
        assert_eq!(throttle.max_bytes(), MAX_RESPONSE_BYTES);
        assert!(throttle.is_active());
        advance(ACTIVE_FOR).await;
        assert!(!throttle.is_active());
        assert_eq!(
            [-1, i32::MAX].map(|ms| pause(&response(ms)).as_secs()),
            [0, 30]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_fetch_fails_only_if_no_response_passes() {
        let (mut throttle, queued) = (Throttle::new(), Instant::now());
        advance(MAX_WAIT).await;
        throttle.record(&response(100));
        assert!(throttle.is_exhausted(queued) && !throttle.is_exhausted(Instant::now()));
        throttle.record(&response(0));
        throttle.record(&response(100));
        assert!(!throttle.is_exhausted(queued));
    }
}
