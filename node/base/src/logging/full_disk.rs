//! Drops repeated warnings about a full disk.
//!
//! Dozens of writers retry while the disk is full, once for each replica, and their warnings would bury the disk monitor's,
//! which names the cause. So each statement in the code logs such an error once, and again only after a quiet period.

use parking_lot::Mutex;
use std::{collections::HashMap, fmt, io, time::Duration};
use tokio::time::Instant;
use tracing::{Event, Level, Subscriber, callsite::Identifier, field::Field};
use tracing_subscriber::layer::{Context, Layer};

/// Longer than any writer's pause between two retries.
const QUIET_PERIOD: Duration = Duration::from_secs(600);

pub(super) struct OncePerFullDisk {
    /// The texts of the errors. A log event has nothing else of them.
    errors: [String; 3],
    /// Bounded by the statements in the code.
    last_seen: Mutex<HashMap<Identifier, Instant>>,
}

impl OncePerFullDisk {
    pub(super) fn new() -> Self {
        let text = |code| io::Error::from_raw_os_error(code).to_string();
        let own = "the disk is full".to_owned();
        Self {
            errors: [text(libc::ENOSPC), text(libc::EDQUOT), own],
            last_seen: Mutex::default(),
        }
    }

    fn is_about_full_disk(&self, event: &Event<'_>) -> bool {
        let mut found = false;
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if matches!(field.name(), "error" | "reason") {
                let text = format!("{value:?}");
                found |= self.errors.iter().any(|error| text.contains(error));
            }
        });
        found
    }
}

impl<S: Subscriber> Layer<S> for OncePerFullDisk {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let about = event.metadata();
        let is_warning = matches!(*about.level(), Level::WARN | Level::ERROR);
        if !is_warning || about.target() == "audit" || !self.is_about_full_disk(event) {
            return true;
        }
        let now = Instant::now();
        let before = self.last_seen.lock().insert(about.callsite(), now);
        before.is_none_or(|at| now.duration_since(at) >= QUIET_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_subscriber::layer::SubscriberExt;

    #[tokio::test(start_paused = true)]
    async fn only_repeats_on_a_full_disk_are_dropped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = tracing_subscriber::fmt().with_writer(file.reopen().unwrap());
        let _default =
            tracing::subscriber::set_default(lines.finish().with(OncePerFullDisk::new()));
        let logged = |code| {
            let before = file.as_file().metadata().unwrap().len();
            let error = io::Error::from_raw_os_error(code);
            tracing::warn!(%error, "could not write");
            file.as_file().metadata().unwrap().len() > before
        };
        let codes = [libc::ENOSPC, libc::EIO, libc::EIO, libc::EDQUOT];
        assert_eq!(codes.map(&logged), [true, true, true, false]);
        for _ in 0..3 {
            tokio::time::advance(QUIET_PERIOD / 2).await;
            assert!(!logged(libc::ENOSPC));
        }
        tokio::time::advance(QUIET_PERIOD).await;
        assert!(logged(libc::ENOSPC));
    }
}
