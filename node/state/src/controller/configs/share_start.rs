//! The values of `share.auto.offset.reset`.

use jiff::{SpanRelativeTo, fmt::temporal::SpanParser};
use std::time::Duration;

/// Where a share group starts in a partition for which it has no delivery state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStart {
    Latest,
    Earliest,
    /// At the first message that is at most this old.
    ByDuration(Duration),
}

impl ShareStart {
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "latest" => Some(Self::Latest),
            "earliest" => Some(Self::Earliest),
            _ => {
                let span = SpanParser::new().parse_span(text.strip_prefix("by_duration:")?);
                let age = span.ok()?.to_duration(SpanRelativeTo::days_are_24_hours());
                age.ok()?.try_into().ok().map(Self::ByDuration)
            }
        }
    }
}
