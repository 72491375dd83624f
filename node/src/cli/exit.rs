//! How a command fails: the error line, its hint, and the exit status.

use imprint_client::{
    ClientError, Code, ConnectError, ConsumeError, GroupError, Outcome, ProduceError, tls,
};
use imprint_node_base::failure::Reason;
use imprint_node_base::support::escape;
use imprint_raft::causes::with_causes;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use thiserror::Error;

/// What the process says to its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitStatus {
    Failed = 1,
    /// The command was given wrongly.
    Usage = 2,
    /// What was named does not exist.
    NotFound = 3,
    /// Nobody answered in time, or not now.
    Unavailable = 4,
    /// Verification found a fault.
    Fault = 5,
    /// A dry run found that the cluster differs from a file.
    Differs = 6,
    /// Ctrl-C.
    Interrupted = 130,
    /// Asked to terminate.
    Terminated = 143,
}

impl From<ExitStatus> for ExitCode {
    fn from(status: ExitStatus) -> ExitCode {
        ExitCode::from(status as u8)
    }
}

/// Why a command did not do all it was asked to.
#[derive(Debug, Error)]
pub enum CliError {
    #[error(transparent)]
    Call(#[from] ClientError),
    /// A message could not be produced.
    #[error(transparent)]
    Produce(#[from] ProduceError),
    /// Reading failed.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The servers' addresses are wrong.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The arguments don't fit together.
    #[error("{0}")]
    Usage(String),
    /// A file, stdin or stdout.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{path}: {error}")]
    File {
        path: String,
        /// What the system said.
        error: io::Error,
    },
    /// A file or directory that was named.
    #[error("{path}: no such file or directory")]
    NoSuchFile { path: String },
    #[error("no context named {0:?}; `imprint context list` shows them")]
    NoSuchContext(String),
    /// Reading was to start above the end.
    #[error(
        "offset {offset} of partition {partition} is above the end; the log holds offsets {start}..{end}"
    )]
    AboveEnd {
        partition: u32,
        /// What was asked for.
        offset: u64,
        /// First kept offset.
        start: u64,
        /// First offset that isn't acknowledged.
        end: u64,
    },
    /// A wait was over before what was waited for.
    #[error("{0}")]
    NotInTime(String),
    /// A health check found this many problems.
    #[error("the cluster is unhealthy: {0} problem(s)")]
    Unhealthy(usize),
    #[error("the cluster differs from the file: {0} change(s)")]
    Differs(usize),
    /// A server ended a stream.
    #[error("{message}")]
    Stream { message: String, status: ExitStatus },
    /// A backup's store, or the target of a restore, cannot be used.
    #[error("{0}")]
    Unusable(String),
    /// Verification found something.
    #[error("{0}")]
    Fault(String),
    /// Verification found nothing, but could not look everywhere.
    #[error("{0}")]
    Incomplete(String),
    /// A queue lost messages while `consume --exit-at-end` worked on it.
    #[error("{0} message(s) were dropped at the delivery limit; `{1}` keeps such messages")]
    Dropped(u64, String),
    #[error(
        "{0} message(s) are kept after too many failed deliveries or a rejection; `{1}` delivers them again"
    )]
    Kept(u64, String),
    /// Messages were removed before `consume` got to them.
    #[error("{0}")]
    Trimmed(String),
    /// A server refused one item of a call.
    #[error("{message} (reason {reason})")]
    Refused {
        /// The stable reason.
        reason: String,
        /// For people.
        message: String,
    },
    /// Some of several items failed, each reported by itself; the status is the first one's.
    #[error("{failed} of {all} failed")]
    Several {
        failed: usize,
        /// Out of how many.
        all: usize,
        status: ExitStatus,
    },
    /// The one at the keyboard said no.
    #[error("not confirmed")]
    Declined,
    /// Ctrl-C.
    #[error("interrupted")]
    Interrupted,
    /// SIGTERM or SIGHUP.
    #[error("terminated")]
    Terminated,
}

impl CliError {
    /// One item of a call that a server refused, with the stable reason.
    pub fn refused(reason: &str, message: &str) -> CliError {
        CliError::Refused {
            reason: reason.to_owned(),
            message: message.to_owned(),
        }
    }

    pub(super) fn file(path: &Path, error: io::Error) -> CliError {
        let path = path.display().to_string();
        CliError::File { path, error }
    }

    pub fn status(&self) -> ExitStatus {
        if let Some(error) = self.call() {
            return status_of(error.code());
        }
        match self {
            CliError::Produce(ProduceError::UnknownPartition { .. })
            | CliError::Group(GroupError::DeadLetter {
                error: ProduceError::UnknownPartition { .. },
                ..
            })
            | CliError::NoSuchContext(_)
            | CliError::NoSuchFile { .. } => ExitStatus::NotFound,
            CliError::Consume(error) | CliError::Group(GroupError::Read { error, .. }) => {
                match error {
                    ConsumeError::UnknownPartition { .. } | ConsumeError::Replaced { .. } => {
                        ExitStatus::NotFound
                    }
                    _ => ExitStatus::Fault,
                }
            }
            CliError::Group(GroupError::NotCommitted { reason, .. }) => status_of_reason(reason),
            CliError::Group(GroupError::CountsNeedCommits) => ExitStatus::Usage,
            CliError::Connect(_)
            | CliError::Usage(_)
            | CliError::Produce(ProduceError::Message(_) | ProduceError::ReservedHeader) => {
                ExitStatus::Usage
            }
            CliError::NotInTime(_) | CliError::Incomplete(_) | CliError::Unhealthy(_) => {
                ExitStatus::Unavailable
            }
            CliError::Dropped(..) | CliError::Kept(..) | CliError::Trimmed(_) => ExitStatus::Failed,
            CliError::Fault(_) => ExitStatus::Fault,
            CliError::Differs(_) => ExitStatus::Differs,
            CliError::Refused { reason, .. } => status_of_reason(reason),
            CliError::Several { status, .. } | CliError::Stream { status, .. } => *status,
            CliError::Interrupted => ExitStatus::Interrupted,
            CliError::Terminated => ExitStatus::Terminated,
            CliError::Call(_)
            | CliError::Produce(_)
            | CliError::Group(_)
            | CliError::Io(_)
            | CliError::File { .. }
            | CliError::AboveEnd { .. }
            | CliError::Unusable(_)
            | CliError::Declined => ExitStatus::Failed,
        }
    }

    /// Whether the reader of stdout went away, which is no error of ours.
    pub fn is_closed_pipe(&self) -> bool {
        matches!(self, CliError::Io(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Writes the error line and the hint to stderr.
    pub fn report(&self, color: bool) {
        // Whoever pressed Ctrl-C or sent the signal knows.
        if matches!(self, CliError::Interrupted | CliError::Terminated) {
            return;
        }
        let _ = writeln!(io::stderr(), "{}", self.lines(color));
    }

    fn lines(&self, color: bool) -> String {
        let label = if color {
            "\x1b[1;31merror:\x1b[0m"
        } else {
            "error:"
        };
        let message = match self {
            // Written by the command itself, some on several lines.
            CliError::Usage(text) | CliError::Fault(text) => escape::lines(text),
            _ => escape::line(&with_causes(self)),
        };
        let mut lines = format!("{label} {message}");
        if let Some(reason) = self.call().map(reason_of) {
            lines.push_str(&format!(" (reason {reason})"));
        }
        for hint in self.hints() {
            lines.push_str(&format!("\n  hint: {}", escape::line(&hint)));
        }
        lines
    }

    /// The call that failed, if that is the cause.
    pub fn call(&self) -> Option<&ClientError> {
        match self {
            CliError::Call(error)
            | CliError::Produce(ProduceError::Call(error))
            | CliError::Consume(ConsumeError::Call(error))
            | CliError::Group(
                GroupError::Call(error)
                | GroupError::Read {
                    error: ConsumeError::Call(error),
                    ..
                }
                | GroupError::DeadLetter {
                    error: ProduceError::Call(error),
                    ..
                },
            ) => Some(error),
            _ => None,
        }
    }

    fn hints(&self) -> Vec<String> {
        if let CliError::Declined = self {
            return vec!["nothing was changed; --yes skips the confirmation".to_owned()];
        }
        if let CliError::Trimmed(_) = self {
            return vec![
                "--on-trimmed start skips them, and goes on with the next message that is left"
                    .to_owned(),
            ];
        }
        let mut hints = self.call().map(call_hints).unwrap_or_default();
        if let (CliError::Group(_), Some(_)) = (self, self.call().and_then(ClientError::offsets)) {
            return vec![
                "`imprint group seek` resets committed offsets, and --from applies where there are none"
                    .to_owned(),
            ];
        }
        if let CliError::AboveEnd { start, end, .. } = self {
            hints.push(from_hint(*start, *end));
        }
        if let CliError::Produce(ProduceError::Call(error)) = self
            && error.outcome() == Outcome::Unknown
        {
            hints.push("the failed batch may have been stored, or may still be".to_owned());
        }
        if let CliError::Produce(ProduceError::Call(error)) = self
            && error.reason() == Some(Reason::FeatureInactive.name())
        {
            hints.push("--at-least-once works without this feature".to_owned());
        }
        hints
    }
}

/// An error of one file; a missing file has its own exit status.
pub fn file_error(path: &Path, error: io::Error) -> CliError {
    let path = path.display().to_string();
    match error.kind() {
        io::ErrorKind::NotFound => CliError::NoSuchFile { path },
        _ => CliError::File { path, error },
    }
}

/// One failed item out of one is that item's error; out of several, each is reported.
pub fn several(
    all: usize,
    mut failures: Vec<(String, CliError)>,
    no_color: bool,
) -> Result<(), CliError> {
    if all == 1 {
        return failures.pop().map_or(Ok(()), |(_, error)| Err(error));
    }
    let Some(status) = failures.first().map(|(_, error)| error.status()) else {
        return Ok(());
    };
    for (name, error) in &failures {
        super::output::say(&format!("{name}:"));
        error.report(super::output::stderr_color(no_color));
    }
    Err(CliError::Several {
        failed: failures.len(),
        all,
        status,
    })
}

fn call_hints(error: &ClientError) -> Vec<String> {
    if error.reason().is_none() && error.code() == Code::Unimplemented {
        let server = error.server();
        return vec![format!(
            "{server} runs an older release than this command, or is not Imprint"
        )];
    }
    // Without a reason, the response may not be from Imprint at all.
    let reason = error.reason().unwrap_or(imprint_client::CONNECTION_LOST);
    let range = error.offsets().map(|(start, end)| from_hint(start, end));
    certificate_hint(error)
        .or_else(|| reason_hint(reason, error.server()))
        .into_iter()
        .chain(range)
        .collect()
}

/// For a certificate that is trusted but not in force, where the usual hint about the CA would mislead.
fn certificate_hint(error: &ClientError) -> Option<String> {
    const NODE: &str = "renew the node's certificate, as with `imprint tls issue DIR --node ID`; the node reloads it without a restart";
    const OURS: &str =
        "renew the certificate of --tls-cert, as with `imprint tls issue DIR --client NAME`";
    const CLOCKS: &str =
        "compare this machine's clock with those of the node and of the certificate's issuer";
    let hints: [(&str, &[&str]); 5] = [
        (tls::EXPIRED, &[NODE, CLOCKS]),
        (tls::NOT_VALID_YET, &[CLOCKS]),
        (tls::REVOKED, &[NODE]),
        (tls::OURS_OUT_OF_DATE, &[OURS, CLOCKS]),
        (tls::OURS_REVOKED, &[OURS]),
    ];
    (error.reason() == Some(imprint_client::TLS_FAILED)).then_some(())?;
    let (_, steps) = hints
        .iter()
        .find(|(cause, _)| error.message().contains(cause))?;
    Some(steps.join(". If it is new, "))
}

pub fn reason_hint(reason: &str, server: &str) -> Option<String> {
    let hint = match reason {
        imprint_client::UNREACHABLE => &format!(
            "is a node listening for clients at {server}? Set the address with --server or IMPRINT_SERVER, or start a local \
             cluster with `imprint dev`"
        ),
        imprint_client::CONNECTION_LOST => &format!(
            "a write may have taken effect, so check before retrying. If this persists, check that {server} is a client port \
             (default 7460), not a peer port (7461), an HTTP port (7462) or a Kafka port (9092)"
        ),
        imprint_client::NO_ANSWER => {
            "`imprint cluster status` shows whether enough nodes are up; a write may still take effect, so check before retrying"
        }
        imprint_client::TLS_FAILED => {
            "a secured cluster needs --tls-ca with its CA certificate, or a --context, and a server name that its certificates list"
        }
        imprint_client::STALE_READ => {
            "list more nodes with --server, or see `imprint cluster status`; `consume --allow-stale --at NODE` reads what that node has"
        }
        "UNAUTHENTICATED" => "log in with --context, --user, --token-file or --tls-cert",
        "PERMISSION_DENIED" => "an administrator grants rights with `imprint acl`",
        "GROUP_NOT_FOUND" => {
            "a consumer group is created by `imprint consume TOPIC --group NAME` or `imprint group seek`, and a queue by \
             `--queue NAME` or `imprint group reset`; `imprint group list` shows which is which"
        }
        "PARTITION_OWNED" | "GROUP_HAS_MEMBERS" => {
            "`imprint group describe` lists the members; a stopped static member keeps its assignment until its session expires"
        }
        "NO_LEADER" => {
            "a majority of the partition's replicas, or of the controller's, must be up and undamaged; `imprint cluster health` lists the problems"
        }
        "QUOTA_EXCEEDED" => "an administrator changes quotas with `imprint user quota`",
        "OUTCOME_UNKNOWN" => "the write may or may not have taken effect",
        "TOPIC_EXISTS" => "`topic create --if-not-exists` accepts an existing topic",
        _ => return None,
    };
    Some(hint.to_owned())
}

fn from_hint(start: u64, end: u64) -> String {
    format!("--from start begins at {start}, --from end at {end}")
}

/// The stable reason, or the code's name where the server gave none.
fn reason_of(error: &ClientError) -> String {
    match error.reason() {
        Some(reason) => reason.to_owned(),
        None => screaming(&format!("{:?}", error.code())),
    }
}

/// `NotFound` as `NOT_FOUND`.
fn screaming(camel: &str) -> String {
    let mut out = String::with_capacity(camel.len() + 4);
    for (at, letter) in camel.chars().enumerate() {
        if at > 0 && letter.is_ascii_uppercase() {
            out.push('_');
        }
        out.push(letter.to_ascii_uppercase());
    }
    out
}

fn status_of_reason(reason: &str) -> ExitStatus {
    let known = imprint_node_base::failure::catalog().find(|(name, ..)| *name == reason);
    known.map_or(ExitStatus::Failed, |(_, code, ..)| status_of(code))
}

pub fn status_of(code: Code) -> ExitStatus {
    match code {
        Code::NotFound => ExitStatus::NotFound,
        Code::InvalidArgument => ExitStatus::Usage,
        Code::Unavailable | Code::DeadlineExceeded | Code::ResourceExhausted => {
            ExitStatus::Unavailable
        }
        Code::DataLoss => ExitStatus::Fault,
        _ => ExitStatus::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_become_statuses() {
        for (code, status) in [
            (Code::NotFound, 3),
            (Code::InvalidArgument, 2),
            (Code::Unavailable, 4),
            (Code::DeadlineExceeded, 4),
            (Code::ResourceExhausted, 4),
            (Code::DataLoss, 5),
            (Code::AlreadyExists, 1),
            (Code::OutOfRange, 1),
            (Code::Internal, 1),
        ] {
            assert_eq!(status_of(code) as u8, status, "{code:?}");
        }
    }

    #[test]
    fn own_errors_become_statuses() {
        for (error, status) in [
            (CliError::Usage(String::new()), 2),
            (CliError::Connect(ConnectError::NoServers), 2),
            (CliError::NotInTime(String::new()), 4),
            (CliError::Fault(String::new()), 5),
            (CliError::Incomplete(String::new()), 4),
            (CliError::Interrupted, 130),
            (CliError::Terminated, 143),
            (CliError::Declined, 1),
        ] {
            assert_eq!(error.status() as u8, status, "{error}");
        }
    }

    #[test]
    fn a_code_without_a_reason_names_itself() {
        assert_eq!(screaming("NotFound"), "NOT_FOUND");
        assert_eq!(screaming("Internal"), "INTERNAL");
    }
}
