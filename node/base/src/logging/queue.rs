//! The queue between the tasks that log and the one thread that writes.
//!
//! Standard error can be closed, full or unread, and none of that may stop a node. A task only appends to memory. A line that
//! does not fit the queue, or whose write fails, is dropped and counted.

use parking_lot::{Condvar, Mutex};
use std::{
    collections::VecDeque,
    io::{self, Write},
    time::Duration,
};
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// About 20,000 lines.
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// The lines that were dropped since the process started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lost {
    pub audit: u64,
    pub other: u64,
}

impl Lost {
    const NONE: Self = Self { audit: 0, other: 0 };

    fn count(&mut self, line: &Line) {
        match line.is_audit {
            true => self.audit += 1,
            false => self.other += 1,
        }
    }
}

struct Line {
    text: Box<[u8]>,
    is_audit: bool,
}

struct State {
    lines: VecDeque<Line>,
    /// Of `lines` and of the line that is being written.
    bytes: usize,
    lost: Lost,
}

pub(super) struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    emptied: Condvar,
}

impl Queue {
    pub const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                lines: VecDeque::new(),
                bytes: 0,
                lost: Lost::NONE,
            }),
            filled: Condvar::new(),
            emptied: Condvar::new(),
        }
    }

    pub fn lost(&self) -> Lost {
        self.state.lock().lost
    }

    /// Waits until the queue is empty, for at most `timeout`.
    pub fn flush(&self, timeout: Duration) {
        let mut state = self.state.lock();
        self.emptied
            .wait_while_for(&mut state, |state| state.bytes > 0, timeout);
    }

    /// The writer thread. Once `out` works again and has caught up, it logs how many lines are missing.
    pub fn write_to(&self, out: impl Write) -> ! {
        let mut out = WholeLines { out, torn: false };
        let mut reported = Lost::NONE;
        loop {
            let line = self.take();
            let written = out.write_line(&line.text);
            let mut state = self.state.lock();
            state.bytes -= line.text.len();
            if written.is_err() {
                state.lost.count(&line);
            }
            if state.bytes > 0 {
                continue;
            }
            self.emptied.notify_all();
            let lost = state.lost;
            drop(state);
            if written.is_ok() && lost != reported {
                let (audit, other) = (lost.audit - reported.audit, lost.other - reported.other);
                tracing::warn!(audit, other, "log lines were lost");
                reported = lost;
            }
        }
    }

    fn push(&self, line: Line) {
        let mut state = self.state.lock();
        if state.bytes + line.text.len() > MAX_QUEUED_BYTES {
            return state.lost.count(&line);
        }
        state.bytes += line.text.len();
        state.lines.push_back(line);
        self.filled.notify_one();
    }

    fn take(&self) -> Line {
        let mut state = self.state.lock();
        loop {
            match state.lines.pop_front() {
                Some(line) => return line,
                None => self.filled.wait(&mut state),
            }
        }
    }
}

/// Starts each line on a line of its own, also after a full disk took only part of the previous one.
struct WholeLines<W> {
    out: W,
    torn: bool,
}

impl<W: Write> WholeLines<W> {
    fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        if self.torn {
            self.write_all(b"\n")?;
        }
        self.write_all(line)
    }
}

impl<W: Write> Write for WholeLines<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        if let Some(last) = bytes[..written].last() {
            self.torn = *last != b'\n';
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Queues each write as one line, which is how the subscriber writes.
pub(super) struct Appender {
    queue: &'static Queue,
    is_audit: bool,
}

impl MakeWriter<'_> for &'static Queue {
    type Writer = Appender;

    fn make_writer(&self) -> Appender {
        Appender {
            queue: self,
            is_audit: false,
        }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Appender {
        Appender {
            queue: self,
            is_audit: event.target() == "audit",
        }
    }
}

impl Write for Appender {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.queue.push(Line {
            text: text.into(),
            is_audit: self.is_audit,
        });
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_beyond_the_bound_are_counted_by_log() {
        static UNREAD: Queue = Queue::new();
        let subscriber = tracing_subscriber::fmt().with_writer(&UNREAD).finish();
        let text = "x".repeat(MAX_QUEUED_BYTES / 2);
        tracing::subscriber::with_default(subscriber, || {
            (0..3).for_each(|_| tracing::info!("{text}"));
            tracing::info!(target: "audit", "{text}");
        });
        assert_eq!(UNREAD.lost(), Lost { audit: 1, other: 2 });
    }

    #[test]
    fn a_line_after_a_torn_one_starts_on_its_own_line() {
        let (mut full, mut freed) = ([0; 3], [0; 6]);
        let mut lines = WholeLines {
            out: &mut full[..],
            torn: false,
        };
        assert!(lines.write_line(b"first\n").is_err());
        assert!(lines.write_line(b"second\n").is_err());
        lines.out = &mut freed[..];
        lines.write_line(b"last\n").unwrap();
        assert_eq!([&full[..], &freed[..]].concat(), b"fir\nlast\n");
    }
}
