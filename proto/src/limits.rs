//! Every bound of the wire formats, with its reason.
//!
//! A limit is inclusive: the value itself is accepted, one more is refused. A configurable limit has a default and a ceiling; the
//! others are fixed. `GetLimits` reports them to clients.

pub(crate) const HEADER_LEN: usize = 256;
pub(crate) const FRAME_HEADER_LEN: usize = 48;
pub(crate) const KAFKA_HEADER_LEN: usize = 61;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// Bytes of one gRPC message that a client accepts unless told otherwise.
pub const GRPC_DEFAULT_MESSAGE_BYTES: u64 = 4 * MIB;

/// Bytes reserved in a gRPC message for the fields other than the batch: topic, positions and epochs.
pub const GRPC_WRAPPER_BYTES: u64 = 4 * KIB;

/// Bytes of a batch, header included: the most that passes gRPC clients which keep their defaults.
pub const DEFAULT_MAX_BATCH_BYTES: u64 = GRPC_DEFAULT_MESSAGE_BYTES - GRPC_WRAPPER_BYTES;

/// Bytes by which a batch with a single dead letter may pass its topic's limit, for the headers that name its origin. With them, a
/// batch of the default size still passes gRPC clients.
pub const DEAD_LETTER_BYTES: u64 = 3 * KIB;

/// The limit on a batch's uncompressed survivors, unless it has only one. Leaves space for the wrapper and a new extra.
pub(crate) const MAX_SURVIVOR_BYTES: usize = DEFAULT_MAX_BATCH_BYTES as usize - 1024;

/// The most that `max_batch_bytes` may be set to. Nodes hold several whole batches in memory at once, and a follower refuses a longer one.
pub const CEILING_MAX_BATCH_BYTES: u64 = 64 * MIB;

/// The least that `max_batch_bytes` may be set to: the header and one frame with an empty payload.
pub const FLOOR_MAX_BATCH_BYTES: u64 = (HEADER_LEN + FRAME_HEADER_LEN) as u64;

/// Bytes that the records of a packed Kafka batch may decompress to. Bounds the time that one batch takes to check.
pub const DEFAULT_MAX_INFLATED_BYTES: u64 = 128 * MIB;

/// Messages of a batch. Bounds the memory for frame checksums during admission (8 bytes each).
pub const DEFAULT_MAX_MESSAGES: u32 = 1_000_000;

/// Bytes of one message's user headers; they are walked at admission, payloads are not.
pub const DEFAULT_MAX_USER_HEADERS_BYTES: u32 = 100_000;

/// Bytes of a user header's key, and of its value. The least is 1 for both.
pub const DEFAULT_MAX_HEADER_FIELD_BYTES: u32 = 255;

/// Bytes of batches in a poll reply, unless the first batch alone is longer.
pub const DEFAULT_MAX_POLL_BYTES: u64 = DEFAULT_MAX_BATCH_BYTES;

/// Bytes of a topic's name: fits a file name of 255 bytes with a suffix.
pub const MAX_TOPIC_NAME_BYTES: u32 = 249;

/// Partitions of a topic. Each is a Raft group with files of its own on several nodes. Before logical version 4 a cluster
/// allows 1,000.
pub const MAX_PARTITIONS_PER_TOPIC: u32 = 5000;

/// Batches of an idempotent producer that a partition remembers: a retry of one of them is answered with its offsets. More than any
/// client has in flight at a time.
pub const REMEMBERED_BATCHES: usize = 32;

/// Bytes of a partition's producer table until an entry in its log raises the limit, from logical version 4: some 900 busy
/// producers, or 3,600 that wrote a batch each. The longest idle are evicted first.
pub const MAX_PRODUCER_TABLE_BYTES: usize = 1 << 20;

/// Microseconds after its last batch in a partition that a producer is forgotten there: longer than anybody retries.
pub const PRODUCER_EXPIRY_US: u64 = 7 * 24 * 3600 * 1_000_000;

/// Bytes of a producer's name, the same as for a topic.
pub const MAX_PRODUCER_NAME_BYTES: u32 = 249;

/// Producer names that the cluster keeps. A name used within [`PRODUCER_EXPIRY_US`] is never evicted.
pub const MAX_PRODUCER_NAMES: usize = 10_000;

/// Bytes of one frame's payload between nodes, before and after decompression: a batch at its
/// ceiling and the envelope that carries it.
pub const DEFAULT_MAX_FRAME_BYTES: u32 = (CEILING_MAX_BATCH_BYTES + 8 * MIB) as u32;

/// The nesting depth of envelopes. Our deepest type has four levels; the limit keeps a recursive type from overflowing the stack.
pub const MAX_ENVELOPE_DEPTH: u32 = 32;

/// The longest pause before a queue's retry that a server keeps: 12 hours.
pub const MAX_RETRY_PAUSE_MS: u32 = 12 * 3_600_000;

const _: () = {
    assert!(DEFAULT_MAX_BATCH_BYTES <= CEILING_MAX_BATCH_BYTES);
    assert!(FLOOR_MAX_BATCH_BYTES <= DEFAULT_MAX_BATCH_BYTES);
    assert!((DEFAULT_MAX_FRAME_BYTES as u64) > CEILING_MAX_BATCH_BYTES);
    assert!(
        DEFAULT_MAX_USER_HEADERS_BYTES as u64 + FLOOR_MAX_BATCH_BYTES < DEFAULT_MAX_BATCH_BYTES
    );
    assert!(DEFAULT_MAX_POLL_BYTES >= DEFAULT_MAX_BATCH_BYTES);
};

/// The limits that admission and the builder enforce on a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// Bytes of the whole batch, header included.
    pub max_batch_bytes: u64,
    /// Messages in the batch.
    pub max_messages: u32,
    /// Bytes of one message's user headers block.
    pub max_user_headers_bytes: u32,
    /// Bytes of one user header's key, and of its value.
    pub max_header_field_bytes: u32,
}

impl Default for BatchLimits {
    fn default() -> Self {
        Self {
            max_batch_bytes: DEFAULT_MAX_BATCH_BYTES,
            max_messages: DEFAULT_MAX_MESSAGES,
            max_user_headers_bytes: DEFAULT_MAX_USER_HEADERS_BYTES,
            max_header_field_bytes: DEFAULT_MAX_HEADER_FIELD_BYTES,
        }
    }
}

impl BatchLimits {
    /// Bytes that a batch may have: `max_batch_bytes`, but never more than the ceiling, above which followers refuse a batch.
    pub fn batch_bytes(&self) -> u64 {
        self.max_batch_bytes.min(CEILING_MAX_BATCH_BYTES)
    }
}
