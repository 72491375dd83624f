//! The error type of all calls.
//!
//! A caller first needs to know whether a failed write took effect. `NotSent` and `Refused` mean that it did not; `Unknown`
//! means that it may have. A call with one unknown attempt stays unknown unless a later attempt succeeds.

use crate::activity::{Diagnosis, HTTP_PORT};
use crate::details::{Details, FieldViolation, LeaderHint};
use crate::handshake::NO_HANDSHAKE;
use crate::tls;
use std::fmt;
use std::time::Duration;
use tonic::{Code, ConnectError, Status, TimeoutExpired};

/// Whether a failed request may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// No attempt reached a server, so the request had no effect.
    NotSent,
    /// A server rejected the request, so it had no effect.
    Refused,
    /// The request may have taken effect, or still may: a reply was lost, or the server could not tell.
    Unknown,
}

/// Why a call failed, after the client's own retries. Cheap to move and to clone.
///
/// Match on [`reason`](Self::reason); `docs/reference/errors.md` lists the server's reasons. After a write, check
/// [`outcome`](Self::outcome) first: with [`Outcome::Unknown`] the write may have taken effect, whatever the reason, because
/// an earlier attempt may have succeeded.
///
/// # Common errors
///
/// Any call to the cluster can fail in these ways:
///
/// * [`UNREACHABLE`], [`CONNECTION_LOST`], [`NO_ANSWER`], `NO_LEADER` and other errors that are
///   [transient](Self::is_transient). The client retries them until its [`deadline`](crate::ClientOptions::deadline), except
///   that it does not repeat a non-idempotent write of unknown outcome.
/// * [`TLS_FAILED`], `UNAUTHENTICATED` and `PERMISSION_DENIED`: correct the certificates, credentials or ACLs.
/// * `INVALID_ARGUMENT`: [`violations`](Self::violations) or the message names the field.
/// * `FEATURE_INACTIVE`, or the code [`Code::Unimplemented`]: the cluster's version does not support the call.
#[derive(Clone)]
pub struct ClientError(Box<Inner>);

#[derive(Debug, Clone)]
struct Inner {
    code: Code,
    message: String,
    outcome: Outcome,
    server: String,
    attempts: u32,
    /// Whether the client created this error, as opposed to receiving it from a server.
    made_here: bool,
    trimmed: Option<u64>,
    details: Details,
}

/// Reason given when no server could be reached.
pub const UNREACHABLE: &str = "UNREACHABLE";
/// Reason given when a connection broke while a call was in flight.
pub const CONNECTION_LOST: &str = "CONNECTION_LOST";
/// Reason given when an attempt timed out without a reply. A server that notices the deadline first replies
/// `DEADLINE_EXCEEDED` (nothing was done) or `OUTCOME_UNKNOWN` instead.
pub const NO_ANSWER: &str = "NO_ANSWER";
/// Reason given when either side refused the TLS handshake, or only one side uses TLS.
pub const TLS_FAILED: &str = "TLS_FAILED";
/// Reason given when a consumer reaches only servers that are cut off from the controller. It is transient.
/// [`Client::with_stale_reads`](crate::Client::with_stale_reads) reads from them anyway.
pub const STALE_READ: &str = "STALE_READ";

impl ClientError {
    /// Classifies the gRPC status of a failed attempt at `server`.
    pub(crate) fn from_status(status: &Status, server: &str) -> ClientError {
        // A status that was made on this side carries the transport's error as its source; one that
        // came from the server has none.
        match std::error::Error::source(status) {
            Some(source) if is_connect_error(source) => match chain(source)
                .find_map(|error| tls::cause(error.downcast_ref::<std::io::Error>()?))
            {
                Some(cause) => {
                    ClientError::tls_failed(&tls::describe(cause), Outcome::NotSent, server)
                }
                None => ClientError::local(
                    Code::Unavailable,
                    UNREACHABLE,
                    root_message(source),
                    Outcome::NotSent,
                    server,
                ),
            },
            Some(source) if chain(source).any(|error| error.is::<TimeoutExpired>()) => {
                ClientError::timed_out(server)
            }
            Some(source) => ClientError::local(
                Code::Unavailable,
                CONNECTION_LOST,
                root_message(source),
                outcome_of_lost(source),
                server,
            ),
            // What the server's transport says when a call's time is over, before anything of Imprint's could.
            None if matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded)
                && status.message() == "Timeout expired" =>
            {
                ClientError::timed_out(server)
            }
            None if is_http_not_found(status) => {
                let (code, message) = (Code::Unavailable, HTTP_PORT.to_owned());
                ClientError::local(code, UNREACHABLE, message, Outcome::NotSent, server)
            }
            // tonic drops the server's status if a reply was cut short, as it is for a slow reader.
            None if status.code() == Code::Internal && status.message() == CUT_SHORT => {
                let (code, message) = (Code::Unavailable, "the reply was cut short".to_owned());
                ClientError::local(code, CONNECTION_LOST, message, Outcome::Unknown, server)
            }
            None => ClientError::from_server(status, server),
        }
    }

    fn from_server(status: &Status, server: &str) -> ClientError {
        let details = Details::of(status);
        let outcome = outcome_of(status.code(), details.reason.as_deref());
        ClientError(Box::new(Inner {
            code: status.code(),
            message: status.message().to_owned(),
            outcome,
            server: server.to_owned(),
            attempts: 1,
            made_here: false,
            trimmed: None,
            details,
        }))
    }

    pub(crate) fn local(
        code: Code,
        reason: &str,
        message: String,
        outcome: Outcome,
        server: &str,
    ) -> ClientError {
        ClientError(Box::new(Inner {
            code,
            message,
            outcome,
            server: server.to_owned(),
            attempts: 1,
            made_here: true,
            trimmed: None,
            details: Details {
                reason: Some(reason.to_owned()),
                ..Details::default()
            },
        }))
    }

    fn tls_failed(cause: &str, outcome: Outcome, server: &str) -> ClientError {
        let message = format!("TLS with {server} failed: {cause}");
        ClientError::local(Code::Unavailable, TLS_FAILED, message, outcome, server)
    }

    pub(crate) fn stale_read(message: String, server: &str) -> ClientError {
        ClientError::local(
            Code::Unavailable,
            STALE_READ,
            message,
            Outcome::Refused,
            server,
        )
    }

    /// The report of `count` offsets that were removed before they were read, where no call has failed.
    pub(crate) fn removed(count: u64, message: String) -> ClientError {
        let (code, reason) = (Code::OutOfRange, "OFFSET_OUT_OF_RANGE");
        ClientError::local(code, reason, String::new(), Outcome::Refused, "")
            .of_trimmed(count, message)
    }

    /// The same error as the report of `count` offsets that were removed before they were read.
    pub(crate) fn of_trimmed(mut self, count: u64, message: String) -> ClientError {
        (self.0.trimmed, self.0.message) = (Some(count), message);
        self
    }

    /// An attempt at `server` that was given up when its time was over.
    pub(crate) fn timed_out(server: &str) -> ClientError {
        ClientError::local(
            Code::DeadlineExceeded,
            NO_ANSWER,
            "no answer in time".to_owned(),
            Outcome::Unknown,
            server,
        )
    }

    /// The same error as the end of a call that took `attempts`, one of which may have been lost.
    pub(crate) fn after(mut self, attempts: u32, any_unknown: bool) -> ClientError {
        self.0.attempts = attempts;
        if any_unknown {
            self.0.outcome = Outcome::Unknown;
        }
        self
    }

    /// The same error as what became of one batch, which was tried `attempts` times.
    pub(crate) fn about(mut self, attempts: u32, outcome: Outcome) -> ClientError {
        self.0.attempts = attempts;
        self.0.outcome = outcome;
        self
    }

    /// Names the likely cause of a lost connection, if one is known.
    pub(crate) fn diagnosed(mut self, cause: Option<Diagnosis>) -> ClientError {
        match cause.filter(|_| self.reason() == Some(CONNECTION_LOST)) {
            Some(Diagnosis::WrongPort(cause)) => self.0.message = cause.to_owned(),
            // The outcome is kept: the call may have been sent on an earlier connection.
            Some(Diagnosis::Tls(cause)) => {
                return ClientError::tls_failed(&cause, self.outcome(), self.server());
            }
            None => {}
        }
        self
    }

    /// The limit that the request exceeded, if the server named one.
    pub(crate) fn limit(&self) -> Option<u64> {
        self.0.details.limit
    }

    /// The canonical gRPC code.
    pub fn code(&self) -> Code {
        self.0.code
    }

    /// The stable reason, such as `TOPIC_NOT_FOUND`. `docs/reference/errors.md` lists the server's reasons.
    pub fn reason(&self) -> Option<&str> {
        self.0.details.reason.as_deref()
    }

    /// A human-readable message.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Whether the request can have taken effect.
    pub fn outcome(&self) -> Outcome {
        self.0.outcome
    }

    /// The server of the last attempt, `host:port`; empty if there was none.
    pub fn server(&self) -> &str {
        &self.0.server
    }

    /// The number of attempts made.
    pub fn attempts(&self) -> u32 {
        self.0.attempts
    }

    /// The partition's leader, if the server named one.
    pub fn leader(&self) -> Option<&LeaderHint> {
        self.0.details.leader.as_ref()
    }

    /// Start (first retained) and end (first unwritten) offset of the log, when a position was outside it.
    pub fn offsets(&self) -> Option<(u64, u64)> {
        self.0.details.offsets
    }

    pub(crate) fn has_lost_only_markers(&self) -> bool {
        self.0.details.only_markers
    }

    /// How many offsets retention or a trim removed before they were read, if that stopped a consumer or a worker. For tombstones
    /// that expired unread it is 1, although there may be more. See [`OnTrimmed`](crate::OnTrimmed).
    pub fn trimmed(&self) -> Option<u64> {
        self.0.trimmed
    }

    /// The arguments that were refused.
    pub fn violations(&self) -> &[FieldViolation] {
        &self.0.details.violations
    }

    /// The delay that the server requested before a retry.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.details.retry_after
    }

    /// Whether the server was not there or went silent, rather than answering.
    pub(crate) fn is_silence(&self) -> bool {
        self.0.made_here
    }

    /// Whether the same call may succeed later. Check [`outcome`](Self::outcome) before repeating a write.
    pub fn is_transient(&self) -> bool {
        match self.code() {
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => true,
            // A quota that will free itself says when; one that will not, does not.
            Code::ResourceExhausted => self.retry_after().is_some(),
            Code::Aborted => self.retry_after().is_some(),
            _ => false,
        }
    }
}

/// What a server's refusal says about a write.
///
/// Without a reason the code decides: deadline, cancellation and failures inside the server leave it
/// open. A code that names a refusal is one.
fn outcome_of(code: Code, reason: Option<&str>) -> Outcome {
    match (code, reason) {
        (_, Some("OUTCOME_UNKNOWN")) => Outcome::Unknown,
        (Code::Unavailable, Some(_)) => Outcome::Refused,
        // Said by a server: the time was over before it did anything.
        (Code::DeadlineExceeded, Some("DEADLINE_EXCEEDED")) => Outcome::Refused,
        (
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Internal
            | Code::Unknown
            | Code::DataLoss,
            _,
        ) => Outcome::Unknown,
        _ => Outcome::Refused,
    }
}

const CUT_SHORT: &str = "Unexpected EOF decoding stream.";

/// Whether a web server replied with its "not found" page. tonic reports the HTTP status only in its message.
fn is_http_not_found(status: &Status) -> bool {
    status.code() == Code::Internal && status.message().ends_with("with status: 404 Not Found")
}

/// A request that meets a closing connection was not processed if it was held back or never dispatched, or if a graceful
/// GOAWAY excludes its stream. tonic does not export these error types; any other message leaves the outcome unknown.
fn outcome_of_lost(source: &(dyn std::error::Error + 'static)) -> Outcome {
    const UNPROCESSED: [&str; 3] = [
        NO_HANDSHAKE,
        "operation was canceled",
        "connection error received: not a result of an error",
    ];
    if chain(source).any(|error| UNPROCESSED.contains(&error.to_string().as_str())) {
        Outcome::NotSent
    } else {
        Outcome::Unknown
    }
}

fn is_connect_error(source: &(dyn std::error::Error + 'static)) -> bool {
    chain(source).any(|error| error.is::<ConnectError>())
}

fn chain<'a>(
    first: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(first), |error| error.source())
}

/// The innermost message: the outer ones only say that there was a transport error.
fn root_message(source: &(dyn std::error::Error + 'static)) -> String {
    chain(source)
        .last()
        .map_or_else(|| source.to_string(), ToString::to_string)
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.message().is_empty() {
            self.code().description()
        } else {
            self.message()
        })?;
        // The message often is the only violation's description already.
        let unsaid = |v: &&FieldViolation| !self.message().contains(&*v.description);
        for violation in self.violations().iter().filter(unsaid) {
            write!(f, "; {}: {}", violation.field, violation.description)?;
        }
        if let Some((start, end)) = self.offsets() {
            write!(f, "; the log holds offsets {start}..{end}")?;
        }
        if self.trimmed().is_some() {
            f.write_str("; OnTrimmed::Start skips the removed ones")?;
        }
        if self.attempts() > 1 {
            write!(f, "; after {} attempts", self.attempts())?;
        }
        Ok(())
    }
}

impl fmt::Debug for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for ClientError {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::details::ERROR_DOMAIN;
    use tonic::metadata::MetadataMap;
    use tonic_types::{ErrorDetails, StatusExt};

    #[test]
    fn reads_reason_delay_and_violations_from_the_trailer() {
        let facts = [("limit".to_owned(), "7".to_owned())];
        let mut details = ErrorDetails::with_error_info("OVERLOADED", ERROR_DOMAIN, facts);
        details.set_retry_info(Some(Duration::from_millis(1500)));
        details.add_bad_request_violation("name", "too long");
        let status = Status::with_error_details(Code::ResourceExhausted, "said", details);
        let error = ClientError::from_status(&status, "a:1");
        assert_eq!(error.limit(), Some(7));
        assert_eq!(error.reason(), Some("OVERLOADED"));
        assert_eq!(error.retry_after(), Some(Duration::from_millis(1500)));
        assert_eq!(error.violations()[0].field, "name");
        assert_eq!(error.to_string(), "said; name: too long");
        assert!(error.is_transient());
        assert_eq!(error.outcome(), Outcome::Refused);
    }

    #[test]
    fn reads_leader_and_offsets_from_metadata() {
        let mut metadata = MetadataMap::new();
        let mut set = |key: &'static str, value: &str| {
            metadata.insert(key, value.parse().unwrap());
        };
        set("imprint-reason", "OUT_OF_RANGE");
        set("imprint-leader-node", "3");
        set("imprint-leader-address", "c:7460");
        set("imprint-start-offset", "10");
        set("imprint-end-offset", "20");
        let status = Status::with_metadata(Code::OutOfRange, "outside", metadata);
        let error = ClientError::from_status(&status, "a:1");
        assert_eq!(error.reason(), Some("OUT_OF_RANGE"));
        assert_eq!(error.offsets(), Some((10, 20)));
        let hint = error.leader().unwrap();
        assert_eq!((hint.node_id, hint.address.as_str()), (3, "c:7460"));
    }

    #[test]
    fn a_request_after_goaway_was_not_sent_and_a_reset_one_may_have_been() {
        let outcome = |text: &str| outcome_of_lost(&std::io::Error::other(text.to_owned()));
        let goaway = "connection error received: not a result of an error";
        let reset = "stream error received: not a result of an error";
        assert_eq!(outcome(goaway), Outcome::NotSent);
        assert_eq!(outcome(reset), Outcome::Unknown);
    }

    #[test]
    fn a_damaged_trailer_leaves_code_and_message() {
        let status = Status::with_details(Code::NotFound, "no topic", vec![0xff; 9].into());
        let error = ClientError::from_status(&status, "a:1");
        assert_eq!(error.code(), Code::NotFound);
        assert_eq!(error.message(), "no topic");
        assert_eq!(error.reason(), None);
    }

    #[test]
    fn a_bare_deadline_or_internal_error_leaves_the_outcome_open() {
        for code in [
            Code::DeadlineExceeded,
            Code::Internal,
            Code::Unknown,
            Code::Unavailable,
        ] {
            assert_eq!(outcome_of(code, None), Outcome::Unknown, "{code:?}");
        }
        assert_eq!(
            outcome_of(Code::Unavailable, Some("NO_LEADER")),
            Outcome::Refused
        );
        assert_eq!(outcome_of(Code::InvalidArgument, None), Outcome::Refused);
    }
}
