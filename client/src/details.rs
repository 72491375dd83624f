//! Reads what a server says about an error beyond its code: the `google.rpc.Status` in the
//! `grpc-status-details-bin` trailer, and the `imprint-*` metadata that repeats the essentials.
//!
//! Both are optional and neither is trusted to be well-formed: what does not decode is left out, the
//! code and message stay.

use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic_types::StatusExt;

/// The domain of Imprint's own reasons in `google.rpc.ErrorInfo`.
pub const ERROR_DOMAIN: &str = "imprint";

/// One argument that the server refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldViolation {
    /// Path of the field in the request.
    pub field: String,
    /// Why the field was refused.
    pub description: String,
}

/// The partition leader that a server named in an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    /// Its node id, 0 if unknown.
    pub node_id: u64,
    /// Its client address, `host:port`; empty if unknown.
    pub address: String,
}

/// Everything found beside the code.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Details {
    pub reason: Option<String>,
    pub leader: Option<LeaderHint>,
    /// Start (first retained) and end (first unwritten) offset.
    pub offsets: Option<(u64, u64)>,
    pub violations: Vec<FieldViolation>,
    pub retry_after: Option<Duration>,
    /// The limit that the request exceeded.
    pub limit: Option<u64>,
    /// The offsets that were removed from the position on were all transaction markers.
    pub only_markers: bool,
}

impl Details {
    pub fn of(status: &tonic::Status) -> Details {
        let mut details = Details::default();
        if let Some(info) = status.get_details_error_info()
            && info.domain == ERROR_DOMAIN
            && !info.reason.is_empty()
        {
            details.limit = info.metadata.get("limit").and_then(|n| n.parse().ok());
            details.only_markers = info.metadata.contains_key("only_markers");
            details.reason = Some(info.reason);
        }
        details.retry_after = status
            .get_details_retry_info()
            .and_then(|info| info.retry_delay);
        if let Some(bad) = status.get_details_bad_request() {
            let violations = bad.field_violations.into_iter().map(|one| FieldViolation {
                field: one.field,
                description: one.description,
            });
            details.violations = violations.collect();
        }
        details.add_metadata(status.metadata());
        details
    }

    fn add_metadata(&mut self, metadata: &MetadataMap) {
        let text = |key: &str| metadata.get(key).and_then(|value| value.to_str().ok());
        let number = |key: &str| text(key).and_then(|value| value.parse::<u64>().ok());
        if self.reason.is_none() {
            self.reason = text("imprint-reason").map(str::to_owned);
        }
        let (node, address) = (
            number("imprint-leader-node"),
            text("imprint-leader-address"),
        );
        if node.is_some() || address.is_some() {
            self.leader = Some(LeaderHint {
                node_id: node.unwrap_or(0),
                address: address.unwrap_or_default().to_owned(),
            });
        }
        if let (Some(start), Some(end)) =
            (number("imprint-start-offset"), number("imprint-end-offset"))
        {
            self.offsets = Some((start, end));
        }
    }
}
