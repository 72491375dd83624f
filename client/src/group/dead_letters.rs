//! Copies messages that cannot be handled to a dead-letter topic.
//!
//! The copy keeps the payload, key and headers, and gains headers for its origin and the failure. It is never cut: the
//! server allows for those headers, and a message that is too large for the topic anyway is an error.
//!
//! The original is finished only after the copy is stored. A crash, or a send of unknown outcome, can therefore duplicate the
//! copy.

use super::error::GroupError;
use super::received::Received;
use crate::client::Client;
use crate::partition::TopicPartition;
use crate::producer::{Delivery, KEY_HEADER, NewMessage, ProduceError, Producer};
use imprint_proto::batch::{PRODUCER_HEADER_KEY, UserHeader, UserHeaderView, user_headers};
use std::sync::Arc;

/// The prefix of the text headers added to a dead letter. `imprint.dead.topic`, `.partition` and `.offset` locate the
/// original; `.group`, `.deliveries` and `.reason` describe the failure. `.cut` marks a copy that an earlier release
/// truncated.
pub const DEAD_LETTER_HEADERS: &str = "imprint.dead.";

/// Whether a header describes a dead letter, whether a consumer group wrote it or a queue. A new dead letter keeps none of these,
/// so that a producer cannot choose its origin.
pub fn is_dead_letter_header(key: &[u8]) -> bool {
    key.starts_with(DEAD_LETTER_HEADERS.as_bytes()) || key.starts_with(b"__dlq.errors.")
}

/// Dead-letter settings: after how many deliveries a message is skipped, and which topic receives its copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetters {
    /// How many times a message is delivered before it is dead-lettered; at least 1.
    ///
    /// Both handler failures and process crashes count. The first crash in a partition does not, because the message that
    /// caused it is unknown.
    pub max_deliveries: u32,
    /// The dead-letter topic, which must exist.
    pub topic: String,
}

/// The failure reason is truncated to this length to fit in a header.
const MAX_REASON_BYTES: usize = 1000;

/// Puts messages into the dead-letter topic.
#[derive(Debug)]
pub(super) struct DeadLetterProducer {
    pub max_deliveries: u32,
    topic: Arc<str>,
    group: String,
    producer: Producer,
    /// The copy in flight. Kept so that a cancelled `store_copy` resumes waiting instead of sending a duplicate.
    in_flight_copy: Option<InFlightCopy>,
}

#[derive(Debug)]
struct InFlightCopy {
    source_message: SourceMessageId,
    delivery: Delivery,
}

/// A message's partition, offset and id. The id tells it from the message at that offset in a re-created topic.
type SourceMessageId = (TopicPartition, u64, u128);

impl DeadLetterProducer {
    pub async fn open(
        client: &Client,
        group: &str,
        letters: &DeadLetters,
    ) -> Result<DeadLetterProducer, GroupError> {
        let topic: Arc<str> = Arc::from(&*letters.topic);
        let producer = client.dead_letter_producer(&topic).await;
        Ok(DeadLetterProducer {
            max_deliveries: letters.max_deliveries.max(1),
            producer: producer.map_err(|error| dead_letter_error(&topic, error.into()))?,
            group: group.to_owned(),
            topic,
            in_flight_copy: None,
        })
    }

    /// Stores a copy of `message` and waits for the acknowledgement. After cancellation, the next call for the same message
    /// resumes the wait.
    pub async fn store_copy(&mut self, message: &Received, why: &str) -> Result<(), GroupError> {
        let original = (message.partition.clone(), message.offset, message.id());
        let posted = self
            .in_flight_copy
            .take_if(|posted| posted.source_message != original);
        drop(posted);
        if self.in_flight_copy.is_none() {
            let delivery = self.send_copy(message, why).await?;
            self.in_flight_copy = Some(InFlightCopy {
                source_message: original,
                delivery,
            });
        }
        if let Some(posted) = &self.in_flight_copy {
            let stored = posted.delivery.answer().await;
            self.in_flight_copy = None;
            stored.map_err(|error| dead_letter_error(&self.topic, error))?;
        }
        Ok(())
    }

    async fn send_copy(&self, message: &Received, why: &str) -> Result<Delivery, GroupError> {
        let told = [
            ("topic", message.partition.topic.to_string()),
            ("partition", message.partition.partition.to_string()),
            ("offset", message.offset.to_string()),
            ("group", self.group.clone()),
            ("deliveries", message.deliveries.to_string()),
            ("reason", truncate_reason(why).to_owned()),
        ]
        .map(|(name, value)| (format!("{DEAD_LETTER_HEADERS}{name}"), value));
        let added = told.iter().filter(|(_, value)| !value.is_empty());
        let added = added.map(|(name, value)| UserHeader::text(name, value));
        let kept = headers_to_copy(message).map(|header| header.decoded());
        let headers = Vec::from_iter(kept.chain(added));
        let copy = NewMessage {
            key: message.key(),
            payload: &message.payload,
            headers: &headers,
            ..NewMessage::default()
        };
        let sent = self.producer.send(copy).await;
        sent.map_err(|error| dead_letter_error(&self.topic, error))
    }
}

/// The headers to copy: all but the key and producer headers, which the producer adds, and earlier dead-letter headers.
fn headers_to_copy(message: &Received) -> impl Iterator<Item = UserHeaderView<'_>> {
    user_headers::iter(message.raw_headers())
        .map_while(Result::ok)
        .filter(|header| {
            let name = header.key_str().unwrap_or_default();
            name != KEY_HEADER && name != PRODUCER_HEADER_KEY && !is_dead_letter_header(header.key)
        })
}

/// Truncates `text` to `MAX_REASON_BYTES`, at a character boundary.
fn truncate_reason(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_REASON_BYTES)]
}

fn dead_letter_error(topic: &Arc<str>, error: ProduceError) -> GroupError {
    GroupError::DeadLetter {
        topic: Arc::clone(topic),
        error,
    }
}
