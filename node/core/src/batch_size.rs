//! How large a batch may be.
//!
//! `limits.max_batch_bytes` holds for topics that set nothing; its default keeps every batch readable by a gRPC client with default
//! settings. A topic's `max_batch_bytes` replaces it, up to the node's ceiling.
//!
//! Only leaders check sizes. Followers of every release accept batches up to [`CEILING_MAX_BATCH_BYTES`], which no setting exceeds.

use imprint_node_base::{
    config::{Limits, Settings, keys},
    failure::{Failure, Reason},
};
use imprint_node_state::controller::settings::TopicSettings;
use imprint_proto::limits::{CEILING_MAX_BATCH_BYTES, DEAD_LETTER_BYTES, DEFAULT_MAX_BATCH_BYTES};

/// The default of `limits.partition_bytes`, `limits.max_poll_bytes` and `kafka.max_request_bytes`, so that such a batch fits them all.
const DEFAULT_CEILING_BYTES: u64 = 16 << 20;

const TOPICS_OWN: &str = "the topic's max_batch_bytes";

const _: () = assert!(DEFAULT_CEILING_BYTES <= CEILING_MAX_BATCH_BYTES);

/// A limit, and the setting that it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeLimit {
    pub bytes: u64,
    pub setting: &'static str,
}

impl SizeLimit {
    /// For a batch with one dead letter, which is larger than the message that it copies.
    pub fn for_dead_letter(self) -> Self {
        let bytes = (self.bytes + DEAD_LETTER_BYTES).min(CEILING_MAX_BATCH_BYTES);
        Self { bytes, ..self }
    }

    pub fn check(self, field: &str, length: u64) -> Result<(), Failure> {
        if length <= self.bytes {
            return Ok(());
        }
        Err(self
            .refusal(field, &format!("{length} bytes"))
            .with_fact("length", length))
    }

    pub fn refusal(self, field: &str, size: &str) -> Failure {
        let problem = format!("{size}, the limit is {} ({})", self.bytes, self.setting);
        Failure::field(Reason::BatchTooLarge, field, problem).with_fact("limit", self.bytes)
    }
}

#[derive(Debug, Clone, Copy)]
pub struct BatchSizes {
    /// For topics that set none.
    pub default: SizeLimit,
    /// For all topics. Never below the default.
    pub ceiling: SizeLimit,
}

impl BatchSizes {
    pub fn new(limits: &Limits, settings: &Settings) -> Self {
        let default = SizeLimit {
            bytes: limits.max_batch_bytes.min(CEILING_MAX_BATCH_BYTES),
            setting: keys::LIMITS_MAX_BATCH_BYTES.path,
        };
        // An operator who chose only the one limit means it for all topics.
        let bytes = match settings.get(keys::LIMITS_MAX_TOPIC_BATCH_BYTES) {
            0 if default.bytes == DEFAULT_MAX_BATCH_BYTES => DEFAULT_CEILING_BYTES,
            bytes => bytes,
        };
        let setting = keys::LIMITS_MAX_TOPIC_BATCH_BYTES.path;
        let ceiling = match bytes > default.bytes {
            true => SizeLimit { bytes, setting },
            false => default,
        };
        // The ceiling sizes the node's buffers, so only the default follows the cluster's setting.
        let bytes = settings
            .get(keys::LIMITS_MAX_BATCH_BYTES)
            .min(ceiling.bytes);
        let default = SizeLimit { bytes, ..default };
        Self { default, ceiling }
    }

    /// The limit on a batch as its producer sends it.
    pub fn of_topic(&self, topic: &TopicSettings) -> SizeLimit {
        match topic.max_batch_bytes {
            None => self.default,
            Some(bytes) if bytes > self.ceiling.bytes => self.ceiling,
            Some(bytes) => SizeLimit {
                bytes,
                setting: TOPICS_OWN,
            },
        }
    }

    /// The same, under the name that Kafka users know.
    pub fn of_kafka_topic(&self, topic: &TopicSettings) -> SizeLimit {
        let mut limit = self.of_topic(topic);
        if limit.setting == TOPICS_OWN {
            limit.setting = "the topic's max.message.bytes";
        }
        limit
    }

    /// The limit on a Kafka batch in the stored layout, and on each record of a packed one. It exceeds the default only where the topic's
    /// limit does, so that other topics stay readable by every gRPC client.
    pub fn stored(&self, topic: &TopicSettings) -> SizeLimit {
        match self.of_topic(topic).bytes > self.default.bytes {
            true => self.ceiling,
            false => self.default,
        }
    }
}
