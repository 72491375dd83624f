//! `consume --decode`: the keys and values that name a schema, as JSON.

use crate::cli::{
    exit::{CliError, ExitStatus},
    output::say,
    schema::{MessageIndexes, Registry, warn_if_ambiguous},
};
use imprint_client::Record;
use imprint_node_state::schema_codecs::{CodecCache, Part, Parts, request_for};
use std::time::Duration;
use tokio::time::Instant;

/// Further ones are only in the JSON output.
const MAX_WARNINGS: u32 = 10;
/// A schema that was missing may have been imported since, or its right granted.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Decoder {
    registry: Registry,
    indexes: Option<MessageIndexes>,
    known: CodecCache,
    failures_since: Instant,
    warnings: u32,
}

impl Decoder {
    pub fn new(registry: Registry, indexes: Option<MessageIndexes>) -> Self {
        Self {
            registry,
            indexes,
            known: CodecCache::default(),
            failures_since: Instant::now(),
            warnings: 0,
        }
    }

    /// Fails if the registry does not answer, so that a group commits no message that was printed as bytes for that reason.
    pub async fn decode(
        &mut self,
        (topic, partition): (&str, u32),
        record: &Record<'_>,
        wanted: [bool; 2],
    ) -> Result<Parts, CliError> {
        if self.failures_since.elapsed() >= ASK_AGAIN_AFTER {
            self.known.forget_failures();
            self.failures_since = Instant::now();
        }
        let mut parts = Parts::default();
        for (at, part) in Part::BOTH
            .into_iter()
            .enumerate()
            .filter(|(at, _)| wanted[*at])
        {
            let Some(mut framed) = part.framed_in(record) else {
                continue;
            };
            framed.numbering = self.indexes.map(Into::into).unwrap_or_default();
            if !self.known.has(framed.tag) {
                let codec = match self.registry.codec(request_for(framed.tag)).await {
                    Err(error) if error.status() == ExitStatus::Unavailable => return Err(error),
                    codec => codec.map_err(|error| error.to_string()),
                };
                if let Ok(codec) = &codec
                    && self.indexes.is_none()
                {
                    warn_if_ambiguous(codec);
                }
                if self.known.is_full() {
                    self.known = CodecCache::default();
                }
                self.known.insert(framed.tag, codec);
            }
            if let Err(why) = parts[at].insert(self.known.decode(framed))
                && self.warnings < MAX_WARNINGS
            {
                self.warnings += 1;
                let last = if self.warnings == MAX_WARNINGS {
                    "; no further warnings follow"
                } else {
                    ""
                };
                say(&format!(
                    "warning: {topic}/{partition}, offset {}: the {} is not decoded: {why}{last}",
                    record.offset,
                    part.name()
                ));
            }
        }
        Ok(parts)
    }
}
