//! W3C trace context: which trace a message belongs to, carried in its user headers.
//!
//! The headers are `traceparent` and `tracestate`, both strings, as the recommendation writes them for
//! HTTP. This crate depends on no tracing system: a program gives the context with the message
//! ([`NewMessage::trace`](crate::NewMessage::trace)), or once for all a [`TraceSource`] that knows it.

use imprint_proto::batch::UserHeader;
use std::borrow::Cow;
use std::fmt::Debug;
use std::io::Write;
use std::sync::Arc;
use thiserror::Error;

/// The name of the W3C header that carries the trace id and span id.
pub const TRACEPARENT_HEADER: &str = "traceparent";
/// The name of the W3C header that carries vendor-specific trace data.
pub const TRACESTATE_HEADER: &str = "tracestate";

/// Bytes of a `traceparent`: version, trace, span and flags in hex, with hyphens between.
const TRACEPARENT_LEN: usize = 55;
/// W3C Trace Context has `tracestate` members longer than this dropped first.
const LONG_MEMBER_BYTES: usize = 128;

/// A W3C trace context: the trace and span in which a message was produced.
///
/// ```
/// use imprint_client::TraceContext;
///
/// let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
/// let context = TraceContext::parse(text)?.with_state("vendor=1");
/// assert_eq!(context.span_id(), 0x00f0_67aa_0ba9_02b7);
/// assert!(context.is_sampled());
/// assert_eq!(context.traceparent(), text);
/// # Ok::<(), imprint_client::BadTraceparent>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceContext {
    trace_id: u128,
    span_id: u64,
    flags: u8,
    state: Option<Arc<str>>,
}

/// The error for a string that is not a valid `traceparent` value.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{given:?} is not a traceparent: 00-, 32 digits of the trace, -, 16 of the span, -, 2 of flags; hex in lower case, \
     neither id zero"
)]
pub struct BadTraceparent {
    /// The rejected string.
    pub given: String,
}

impl TraceContext {
    /// Creates a context. `None` if either id is zero, which W3C Trace Context forbids.
    pub fn new(trace_id: u128, span_id: u64, flags: u8) -> Option<TraceContext> {
        (trace_id != 0 && span_id != 0).then_some(TraceContext {
            trace_id,
            span_id,
            flags,
            state: None,
        })
    }

    /// Parses a `traceparent` value. Fields that versions after 00 add are ignored.
    ///
    /// # Errors
    /// [`BadTraceparent`] if the value is malformed or an id is zero.
    pub fn parse(traceparent: &str) -> Result<TraceContext, BadTraceparent> {
        read(traceparent).ok_or_else(|| BadTraceparent {
            given: traceparent.to_owned(),
        })
    }

    /// Adds a `tracestate`. If it exceeds the header limit when sent, whole members are dropped: first those over 128 bytes,
    /// then from the end.
    pub fn with_state(self, tracestate: &str) -> TraceContext {
        let state = (!tracestate.is_empty()).then(|| Arc::from(tracestate));
        TraceContext { state, ..self }
    }

    /// Extracts the context from a message's headers. `None` without a valid `traceparent`.
    pub fn of_headers<'a>(
        headers: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Option<TraceContext> {
        let (mut parent, mut state) = (None, "");
        for (key, value) in headers {
            let text = std::str::from_utf8(value).unwrap_or_default();
            if key == TRACEPARENT_HEADER.as_bytes() {
                parent = read(text);
            } else if key == TRACESTATE_HEADER.as_bytes() {
                state = text;
            }
        }
        parent.map(|parent| parent.with_state(state))
    }

    /// The id of the whole trace.
    pub fn trace_id(&self) -> u128 {
        self.trace_id
    }

    /// The id of the span that produced the message.
    pub fn span_id(&self) -> u64 {
        self.span_id
    }

    /// Whether the `sampled` flag is set.
    pub fn is_sampled(&self) -> bool {
        self.flags & 1 == 1
    }

    /// The value of the `traceparent` header.
    pub fn traceparent(&self) -> String {
        self.written().as_str().to_owned()
    }

    /// The value of the `tracestate` header, if there is one.
    pub fn tracestate(&self) -> Option<&str> {
        self.state.as_deref()
    }

    /// The first header's value, on the stack.
    pub(crate) fn written(&self) -> Traceparent {
        let mut text = [0; TRACEPARENT_LEN];
        let (trace, span, flags) = (self.trace_id, self.span_id, self.flags);
        // Fits exactly.
        let _ = write!(&mut text[..], "00-{trace:032x}-{span:016x}-{flags:02x}");
        Traceparent(text)
    }

    /// What both headers take at most, each with an overhead.
    pub(crate) fn header_bytes(&self, overhead: usize) -> usize {
        let state = self
            .tracestate()
            .map_or(0, |state| overhead + TRACESTATE_HEADER.len() + state.len());
        overhead + TRACEPARENT_HEADER.len() + TRACEPARENT_LEN + state
    }

    /// The second header's value, shortened by whole members to what a header may hold.
    pub(crate) fn fitting_state(&self, limit: u32) -> Option<Cow<'_, str>> {
        let (state, limit) = (self.tracestate()?, limit as usize);
        if state.len() <= limit {
            return Some(Cow::Borrowed(state));
        }
        let members = state
            .split(',')
            .map(str::trim)
            .filter(|member| !member.is_empty());
        let mut last_first: Vec<&str> = members.rev().collect();
        // Every member but one has a comma.
        let bytes: usize = last_first.iter().map(|member| member.len() + 1).sum();
        let mut excess = bytes.saturating_sub(1).saturating_sub(limit);
        for longer_than in [LONG_MEMBER_BYTES, 0] {
            last_first.retain(|member| {
                let dropped = excess > 0 && member.len() > longer_than;
                if dropped {
                    excess = excess.saturating_sub(member.len() + 1);
                }
                !dropped
            });
        }
        last_first.reverse();
        (!last_first.is_empty()).then(|| last_first.join(",").into())
    }
}

/// A `traceparent`, ready to be copied into a header.
pub(crate) struct Traceparent([u8; TRACEPARENT_LEN]);

impl Traceparent {
    pub fn as_str(&self) -> &str {
        // Written from digits and hyphens alone.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

/// The headers of a context, as they are put in front of a message's own.
pub(crate) fn headers<'a>(
    parent: &'a Traceparent,
    state: Option<&'a str>,
) -> impl Iterator<Item = UserHeader<'a>> + Clone {
    let parent = UserHeader::text(TRACEPARENT_HEADER, parent.as_str());
    let state = state.map(|state| UserHeader::text(TRACESTATE_HEADER, state));
    std::iter::once(parent).chain(state)
}

fn read(text: &str) -> Option<TraceContext> {
    let mut parts = text.split('-');
    let version = hex(parts.next()?, 2)?;
    let trace_id = hex(parts.next()?, 32)?;
    let span_id = u64::try_from(hex(parts.next()?, 16)?).ok()?;
    let flags = u8::try_from(hex(parts.next()?, 2)?).ok()?;
    // 255 is no version; what later ones add stands after another hyphen.
    let ends = version > 0 || parts.next().is_none();
    let context = TraceContext::new(trace_id, span_id, flags)?;
    (version != 255 && ends).then_some(context)
}

fn hex(text: &str, digits: usize) -> Option<u128> {
    let lower = |digit: u8| digit.is_ascii_digit() || (b'a'..=b'f').contains(&digit);
    let fits = text.len() == digits && text.bytes().all(lower);
    fits.then(|| u128::from_str_radix(text, 16).ok())?
}

/// Connects a producer to the program's tracing system, by supplying the current trace context.
///
/// It is called on the task that calls [`Producer::send`](crate::Producer::send), once for each message without a context of
/// its own. With OpenTelemetry, return the current span's context. This example uses a task-local value:
///
/// ```
/// use imprint_client::{ProducerOptions, TraceContext, TraceSource};
/// use std::sync::Arc;
///
/// tokio::task_local! {
///     static REQUEST: TraceContext;
/// }
///
/// #[derive(Debug)]
/// struct OfRequest;
///
/// impl TraceSource for OfRequest {
///     fn current(&self) -> Option<TraceContext> {
///         REQUEST.try_with(Clone::clone).ok()
///     }
/// }
///
/// let options = ProducerOptions {
///     trace: Some(Arc::new(OfRequest)),
///     ..ProducerOptions::default()
/// };
/// # drop(options);
/// ```
pub trait TraceSource: Debug + Send + Sync + 'static {
    /// The calling task's trace context; `None` if it is not traced.
    fn current(&self) -> Option<TraceContext>;
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn what_is_written_is_read_back() {
        let context = TraceContext::new(1, 2, 3).unwrap().with_state("a=1,b=2");
        let parent = context.written();
        let headers: Vec<_> = headers(&parent, context.tracestate()).collect();
        assert_eq!(headers.len(), 2);
        let written = [
            (TRACESTATE_HEADER.as_bytes(), &b"a=1,b=2"[..]),
            (b"other", b"x"),
            (
                TRACEPARENT_HEADER.as_bytes(),
                b"00-00000000000000000000000000000001-0000000000000002-03",
            ),
        ];
        assert_eq!(TraceContext::of_headers(written), Some(context));
    }

    #[test]
    fn only_well_formed_parents_are_taken() {
        let later = format!("01{}-and-more", &PARENT[2..]);
        assert!(TraceContext::parse(&later).is_ok());
        for bad in [
            String::new(),
            PARENT.to_uppercase(),
            format!("{PARENT}-more"),
            format!("ff{}", &PARENT[2..]),
            PARENT.replace("00f067aa0ba902b7", "0000000000000000"),
            PARENT.replace("4bf92f3577b34da6a3ce929d0e0e4736", "+bf9"),
        ] {
            assert!(TraceContext::parse(&bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_long_state_loses_whole_members_from_its_end() {
        let context = TraceContext::parse(PARENT).unwrap();
        let context = context.with_state("a=1,bb=22,ccc=333");
        assert_eq!(
            context.fitting_state(255).as_deref(),
            Some("a=1,bb=22,ccc=333")
        );
        assert_eq!(context.fitting_state(12).as_deref(), Some("a=1,bb=22"));
        assert_eq!(context.fitting_state(2), None);
    }

    #[test]
    fn members_over_128_bytes_are_dropped_first() {
        let long = |name: &str| format!("{name}={}", "x".repeat(192));
        let state = format!("{},b=1, {},d=2", long("a"), long("c"));
        let context = TraceContext::parse(PARENT).unwrap().with_state(&state);
        assert_eq!(context.fitting_state(255).unwrap(), long("a") + ",b=1,d=2");
        assert_eq!(context.fitting_state(200).unwrap(), "b=1,d=2");
        assert_eq!(context.fitting_state(6).unwrap(), "b=1");
    }
}
