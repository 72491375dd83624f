//! Shows the progress of concurrent transfers, and limits their rate.

use crate::cli::progress::Progress;
use imprint_node_state::retention::format::size;
use imprint_proto::pacing::transfer_time;
use parking_lot::Mutex;
use std::{io::IsTerminal, time::Duration};
use tokio::time::Instant;

/// Between two lines of progress where there is no terminal for the bar.
const LINE_EVERY: Duration = Duration::from_secs(10);

pub struct Meter {
    verb: &'static str,
    total: u64,
    /// Bytes per second; 0: unlimited.
    max_rate: u64,
    began: Instant,
    state: Mutex<State>,
}

struct State {
    progress: Progress,
    done: u64,
    bytes: u64,
    next_line: Instant,
    next_note: Instant,
    /// When the rate allows the next transfer.
    due: Instant,
}

impl Meter {
    /// `total` is in any unit of work.
    pub fn new(verb: &'static str, total: u64, max_rate: u64) -> Self {
        let began = Instant::now();
        let state = Mutex::new(State {
            progress: Progress::default(),
            done: 0,
            bytes: 0,
            next_line: began + LINE_EVERY,
            next_note: began,
            due: began,
        });
        Self {
            verb,
            total,
            max_rate,
            began,
            state,
        }
    }

    /// Counts work that needed no transfer.
    pub fn skip(&self, work: u64) {
        self.state.lock().done += work;
    }

    /// Counts a transfer, and waits as the rate demands.
    pub async fn advance(&self, work: u64, bytes: u64) {
        let due = self.record(work, bytes);
        if self.max_rate > 0 {
            tokio::time::sleep_until(due).await;
        }
    }

    fn record(&self, work: u64, bytes: u64) -> Instant {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.done += work;
        state.bytes += bytes;
        let rate = state.bytes as f64 / (now - self.began).as_secs_f64();
        let message = format!(
            "{} {}, {}/s",
            self.verb,
            size(state.bytes),
            size(rate as u64)
        );
        let done = state.done.min(self.total);
        state.progress.show(done, self.total, &message);
        if now >= state.next_line && !std::io::stderr().is_terminal() {
            let percent = done as f64 * 100.0 / self.total.max(1) as f64;
            state.progress.note(&format!("{percent:.0}%: {message}"));
            state.next_line = now + LINE_EVERY;
        }
        if let Some(cost) = transfer_time(bytes, self.max_rate) {
            state.due = (state.due + cost).max(now);
        }
        state.due
    }

    /// Prints a line above the bar.
    pub fn note(&self, line: &str) {
        self.state.lock().progress.note(line);
    }

    /// As [`Meter::note`], unless such a line was printed within the last minute.
    pub fn note_seldom(&self, line: &str) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        if now >= state.next_note {
            state.next_note = now + 6 * LINE_EVERY;
            state.progress.note(line);
        }
    }

    /// Erases the bar, and returns the bytes transferred.
    pub fn finish(self) -> u64 {
        self.state.into_inner().bytes
    }
}
