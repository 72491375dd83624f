//! `--exec`: a command of the caller's for each message.
//!
//! It gets the payload on stdin and says with its exit status whether the message is handled. What it
//! writes to stdout goes where this command's stdout goes.

use super::super::exit::CliError;
use super::super::output::say;
use imprint_client::Received;
use imprint_client::group::DEAD_LETTER_HEADERS;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{Instant, timeout_at};

const RELAYED_AT_ONCE: usize = 64 << 10;
/// What a command wrote is there when it ends; reading it takes less than this.
const REST_WITHIN: Duration = Duration::from_millis(100);
/// What a shell ends with if the command is no program, or is not there.
const CANNOT_RUN: RangeInclusive<i32> = 126..=127;

/// Runs the command.
#[derive(Debug)]
pub(super) struct Handler<'a> {
    command: &'a str,
}

/// Has the shell read the command without running it. One that it can't read ends with an exit status that doesn't tell this from a
/// message that was not handled.
pub(super) async fn check(command: &str) -> Result<(), CliError> {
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
    pub fn new(command: &'a str) -> Self {
        Self { command }
    }

    /// Whether the message is handled, and if not, why. An error: the command can't be run at all, for which no message is to
    /// blame.
    pub async fn handle(
        &self,
        message: &Received,
        out: &mut impl Write,
    ) -> Result<Result<(), String>, CliError> {
        // Of a dead letter: where it was, and may go back to.
        let died_in = message.header(&format!("{DEAD_LETTER_HEADERS}topic"));
        let mut command = Command::new("sh");
        command
            .args(["-c", self.command])
            .env_remove("IMPRINT_KEY")
            .envs(as_text(died_in).map(|topic| ("IMPRINT_DEAD_TOPIC", topic)));
        match as_text(message.key()) {
            Some(key) => drop(command.env("IMPRINT_KEY", key)),
            None => say(&format!(
                "warning: {}, offset {}: the key is not text, so IMPRINT_KEY is not set",
                message.partition, message.offset
            )),
        }
        let mut child = command
            .env("IMPRINT_TOPIC", &*message.partition.topic)
            .env("IMPRINT_PARTITION", message.partition.partition.to_string())
            .env("IMPRINT_OFFSET", message.offset.to_string())
            .env("IMPRINT_DELIVERIES", message.deliveries.to_string())
            .env("IMPRINT_TIME_MS", (message.timestamp_us / 1000).to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
        let payload = message.payload.clone();
        let feed = async move {
            if let Some(mut stdin) = stdin {
                // A command need not read what it is given.
                let _ = stdin.write_all(&payload).await;
            }
            // It ends when the command does.
            std::future::pending().await
        };
        let status = tokio::select! {
            status = relay(&mut child, stdout, out) => status?,
            never = feed => never,
        };
        match status.code() {
            Some(0) => Ok(Ok(())),
            Some(code) if CANNOT_RUN.contains(&code) => Err(CliError::Usage(format!(
                "the shell cannot run the --exec command ({status}): {}; no message was dead-lettered",
                self.command
            ))),
            _ => Ok(Err(format!("the command ended with {status}"))),
        }
    }
}

/// Hands on what the command writes until it has ended. A job that it leaves behind may keep its output open: nobody waits for
/// that one.
async fn relay(
    child: &mut Child,
    from: Option<ChildStdout>,
    out: &mut impl Write,
) -> io::Result<ExitStatus> {
    let Some(mut from) = from else {
        return child.wait().await;
    };
    let mut chunk = vec![0; RELAYED_AT_ONCE];
    let mut ended = None;
    loop {
        let read = match &ended {
            None => tokio::select! {
                biased;
                read = from.read(&mut chunk) => read?,
                status = child.wait() => {
                    ended = Some((status?, Instant::now() + REST_WITHIN));
                    continue;
                }
            },
            Some((status, until)) => match timeout_at(*until, from.read(&mut chunk)).await {
                Ok(read) => read?,
                Err(_) => return Ok(*status),
            },
        };
        if read == 0 {
            return child.wait().await;
        }
        out.write_all(&chunk[..read])?;
    }
}

/// What an environment variable can hold: it ends at the first zero byte, and programs expect text. What is missing is empty.
fn as_text(bytes: Option<&[u8]>) -> Option<&str> {
    let text = std::str::from_utf8(bytes.unwrap_or_default()).ok();
    text.filter(|text| !text.contains('\0'))
}
