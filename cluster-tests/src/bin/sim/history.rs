//! The output of one seed: events on stdout, and on stderr the first violation, or else its counts.

use std::fmt;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::time::Duration;

use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::check::Invariant;
use crate::world::{self, now};

/// Real time after which a simulation whose clock has not moved counts as hung.
const HANG: Duration = Duration::from_secs(30);

/// The seed and its replay command.
static RUN: OnceLock<(u64, String)> = OnceLock::new();

/// Adds an event to the history.
macro_rules! note {
    ($($text:tt)+) => { $crate::history::write_event(format_args!($($text)+)) };
}

/// Ends the run with a violation of the named invariant.
macro_rules! violated {
    ($invariant:expr, $($text:tt)+) => { $crate::history::fail($invariant, format_args!($($text)+)) };
}

/// Ends the run unless the condition holds.
macro_rules! require {
    ($invariant:expr, $holds:expr, $($text:tt)+) => {
        if !$holds {
            $crate::history::violated!($invariant, $($text)+)
        }
    };
}

pub(crate) use {note, require, violated};

pub fn write_event(event: fmt::Arguments<'_>) {
    // A closed pipe does not change the verdict.
    let _ = writeln!(io::stdout(), "{:>6} ms  {event}", now());
}

/// Ends the history of a seed that has passed with how often things happened in it. The runner adds these up.
pub fn report_counts(counts: &[(&str, usize)]) {
    for (what, count) in counts {
        note!("audit: {count} {what}");
        eprintln!("{count} {what}");
    }
}

pub fn fail(invariant: Invariant, what: fmt::Arguments<'_>) -> ! {
    if let Some((seed, replay)) = RUN.get() {
        eprintln!("seed {seed}: {invariant} violated at {} ms: {what}", now());
        eprintln!("replay: {replay}");
    }
    std::process::exit(1)
}

/// From now on a panic, or an error line that mentions an invariant, is a violation.
pub fn begin(seed: u64, replay: String, log: Option<Targets>) {
    RUN.get_or_init(|| (seed, replay));
    std::panic::set_hook(Box::new(|panic| {
        // A real process would not have run this code.
        if let Some(host) = world::running_host() {
            violated!(Invariant::Bounds, "{host} {panic}");
        }
    }));
    let print = log.is_some();
    let lines = tracing_subscriber::fmt::layer()
        .without_time()
        .with_ansi(false);
    tracing_subscriber::registry()
        .with(lines.with_writer(move || LogLine { print }))
        .with(log.unwrap_or_else(|| Targets::new().with_default(Level::ERROR)))
        .init();
}

struct LogLine {
    print: bool,
}

impl Write for LogLine {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(host) = world::running_host() {
            let line = String::from_utf8_lossy(bytes);
            let broken = line.starts_with("ERROR") && line.contains("invariant");
            require!(Invariant::Bounds, !broken, "{host} logged {line}");
            if self.print {
                note!("{host} {}", line.trim());
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn watch_for_hang() -> ! {
    loop {
        let before = now();
        std::thread::sleep(HANG);
        require!(
            Invariant::Bounds,
            now() > before,
            "a task spins or blocks its thread"
        );
    }
}
