//! Slows down and stops a blocking job that reads a whole log.

use std::time::Duration;

/// The caller's side of such a job.
pub trait Throttle: Send + Sync {
    /// Counts a read, and returns how long to pause before the next one.
    fn charge(&self, bytes: u64) -> Duration;
    /// False once nobody waits for the result.
    fn is_wanted(&self) -> bool;
}

#[derive(Debug)]
pub struct Unthrottled;

impl Throttle for Unthrottled {
    fn charge(&self, _bytes: u64) -> Duration {
        Duration::ZERO
    }

    fn is_wanted(&self) -> bool {
        true
    }
}
