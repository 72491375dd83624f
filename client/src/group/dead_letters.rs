//! Where messages go that can't be handled.
//!
//! The copy has the same payload, key and headers, and tells in headers of its own where it is from and
//! why it is here. What these headers leave no room for is cut off, and the copy says so: whatever a log
//! has taken can be given up.
//!
//! The original counts as finished only after the copy is stored. So it may be there twice after a crash,
//! or when nobody said for long enough whether it was stored.

use super::error::GroupError;
use super::received::Received;
use crate::client::Client;
use crate::partition::TopicPartition;
use crate::producer::{Delivery, KEY_HEADER, NewMessage, ProduceError, Producer, ProducerOptions};
use imprint_proto::batch::{
    BuildError, HeadersError, PRODUCER_HEADER_KEY, UserHeader, UserHeaderView, user_headers,
};
use std::sync::Arc;

/// What the headers that tell about a dead letter begin with: `imprint.dead.topic`, `.partition` and
/// `.offset` say where it was, `.group` who gave it up, `.deliveries` after how many times, `.reason` why,
/// and `.cut`, if it is there, what of the message is missing here. All values are text.
pub const DEAD_LETTER_HEADERS: &str = "imprint.dead.";

/// When a message is given up, and where it goes then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetters {
    /// Times that a message is delivered before it is given up, at least 1.
    ///
    /// Handlers that fail count, and processes that die with a message. The first death in a partition is
    /// not counted, since nobody can tell which message it was.
    pub max_deliveries: u32,
    /// The topic that it goes to. It must exist.
    pub topic: String,
}

/// Longest reason kept, in bytes: it goes into a header, which has a limit.
const MAX_REASON_BYTES: usize = 1000;

/// Puts messages into the dead-letter topic.
#[derive(Debug)]
pub(super) struct Office {
    pub max_deliveries: u32,
    topic: Arc<str>,
    group: String,
    producer: Producer,
    /// The copy that is on its way. Who gives up waiting for it and asks again waits for the same one.
    posted: Option<Posted>,
}

#[derive(Debug)]
struct Posted {
    original: Original,
    delivery: Delivery,
}

/// Where a message is, and its id: a topic that is re-created has others at the same places.
type Original = (TopicPartition, u64, u128);

impl Office {
    pub async fn open(
        client: &Client,
        group: &str,
        letters: &DeadLetters,
    ) -> Result<Office, GroupError> {
        let topic: Arc<str> = Arc::from(&*letters.topic);
        let producer = client.producer(&topic, ProducerOptions::default()).await;
        Ok(Office {
            max_deliveries: letters.max_deliveries.max(1),
            producer: producer.map_err(|error| failed(&topic, error.into()))?,
            group: group.to_owned(),
            topic,
            posted: None,
        })
    }

    /// Stores a copy; returns when it is safe. Can be cancelled: the next call for the same message continues.
    pub async fn take(&mut self, message: &Received, why: &str) -> Result<(), GroupError> {
        let original = (message.partition.clone(), message.offset, message.id());
        let posted = self.posted.take_if(|posted| posted.original != original);
        drop(posted);
        if self.posted.is_none() {
            let delivery = self.post(message, why).await?;
            self.posted = Some(Posted { original, delivery });
        }
        if let Some(posted) = &self.posted {
            let stored = posted.delivery.answer().await;
            self.posted = None;
            stored.map_err(|error| failed(&self.topic, error))?;
        }
        Ok(())
    }

    async fn post(&self, message: &Received, why: &str) -> Result<Delivery, GroupError> {
        let told = [
            ("topic", message.partition.topic.to_string()),
            ("partition", message.partition.partition.to_string()),
            ("offset", message.offset.to_string()),
            ("group", self.group.clone()),
            ("deliveries", message.deliveries.to_string()),
            ("reason", cut(why).to_owned()),
        ]
        .map(|(name, value)| (format!("{DEAD_LETTER_HEADERS}{name}"), value));
        let mut content = Content::of(message);
        loop {
            let missing = (
                format!("{DEAD_LETTER_HEADERS}cut"),
                content.missing(message),
            );
            let added = told.iter().chain([&missing]);
            let added = added
                .filter(|(_, value)| !value.is_empty())
                .map(|(name, value)| UserHeader::text(name, value));
            let kept = content.headers.iter().map(|header| header.decoded());
            let headers: Vec<UserHeader<'_>> = kept.chain(added).collect();
            let copy = NewMessage {
                key: message.key(),
                payload: content.payload,
                headers: &headers,
                ..NewMessage::default()
            };
            match self.producer.send(copy).await {
                Ok(delivery) => return Ok(delivery),
                Err(ProduceError::Message(error)) if content.shrink(&error) => {}
                Err(error) => return Err(failed(&self.topic, error)),
            }
        }
    }
}

/// What of a message goes into its copy.
struct Content<'a> {
    payload: &'a [u8],
    headers: Vec<UserHeaderView<'a>>,
}

/// Room for the header that says what is missing.
const CUT_HEADER_BYTES: u64 = 150;

impl<'a> Content<'a> {
    fn of(message: &'a Received) -> Content<'a> {
        Content {
            payload: &message.payload,
            headers: kept(message).collect(),
        }
    }

    /// Takes off what was too much; false if nothing is left to take.
    fn shrink(&mut self, error: &BuildError) -> bool {
        match error {
            BuildError::BatchFull { bytes, limit } if !self.payload.is_empty() => {
                let excess = bytes.saturating_sub(*limit) + CUT_HEADER_BYTES;
                let excess = usize::try_from(excess).unwrap_or(usize::MAX);
                let kept = self.payload.len().saturating_sub(excess);
                self.payload = &self.payload[..kept];
                true
            }
            BuildError::UserHeaders(HeadersError::BlockTooLong { len, limit }) => {
                let mut excess = len.saturating_sub(u64::from(*limit)) + CUT_HEADER_BYTES;
                let before = self.headers.len();
                while excess > 0
                    && let Some(header) = self.headers.pop()
                {
                    let bytes = header.key.len() + header.value.len();
                    excess = excess.saturating_sub(bytes as u64);
                }
                self.headers.len() < before
            }
            // Written under other limits than those of now.
            BuildError::BatchFull { .. } | BuildError::UserHeaders(_) => {
                !std::mem::take(&mut self.headers).is_empty()
            }
            _ => false,
        }
    }

    /// In words, or nothing.
    fn missing(&self, message: &Received) -> String {
        let mut missing = Vec::new();
        let (here, all) = (self.payload.len(), message.payload.len());
        if here < all {
            missing.push(format!("the payload's first {here} of {all} bytes"));
        }
        let (here, all) = (self.headers.len(), kept(message).count());
        if here < all {
            missing.push(format!("{here} of {all} headers"));
        }
        match missing.is_empty() {
            true => String::new(),
            false => format!("only {}", missing.join(" and ")),
        }
    }
}

/// The message's own headers: without its key, which the producer adds, and without what was said about
/// an earlier death or about the batch that it came in.
fn kept(message: &Received) -> impl Iterator<Item = UserHeaderView<'_>> {
    user_headers::iter(message.raw_headers())
        .map_while(Result::ok)
        .filter(|header| {
            let name = header.key_str().unwrap_or_default();
            name != KEY_HEADER
                && name != PRODUCER_HEADER_KEY
                && !name.starts_with(DEAD_LETTER_HEADERS)
        })
}

/// The front of a text, as long as may be.
fn cut(text: &str) -> &str {
    match text.len() > MAX_REASON_BYTES {
        true => &text[..text.floor_char_boundary(MAX_REASON_BYTES)],
        false => text,
    }
}

fn failed(topic: &Arc<str>, error: ProduceError) -> GroupError {
    GroupError::DeadLetter {
        topic: Arc::clone(topic),
        error,
    }
}
