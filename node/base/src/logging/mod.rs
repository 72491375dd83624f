//! Log lines on standard error, as text or as JSON. Logging never blocks and never fails: see [`queue`].

mod full_disk;
pub mod levels;
mod panic_exit;
mod queue;

use crate::config::{LogConfig, LogFormat, LogLevel};
use crate::support::escape;
pub use panic_exit::ExitOnPanic;
pub(crate) use queue::Lost;
use queue::Queue;
use std::fmt;
use std::io::{self, IsTerminal};
use std::time::Duration;
use tracing::field::Field;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::{layer::SubscriberExt, util::SubscriberInitExt};

/// How long an exit waits for standard error to take the queued lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// One for the process, like standard error and the subscriber.
static QUEUE: Queue = Queue::new();

/// Writes the queued lines when it is dropped.
#[must_use]
pub struct FlushOnDrop(());

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        QUEUE.flush(FLUSH_TIMEOUT);
    }
}

/// Writes the queued lines and ends the process.
pub fn exit(code: i32) -> ! {
    QUEUE.flush(FLUSH_TIMEOUT);
    std::process::exit(code)
}

pub(crate) fn lost() -> Lost {
    QUEUE.lost()
}

/// The consensus library warns of every peer that isn't there yet; what matters of that is said by
/// our own lines. Naming it in the level brings it back, and so does asking for debug or trace.
fn quiet(level: &str) -> String {
    let wanted = level.contains("openraft") || level.contains("debug") || level.contains("trace");
    if wanted {
        level.to_string()
    } else {
        // Whoever still talks to a group that has stopped in good order gets an error line there.
        format!("{level},openraft=error,openraft::raft=off,openraft::core::heartbeat=off")
    }
}

/// The audit log is written at any level, unless the level names it.
fn with_audit(level: String) -> String {
    match level.split(',').any(|item| item.starts_with("audit=")) {
        true => level,
        false => level + ",audit=info",
    }
}

/// Starts logging for this process. A second call in one process changes nothing.
pub fn start(config: &LogConfig) -> io::Result<FlushOnDrop> {
    let level = LogLevel::parse(&config.level);
    let (levels, filter) = levels::Levels::new(with_audit(quiet(&level.directives)));
    let filtered = tracing_subscriber::registry()
        .with(filter)
        .with(full_disk::OncePerFullDisk::new());
    let lines = tracing_subscriber::fmt::layer()
        .log_internal_errors(false)
        .with_writer(&QUEUE);
    let started = match config.format {
        LogFormat::Json => filtered.with(lines.json().flatten_event(true)).try_init(),
        LogFormat::Text => {
            let lines = lines
                .with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
                .fmt_fields(debug_fn(write_field).delimited(" "));
            filtered.with(lines).try_init()
        }
    };
    // It fails only if the process has a subscriber already, as in tests.
    if started.is_ok() {
        levels::LEVELS.get_or_init(|| levels);
        let thread = std::thread::Builder::new().name("log".into());
        thread.spawn::<_, ()>(|| QUEUE.write_to(io::stderr()))?;
    }
    if let Some(unknown) = level.unknown {
        tracing::warn!(
            "unknown log level {unknown:?}, using info; levels: error, warn, info, debug, trace"
        );
    }
    Ok(FlushOnDrop(()))
}

/// Escapes every field, so that a client's text can neither start a new log line nor control the terminal.
fn write_field(out: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = escape::line(&format!("{value:?}"));
    match field.name() {
        "message" => out.write_str(&value),
        // Source locations of records from the `log` crate.
        name if name.starts_with("log.") => Ok(()),
        name => write!(out, "{name}={value}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_text_is_escaped_in_messages_and_fields() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(file.reopen().unwrap())
            .fmt_fields(debug_fn(write_field).delimited(" "))
            .finish();
        let name = "n\x1b[31m\nX";
        tracing::subscriber::with_default(subscriber, || tracing::warn!(%name, "{name} joined"));
        let log = std::fs::read_to_string(file.path()).unwrap();
        let expected = r"n\u{1b}[31m\nX joined name=n\u{1b}[31m\nX";
        assert!(log.trim_end().ends_with(expected), "{log}");
    }
}
