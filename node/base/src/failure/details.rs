//! From a [`Failure`] to the status on the wire: canonical code, `google.rpc.Status` details, and
//! the essentials again as text metadata for clients that don't decode details.

use super::{DOMAIN, Failure};
use crate::support::btree;
use imprint_proto::ids::NodeId;
use prost::Message;
use prost_types::Any;
use std::collections::BTreeMap;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic_types::{BadRequest, ErrorInfo, RetryInfo, pb};

/// Clients accept 8 KiB of metadata by default. The message is in it up to three times: once percent-encoded, twice in base64.
const MAX_MESSAGE_BYTES: usize = 1000;
/// Enough for any valid name.
const MAX_FACT_BYTES: usize = 256;

/// Cuts the middle out of a text that echoes an overlong input: its end usually names the limit.
fn shortened(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    let head = text.floor_char_boundary(limit / 4);
    let tail = text.ceil_char_boundary(text.len() - limit / 4);
    format!(
        "{}[{} bytes omitted]{}",
        &text[..head],
        tail - head,
        &text[tail..]
    )
}

fn any(type_url: &str, value: Vec<u8>) -> Any {
    let type_url = type_url.to_owned();
    Any { type_url, value }
}

/// `ErrorInfo` holds a hash map, whose random order would make simulations unrepeatable. Concatenated protobuf messages merge,
/// so each fact is encoded by itself, in order.
fn error_info(reason: &str, facts: BTreeMap<String, String>) -> Any {
    let head = ErrorInfo::new(reason, DOMAIN, []);
    let facts = facts.into_iter().map(|fact| ErrorInfo::new("", "", [fact]));
    let parts = std::iter::once(head).chain(facts);
    let bytes = parts.flat_map(|part| pb::ErrorInfo::from(part).encode_to_vec());
    any(ErrorInfo::TYPE_URL, bytes.collect())
}

/// Facts by name, as they stand in ErrorInfo and, prefixed, in the metadata.
fn facts(failure: &Failure, leader_address: Option<&str>) -> BTreeMap<String, String> {
    let short = |(name, value): &(String, String)| (name.clone(), shortened(value, MAX_FACT_BYTES));
    let mut facts = btree::map(failure.facts.iter().map(short));
    facts.remove(super::subreason::FACT);
    if let Some(leader) = failure.leader {
        facts.insert("leader-node".into(), leader.0.to_string());
    }
    if let Some(address) = leader_address {
        facts.insert("leader-address".into(), address.to_string());
    }
    if let Some((start, end)) = failure.range {
        facts.insert("start-offset".into(), start.to_string());
        facts.insert("end-offset".into(), end.to_string());
    }
    facts
}

/// The facts that are repeated as text metadata.
const IN_METADATA: &[&str] = &[
    "leader-node",
    "leader-address",
    "start-offset",
    "end-offset",
];

fn metadata(reason: &str, facts: &BTreeMap<String, String>) -> MetadataMap {
    let mut map = MetadataMap::new();
    map.insert("imprint-reason", text(reason));
    for name in IN_METADATA {
        let key = tonic::metadata::MetadataKey::from_bytes(format!("imprint-{name}").as_bytes());
        if let (Ok(key), Some(value)) = (key, facts.get(*name)) {
            map.insert(key, text(value));
        }
    }
    map
}

/// Text that a header can't carry becomes empty rather than failing the call.
fn text(value: &str) -> tonic::metadata::MetadataValue<tonic::metadata::Ascii> {
    value
        .parse()
        .unwrap_or_else(|_| MetadataValue::from_static(""))
}

pub(super) fn status(
    failure: Failure,
    address: impl Fn(NodeId) -> Option<String>,
) -> tonic::Status {
    let leader_address = failure.leader.and_then(address);
    let facts = facts(&failure, leader_address.as_deref());
    let metadata = metadata(failure.reason_name(), &facts);
    let mut details = vec![error_info(failure.reason_name(), facts)];
    if failure.retry_after.is_some() {
        let retry = pb::RetryInfo::from(RetryInfo::new(failure.retry_after));
        details.push(any(RetryInfo::TYPE_URL, retry.encode_to_vec()));
    }
    if let Some((field, problem)) = failure.field.as_deref() {
        let (field, problem) = (
            shortened(field, MAX_FACT_BYTES),
            shortened(problem, MAX_MESSAGE_BYTES),
        );
        let bad = pb::BadRequest::from(BadRequest::with_violation(field, problem));
        details.push(any(BadRequest::TYPE_URL, bad.encode_to_vec()));
    }
    let message = shortened(&failure.message, MAX_MESSAGE_BYTES);
    let code = failure.code();
    let body = pb::Status {
        code: code as i32,
        message: message.clone(),
        details,
    };
    let body = body.encode_to_vec().into();
    tonic::Status::with_details_and_metadata(code, message, body, metadata)
}

#[cfg(test)]
mod tests {
    use super::super::{Failure, Reason};
    use super::*;
    use tonic::Code;

    fn decode(status: &tonic::Status) -> pb::Status {
        pb::Status::decode(status.details()).expect("details")
    }

    #[test]
    fn a_range_is_in_details_and_metadata() {
        let failure = Failure::new(Reason::OffsetOutOfRange, "past the end").with_range(3, 9);
        let status = failure.into_status(|_| None);
        assert_eq!(status.code(), Code::OutOfRange);
        let metadata = status.metadata();
        assert_eq!(
            metadata.get("imprint-reason").expect("reason"),
            "OFFSET_OUT_OF_RANGE"
        );
        assert_eq!(metadata.get("imprint-start-offset").expect("start"), "3");
        assert_eq!(metadata.get("imprint-end-offset").expect("end"), "9");
        let body = decode(&status);
        assert_eq!(body.code, Code::OutOfRange as i32);
        assert_eq!(
            body.details[0].type_url,
            "type.googleapis.com/google.rpc.ErrorInfo"
        );
        let info = pb::ErrorInfo::decode(&*body.details[0].value).expect("info");
        assert_eq!(
            (info.reason.as_str(), info.domain.as_str()),
            ("OFFSET_OUT_OF_RANGE", "imprint")
        );
        assert_eq!(info.metadata["end-offset"], "9");
    }

    #[test]
    fn a_leader_hint_uses_the_callers_listener() {
        let failure = Failure::no_leader("partition 7").with_leader(Some(NodeId(2)));
        let status = failure.into_status(|node| Some(format!("host-{}:7460", node.0)));
        let metadata = status.metadata();
        assert_eq!(metadata.get("imprint-leader-node").expect("node"), "2");
        assert_eq!(
            metadata.get("imprint-leader-address").expect("address"),
            "host-2:7460"
        );
        let retry = pb::RetryInfo::decode(&*decode(&status).details[1].value).expect("retry");
        assert_eq!(retry.retry_delay.expect("delay").nanos, 100_000_000);
    }

    #[test]
    fn an_echo_of_any_length_fits_a_clients_metadata_limit() {
        for length in (0..600).chain([5000]) {
            let input = "ë".repeat(length);
            let failure = Failure::field(
                Reason::InvalidArgument,
                "name",
                format!("{input}: at most 249"),
            );
            let status = failure.with_fact("topic", &input).into_status(|_| None);
            assert!(
                status.message().starts_with("name: ") && status.message().ends_with("at most 249")
            );
            let response = status.into_http::<()>();
            let sizes = response
                .headers()
                .iter()
                .map(|(name, value)| name.as_str().len() + value.len() + 32);
            assert!(sizes.sum::<usize>() < 7 << 10, "{length}");
        }
    }

    #[test]
    fn a_bad_field_is_named() {
        let failure = Failure::field(
            Reason::InvalidArgument,
            "partitions",
            "0 is not in 1..=1000",
        );
        let status = failure.into_status(|_| None);
        let body = decode(&status);
        let bad = pb::BadRequest::decode(&*body.details[1].value).expect("violations");
        assert_eq!(bad.field_violations[0].field, "partitions");
        assert_eq!(status.message(), "partitions: 0 is not in 1..=1000");
    }
}
