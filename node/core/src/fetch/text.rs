//! `PollText`: returns messages as text, for gRPC command line tools.

use super::Fetch;
use imprint_client::KEY_HEADER;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_proto::{
    batch::{
        FrameView, PRODUCER_HEADER_KEY, StampedBatch, TransactionFilter, split_batches,
        user_headers::HeaderValue,
    },
    kafka::is_tombstone,
    limits::{GRPC_DEFAULT_MESSAGE_BYTES, GRPC_WRAPPER_BYTES},
    v1,
};
use prost::Message as _;
use std::collections::HashMap;

/// Messages in an answer when the caller doesn't say.
const DEFAULT_MAX_MESSAGES: u32 = 100;
/// Bytes of records in a reply, so that a client with default limits can read it. Text can be three times as long as the binary
/// payload that it shows.
const MAX_REPLY_BYTES: usize = (GRPC_DEFAULT_MESSAGE_BYTES - GRPC_WRAPPER_BYTES) as usize;
/// The most that a record's tag and length take.
const RECORD_OVERHEAD_BYTES: usize = 5;

impl Fetch {
    pub async fn poll_text(
        &self,
        request: v1::PollTextRequest,
        context: &CallContext,
    ) -> Result<v1::PollTextResponse, Failure> {
        let poll = v1::PollRequest {
            topic: request.topic,
            partition: request.partition,
            position: request.position,
            max_wait_ms: request.max_wait_ms,
            isolation: v1::Isolation::Committed.into(),
            gaps: true,
            ..v1::PollRequest::default()
        };
        let answer = self.poll_for_client(poll, context).await?.into_response();
        let wanted = match request.max_messages {
            0 => DEFAULT_MAX_MESSAGES,
            given => given,
        };
        let mut records = Vec::new();
        let mut next_offset = answer.next_offset;
        let mut bytes = 0;
        let filter = TransactionFilter::new(answer.aborted);
        'batches: for batch in split_batches(answer.batches) {
            let corrupt = |error: &dyn std::fmt::Display| {
                Failure::new(
                    Reason::Corrupt,
                    format!("a stored batch can't be read: {error}"),
                )
            };
            let batch = batch.map_err(|e| corrupt(&e))?;
            let batch = StampedBatch::from_contiguous(batch).map_err(|e| corrupt(&e))?;
            if !filter.shows(&batch) {
                continue;
            }
            for frame in batch.frames() {
                let offset = frame.offset(batch.base_offset());
                if offset < answer.position_offset {
                    continue;
                }
                let record = record(&frame, offset, batch.base_timestamp());
                bytes += record.encoded_len() + RECORD_OVERHEAD_BYTES;
                if records.len() >= wanted as usize
                    || (bytes > MAX_REPLY_BYTES && !records.is_empty())
                {
                    next_offset = offset;
                    break 'batches;
                }
                records.push(record);
            }
        }
        Ok(v1::PollTextResponse {
            records,
            next_offset,
        })
    }
}

fn record(frame: &FrameView<'_>, offset: u64, timestamp_us: u64) -> v1::TextRecord {
    let text = String::from_utf8_lossy(frame.payload);
    let headers = headers(frame);
    let mut record = v1::TextRecord {
        offset,
        timestamp_us,
        binary: matches!(text, std::borrow::Cow::Owned(_)),
        text: text.into_owned(),
        key: headers.get(KEY_HEADER).cloned().unwrap_or_default(),
        headers,
        truncated: false,
        tombstone: is_tombstone(frame.payload, frame.user_headers),
    };
    let excess = record.encoded_len().saturating_sub(MAX_REPLY_BYTES);
    // Valid text is no longer than its batch. Binary grows threefold, and is lossy as text anyway.
    if excess > 0 && record.binary {
        let kept = record.text.len().saturating_sub(excess);
        record.text.truncate(record.text.floor_char_boundary(kept));
        record.truncated = true;
    }
    record
}

/// Headers as text; values that are not text are shown as they would be written in a program.
fn headers(frame: &FrameView<'_>) -> HashMap<String, String> {
    frame
        .headers()
        .filter_map(Result::ok)
        .map(|header| header.decoded())
        // The client's own, which says nothing to people.
        .filter(|header| header.key != HeaderValue::String(PRODUCER_HEADER_KEY))
        .map(|header| (show(header.key), show(header.value)))
        .collect()
}

fn show(value: HeaderValue<'_>) -> String {
    match value {
        HeaderValue::String(text) => text.to_string(),
        HeaderValue::Raw(bytes) | HeaderValue::Other(_, bytes) => {
            String::from_utf8_lossy(bytes).into_owned()
        }
        HeaderValue::Bool(value) => value.to_string(),
        HeaderValue::Int8(value) => value.to_string(),
        HeaderValue::Int16(value) => value.to_string(),
        HeaderValue::Int32(value) => value.to_string(),
        HeaderValue::Int64(value) => value.to_string(),
        HeaderValue::Int128(value) => value.to_string(),
        HeaderValue::Uint8(value) => value.to_string(),
        HeaderValue::Uint16(value) => value.to_string(),
        HeaderValue::Uint32(value) => value.to_string(),
        HeaderValue::Uint64(value) => value.to_string(),
        HeaderValue::Uint128(value) => value.to_string(),
        HeaderValue::Float32(value) => value.to_string(),
        HeaderValue::Float64(value) => value.to_string(),
    }
}
