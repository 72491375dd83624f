//! The idle timeout of a connection.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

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
