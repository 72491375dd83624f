//! How long a call may take: what the client says in `grpc-timeout`, within the node's bounds.

use crate::config::Limits;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Status, codegen::http::HeaderMap, metadata::MetadataMap};

const HEADER: &str = "grpc-timeout";
/// By how much [`cutoff`] precedes the client's deadline: more than a tick of the timer.
const BEFORE_TONIC: Duration = Duration::from_millis(2);

/// When to answer a call that is still running with [`exceeded`]. At the deadline itself tonic answers, with CANCELLED.
pub(super) fn cutoff(headers: &HeaderMap) -> Option<Instant> {
    let time = parse(headers.get(HEADER)?.to_str().ok()?)?;
    Instant::now().checked_add(time - BEFORE_TONIC.min(time / 20))
}

/// The answer at the cutoff. It has no reason, because the reason DEADLINE_EXCEEDED promises that nothing was done.
pub(super) fn exceeded() -> Status {
    Status::deadline_exceeded("Timeout expired")
}

/// The client's own wish, if it has one.
pub(super) fn requested(metadata: &MetadataMap) -> Option<Duration> {
    parse(metadata.get(HEADER)?.to_str().ok()?)
}

/// The form is up to eight digits and a unit.
fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let value: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(value * 3600)),
        "M" => Some(Duration::from_secs(value * 60)),
        "S" => Some(Duration::from_secs(value)),
        "m" => Some(Duration::from_millis(value)),
        "u" => Some(Duration::from_micros(value)),
        "n" => Some(Duration::from_nanos(value)),
        _ => None,
    }
}

/// Kept of a client's own time, at most a tenth of it, so that the answer still finds somebody who waits: what hindered a call
/// says more than that it took too long.
const FOR_THE_ANSWER: Duration = Duration::from_millis(200);

/// The time that a call gets; `wait` is what a long poll may wait on top.
pub(super) fn timeout(metadata: &MetadataMap, limits: &Limits, wait: Duration) -> Duration {
    let wait = wait.min(limits.max_wait);
    wished(metadata)
        .unwrap_or(limits.default_deadline + wait)
        .min(limits.max_deadline + wait)
}

/// The time that the client gives a call, less that of the answer.
pub(super) fn wished(metadata: &MetadataMap) -> Option<Duration> {
    requested(metadata).map(|time| time - FOR_THE_ANSWER.min(time / 10))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;
    use imprint_proto::ids::NodeId;

    fn metadata(value: &str) -> MetadataMap {
        let mut map = MetadataMap::new();
        map.insert("grpc-timeout", value.parse().expect("ascii"));
        map
    }

    #[test]
    fn the_wire_form_is_read() {
        for (text, expected) in [
            ("5S", Some(Duration::from_secs(5))),
            ("99999999m", Some(Duration::from_millis(99_999_999))),
            ("10u", Some(Duration::from_micros(10))),
            ("1H", Some(Duration::from_secs(3600))),
            ("999999999S", None),
            ("S", None),
            ("5", None),
            ("-5S", None),
            ("", None),
        ] {
            assert_eq!(requested(&metadata(text)), expected, "{text}");
        }
    }

    #[test]
    fn deadlines_stay_within_the_configured_bounds() {
        let limits = NodeConfig::loopback(NodeId(1), "d".into(), 1, 2, 3).limits;
        let none = MetadataMap::new();
        let wait = Duration::from_secs(20);
        assert_eq!(
            timeout(&none, &limits, Duration::ZERO),
            Duration::from_secs(5)
        );
        assert_eq!(timeout(&none, &limits, wait), Duration::from_secs(25));
        let long = metadata("600S");
        assert_eq!(
            timeout(&long, &limits, Duration::ZERO),
            Duration::from_secs(30)
        );
        assert_eq!(
            timeout(&metadata("100m"), &limits, wait),
            Duration::from_millis(90)
        );
        assert_eq!(
            timeout(&long, &limits, Duration::MAX),
            Duration::from_secs(60)
        );
    }
}
