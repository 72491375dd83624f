//! What the client takes from its surroundings besides the network: randomness and the wall clock.
//!
//! Nothing else in this crate asks the machine for either, so a simulation that supplies its own
//! [`Ambient`] sees the same message ids, the same back-off and the same producer times on each run
//! of a seed. Waiting is tokio's, whose clock a simulation controls by itself.

#![allow(clippy::disallowed_methods, reason = "a seam")]

use std::fmt::Debug;
use std::time::{SystemTime, UNIX_EPOCH};

/// The client's environment: its source of randomness (message ids, jitter, the first server to try) and of wall-clock time.
pub trait Ambient: Debug + Send + Sync + 'static {
    /// A uniformly distributed value.
    fn random_u64(&self) -> u64;

    /// Microseconds since the Unix epoch.
    fn wall_micros(&self) -> u64;

    /// Like `wall_micros`, but may lag by a few milliseconds if that is cheaper. Defaults to the exact time.
    fn rough_wall_micros(&self) -> u64 {
        self.wall_micros()
    }
}

/// The default environment: the system's random number generator and clock.
#[derive(Debug, Default, Clone, Copy)]
pub struct SystemAmbient;

impl Ambient for SystemAmbient {
    fn random_u64(&self) -> u64 {
        rand::random()
    }

    fn wall_micros(&self) -> u64 {
        // A clock before 1970 reads as 0: the server stamps its own time, this one only informs.
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |since| {
                let whole = since.as_secs().saturating_mul(1_000_000);
                whole.saturating_add(since.subsec_micros().into())
            })
    }

    #[cfg(target_os = "linux")]
    fn rough_wall_micros(&self) -> u64 {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::RealtimeCoarse);
        let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
        let micros = u64::try_from(time.tv_nsec).unwrap_or(0) / 1000;
        seconds.saturating_mul(1_000_000).saturating_add(micros)
    }
}
