//! `--exec`: a command of the caller's for each message.
//!
//! It gets the payload on stdin and says with its exit status whether the message is handled. What it
//! writes to stdout goes where this command's stdout goes.

use super::super::exit::CliError;
use super::super::output::say;
use super::job::{Job, Watchdog};
use imprint_client::Received;
use imprint_client::group::DEAD_LETTER_HEADERS;
use imprint_node_base::support::units::format_duration;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use thiserror::Error;
use tokio::process::Command;
use tokio::time::sleep;

/// What a shell ends with if the command is no program, or is not there.
const CANNOT_RUN: RangeInclusive<i32> = 126..=127;
/// The time between SIGTERM and SIGKILL. An interrupted consumer has five seconds, and must commit afterwards.
const GRACE: Duration = Duration::from_secs(2);
/// What a consumer may take beyond `--exec-timeout`, to end the command and write its output, before it counts as stuck.
pub(super) const HANDLING_MARGIN: Duration = Duration::from_secs(60);
/// Begins the headers of a queue's dead letter.
const QUEUE_DEAD_LETTER_HEADERS: &str = "__dlq.errors.";

/// Why a delivery failed. All but `Lost` count towards `--max-deliveries`.
#[derive(Debug, Error)]
pub(super) enum Failure {
    #[error("the command ended with {0}")]
    Exit(ExitStatus),
    #[error("the command was stopped after {} (--exec-timeout)", format_duration(*.0))]
    Timeout(Duration),
    #[error("the command was stopped because another member may own the partition")]
    Lost,
    #[error(
        "{name} would have {bytes} bytes, too many for the environment (Linux allows 128 KiB per variable)"
    )]
    Environment { name: &'static str, bytes: usize },
}

/// Runs the command.
#[derive(Debug)]
pub(super) struct Handler<'a> {
    command: &'a str,
    timeout: Duration,
    watchdog: Watchdog,
    /// Kept here, so that [`Handler::stop`] finds it after `handle` was cancelled.
    job: Option<Job>,
}

/// Has the shell read the command without running it. One that it can't read ends with an exit status that doesn't tell this from a
/// message that was not handled.
async fn check(command: &str) -> Result<(), CliError> {
    let read = Command::new("sh")
        .args(["-n", "-c", command])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await?;
    if read.status.success() {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "the shell cannot parse the --exec command: {command}\n{}",
        String::from_utf8_lossy(&read.stderr).trim_end()
    )))
}

impl<'a> Handler<'a> {
    /// `command` as the shell takes it.
    pub async fn start(command: &'a str, timeout: Duration) -> Result<Self, CliError> {
        check(command).await?;
        Ok(Self {
            command,
            timeout,
            watchdog: Watchdog::start()?,
            job: None,
        })
    }

    /// Whether the message is handled, and if not, why. The command is ended if `lost` completes first. An error: the command
    /// can't be run at all, for which no message is to blame.
    pub async fn handle(
        &mut self,
        message: &Received,
        lost: impl Future<Output = ()>,
        out: &mut impl Write,
    ) -> Result<Result<(), Failure>, CliError> {
        let cannot_start =
            |error| CliError::Usage(format!("cannot start the shell for --exec: {error}"));
        let job = match self.spawn(message).map_err(cannot_start)? {
            Ok(job) => self.job.insert(job),
            Err(failure) => return Ok(Err(failure)),
        };
        self.watchdog.watch(Some(job)).await;
        let ended = tokio::select! {
            biased;
            status = job.run(&message.payload, out) => Ok(status?),
            () = lost => Err((Failure::Lost, Duration::ZERO)),
            () = sleep(self.timeout) => Err((Failure::Timeout(self.timeout), GRACE)),
        };
        if let Err((_, grace)) = &ended {
            job.end(*grace).await;
        }
        self.forget_job().await;
        match ended {
            Err((failure, _)) => Ok(Err(failure)),
            Ok(status) if status.success() => Ok(Ok(())),
            Ok(status) if status.code().is_some_and(|code| CANNOT_RUN.contains(&code)) => {
                Err(CliError::Usage(format!(
                    "the shell cannot run the --exec command ({status}): {}; no message was dead-lettered",
                    self.command
                )))
            }
            Ok(status) => Ok(Err(Failure::Exit(status))),
        }
    }

    /// Whether a program that the command names is missing or not executable. Otherwise its failure may depend on the message.
    pub async fn lacks_program(&self) -> bool {
        const FIND_ALL: &str = r#"for word; do case $word in */*) test -x "$word";; *) command -v "$word";; esac || exit; done"#;
        let parts = self
            .command
            .split(['|', ';', '\n'])
            .flat_map(|part| part.split("&&"));
        let programs =
            parts.filter_map(|part| part.split_whitespace().find(|word| !word.contains('=')));
        let mut shell = Command::new("sh");
        let found = shell
            .args(["-c", FIND_ALL, "sh"])
            .args(programs)
            .output()
            .await;
        !found.is_ok_and(|found| found.status.success())
    }

    /// Ends the command, if one is running. Its message is not finished.
    pub async fn stop(&mut self) {
        if let Some(job) = &mut self.job {
            job.end(GRACE).await;
            self.forget_job().await;
        }
    }

    async fn forget_job(&mut self) {
        self.job = None;
        self.watchdog.watch(None).await;
    }

    fn spawn(&self, message: &Received) -> io::Result<Result<Job, Failure>> {
        let key = as_text(message.key());
        if key.is_none() {
            say(&format!(
                "warning: {}, offset {}: the key is not text, so IMPRINT_KEY is not set",
                message.partition, message.offset
            ));
        }
        let texts = [
            ("IMPRINT_KEY", key),
            ("IMPRINT_DEAD_TOPIC", origin(message, "topic")),
            ("IMPRINT_DEAD_PARTITION", origin(message, "partition")),
            (
                "IMPRINT_PARTIAL",
                Some(if is_partial(message) { "1" } else { "" }),
            ),
        ];
        let texts = texts
            .iter()
            .filter_map(|(name, text)| Some((*name, (*text)?)));
        let mut command = Command::new("sh");
        command
            .args(["-c", self.command])
            .env_remove("IMPRINT_KEY")
            .envs(texts.clone())
            .env("IMPRINT_TOPIC", &*message.partition.topic)
            .env("IMPRINT_PARTITION", message.partition.partition.to_string())
            .env("IMPRINT_OFFSET", message.offset.to_string())
            .env("IMPRINT_DELIVERIES", message.deliveries.to_string())
            .env("IMPRINT_TIME_MS", (message.timestamp_us / 1000).to_string());
        match (
            Job::start(&mut command),
            texts.max_by_key(|(_, text)| text.len()),
        ) {
            (Err(error), Some((name, text)))
                if error.kind() == io::ErrorKind::ArgumentListTooLong =>
            {
                let bytes = text.len();
                Ok(Err(Failure::Environment { name, bytes }))
            }
            (started, _) => started.map(Ok),
        }
    }
}

/// A part of the place where a dead letter was, and may go back to.
fn origin<'a>(message: &'a Received, part: &str) -> Option<&'a str> {
    let names =
        [DEAD_LETTER_HEADERS, QUEUE_DEAD_LETTER_HEADERS].map(|family| format!("{family}{part}"));
    let is_origin = |key: &[u8]| names.iter().any(|name| name.as_bytes() == key);
    let origins = message.headers().filter(|(key, _)| is_origin(key));
    // Releases before 0.1.5 kept a header of the other family, and added their own after it.
    as_text(origins.last().map(|(_, value)| value))
}

/// Whether a command that copies its stdin and `IMPRINT_KEY` would write another message than the original.
fn is_partial(message: &Received) -> bool {
    let has_origin = |part| origin(message, part) != Some("");
    let lacks_copy = has_origin("topic") && message.payload.is_empty() && message.key().is_none();
    let has_odd_key = message
        .key()
        .is_some_and(|key| as_text(Some(key)).is_none_or(str::is_empty));
    has_odd_key || message.is_tombstone() || lacks_copy || has_origin("cut")
}

/// What an environment variable can hold: it ends at the first zero byte, and programs expect text. What is missing is empty.
fn as_text(bytes: Option<&[u8]>) -> Option<&str> {
    let text = std::str::from_utf8(bytes.unwrap_or_default()).ok();
    text.filter(|text| !text.contains('\0'))
}
