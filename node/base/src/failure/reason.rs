//! The stable reasons: their names, canonical codes and what a retry may do.
//!
//! A name is a contract with clients: it is never changed or reused. Whether a failure is answered
//! to the client (all of them) or would stop a replica (none of them) is decided where it arises.

use std::{fmt, time::Duration};
use tonic::Code;

macro_rules! reasons {
    ($($(#[doc = $doc:literal])* $variant:ident = $number:literal, $name:literal, $code:ident, $retry:ident;)*) => {
        /// Why a call failed, as clients may depend on it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Reason { $($(#[doc = $doc])* $variant,)* }

        impl Reason {
            /// Every reason, in the order of their numbers.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name that clients see.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The pinned number that stands for it between nodes.
            pub const fn number(self) -> u32 {
                match self { $(Self::$variant => $number,)* }
            }

            /// The canonical gRPC code.
            pub const fn code(self) -> Code {
                match self { $(Self::$variant => Code::$code,)* }
            }

            /// What it means, for the reference page.
            pub fn meaning(self) -> String {
                let text = match self { $(Self::$variant => concat!($($doc,)*),)* };
                text.trim().to_string()
            }

            const fn retry(self) -> Retry {
                match self { $(Self::$variant => Retry::$retry,)* }
            }
        }
    };
}

/// What trying again may do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    /// The same call fails the same way.
    No,
    /// Nothing was done; the same call may work later or elsewhere.
    Safe,
    /// Something may have been done.
    Unknown,
}

reasons! {
    /// No topic of that name.
    TopicNotFound = 1, "TOPIC_NOT_FOUND", NotFound, No;
    /// The topic has fewer partitions.
    PartitionNotFound = 2, "PARTITION_NOT_FOUND", NotFound, No;
    /// A topic of that name already exists.
    TopicExists = 3, "TOPIC_EXISTS", AlreadyExists, No;
    /// A request field is invalid, or the request is too large.
    InvalidArgument = 4, "INVALID_ARGUMENT", InvalidArgument, No;
    /// The batch or one of its messages exceeds a limit, usually `limits.max_batch_bytes` or the topic's `max_batch_bytes`.
    BatchTooLarge = 5, "BATCH_TOO_LARGE", InvalidArgument, No;
    /// The bytes are not a valid producer batch; `rule` in the details names the failed check.
    BatchMalformed = 6, "BATCH_MALFORMED", InvalidArgument, No;
    /// A checksum in the batch does not match its bytes.
    BatchChecksum = 7, "BATCH_CHECKSUM_MISMATCH", InvalidArgument, No;
    /// The batch already has a partition id, offset or server timestamp; a producer must leave them zero.
    BatchStamped = 8, "BATCH_ALREADY_STAMPED", InvalidArgument, No;
    /// The position is outside the log; the details give the start and end offsets.
    OffsetOutOfRange = 9, "OFFSET_OUT_OF_RANGE", OutOfRange, No;
    /// The log's next offset is not `expected_offset`.
    OffsetMismatch = 10, "OFFSET_MISMATCH", FailedPrecondition, No;
    /// The leader refused to append the batch; the message says why.
    AppendRefused = 11, "APPEND_REFUSED", FailedPrecondition, No;
    /// The requested node has no replica of the partition.
    NotAReplica = 12, "NOT_A_REPLICA", FailedPrecondition, No;
    /// The replication factor exceeds the number of nodes.
    NotEnoughNodes = 13, "NOT_ENOUGH_NODES", FailedPrecondition, No;
    /// The partition or the controller has no reachable leader.
    NoLeader = 14, "NO_LEADER", Unavailable, Safe;
    /// The cluster hasn't formed, or this node isn't part of it yet.
    NotReady = 15, "NOT_READY", Unavailable, Safe;
    /// The replica is not open on this node yet.
    ReplicaNotOpen = 16, "REPLICA_NOT_OPEN", Unavailable, Safe;
    /// The node is shutting down.
    ShuttingDown = 17, "SHUTTING_DOWN", Unavailable, Safe;
    /// A peer that is needed can't be reached; nothing was done.
    PeerUnreachable = 18, "PEER_UNREACHABLE", Unavailable, Safe;
    /// The write may or may not be committed.
    OutcomeUnknown = 19, "OUTCOME_UNKNOWN", Unavailable, Unknown;
    /// The deadline passed during the write; it may or may not be committed.
    OutcomeUnknownDeadline = 20, "OUTCOME_UNKNOWN", DeadlineExceeded, Unknown;
    /// The deadline passed before anything was done.
    DeadlineExceeded = 21, "DEADLINE_EXCEEDED", DeadlineExceeded, Safe;
    /// Too many bytes in flight to one partition or the node.
    OverloadedBytes = 22, "OVERLOADED_BYTES", ResourceExhausted, Safe;
    /// Too many calls in flight.
    OverloadedCalls = 23, "OVERLOADED_CALLS", ResourceExhausted, Safe;
    /// Stored data failed its integrity check.
    Corrupt = 24, "STORED_DATA_CORRUPT", DataLoss, No;
    /// Leadership could not be confirmed.
    NotConfirmed = 25, "LEADERSHIP_NOT_CONFIRMED", Unavailable, Safe;
    /// The change is committed, but had not taken effect by the deadline.
    NotUsableYet = 26, "NOT_USABLE_YET", DeadlineExceeded, Unknown;
    /// An internal server error.
    Internal = 27, "INTERNAL", Internal, Unknown;
    /// This version does not support the request.
    Unsupported = 28, "UNSUPPORTED", Unimplemented, No;
    /// The replica is not the leader. Used between nodes only.
    NotLeader = 29, "NOT_LEADER", Unavailable, Safe;
    /// Too few replicas of the partition have disk space; the details name a node, its free space and its floor.
    DiskLow = 30, "DISK_LOW", ResourceExhausted, Safe;
    /// The leader is low on disk space and is about to transfer leadership.
    DiskLowHere = 31, "DISK_LOW", ResourceExhausted, Safe;
    /// No node of that id is registered.
    NodeNotFound = 32, "NODE_NOT_FOUND", NotFound, No;
    /// The node is up, so its volume cannot be replaced.
    NodeAlive = 33, "NODE_ALIVE", FailedPrecondition, No;
    /// The node's volume has changed since the request was made.
    VolumeChanged = 34, "VOLUME_CHANGED", FailedPrecondition, No;
    /// There is no feature of that name.
    FeatureNotFound = 35, "FEATURE_NOT_FOUND", NotFound, No;
    /// The feature is not active at the cluster's logical version, or can't be switched.
    FeatureInactive = 36, "FEATURE_INACTIVE", FailedPrecondition, No;
    /// A concurrent change made the command obsolete.
    Stale = 37, "STALE", FailedPrecondition, No;
    /// The producer id has a newer epoch: another producer took over the name, or this one restarted its sequence.
    ProducerFenced = 38, "PRODUCER_FENCED", FailedPrecondition, No;
    /// Earlier batches of the producer are missing; the details name the expected sequence. Send those first.
    SequenceGap = 39, "SEQUENCE_GAP", Aborted, Safe;
    /// The producer has already used these sequence numbers for other messages.
    SequenceReused = 40, "SEQUENCE_REUSED", FailedPrecondition, No;
    /// The batch is already stored, but its offsets are no longer known. Treat this as success.
    DuplicateSequence = 41, "DUPLICATE_SEQUENCE", AlreadyExists, No;
    /// No group of that name, or it is a consumer group where a queue is needed, or the reverse.
    GroupNotFound = 45, "GROUP_NOT_FOUND", NotFound, No;
    /// Not a member of the consumer group. It must rejoin, and owns no partitions until then.
    UnknownMember = 46, "UNKNOWN_MEMBER", NotFound, No;
    /// Another member joined with the same static name and has the assignment now. Rejoining would fence that member.
    MemberFenced = 47, "MEMBER_FENCED", FailedPrecondition, No;
    /// The partition was reassigned after the generation in the request.
    StaleGeneration = 48, "STALE_GENERATION", FailedPrecondition, No;
    /// The member does not own the partition.
    NotOwner = 49, "NOT_OWNER", FailedPrecondition, No;
    /// The consumer group or queue has members; only an empty one can be deleted, and only an empty queue reset.
    GroupHasMembers = 50, "GROUP_HAS_MEMBERS", FailedPrecondition, No;
    /// The offset is above the partition's high watermark; the details give the valid range.
    CommitOutOfRange = 51, "COMMIT_OUT_OF_RANGE", OutOfRange, No;
    /// The consumer group has already committed a later offset; only a seek can rewind it.
    CommitBehind = 52, "COMMIT_BEHIND", FailedPrecondition, No;
    /// A member owns the partition, and it alone may commit.
    PartitionOwned = 53, "PARTITION_OWNED", FailedPrecondition, No;
    /// A limit on consumer groups is reached; the message names it.
    GroupLimit = 54, "GROUP_LIMIT", ResourceExhausted, No;
    /// The topic is internal: clients cannot create, change or write to it.
    InternalTopic = 55, "INTERNAL_TOPIC", FailedPrecondition, No;
    /// The client did not read its stream for `limits.slow_reader`, or a tenth of that if memory was short. In the middle of a reply, a gRPC library may report Internal instead. Resume from the last `next_offset`.
    SlowConsumer = 61, "SLOW_CONSUMER", Aborted, Safe;
}

impl Reason {
    /// The reason of that number; one that this version doesn't know becomes `Internal`.
    pub fn from_number(number: u32) -> Self {
        Self::ALL
            .iter()
            .copied()
            .find(|reason| reason.number() == number)
            .unwrap_or(Self::Internal)
    }

    /// True when nothing was done, so that the same call may be tried again without harm.
    pub fn is_safe_to_retry(self) -> bool {
        self.retry() == Retry::Safe
    }

    /// How long a client should wait before it tries again, where trying again may help.
    pub fn retry_after(self) -> Option<Duration> {
        let helps = self.is_safe_to_retry() && self != Self::DeadlineExceeded;
        helps.then_some(match self.code() {
            Code::ResourceExhausted => Duration::from_millis(200),
            _ => Duration::from_millis(100),
        })
    }
}

/// The reference page: every reason with its code and what a retry may do.
pub fn reference() -> String {
    let mut page = String::from(
        "# Errors\n\n\
         Generated from the tables in `node/base/src/failure`. A failed call has a canonical gRPC code, and in \
         `grpc-status-details-bin` a `google.rpc.Status` with `ErrorInfo` (domain `imprint`, the reason below), \
         `RetryInfo` where a retry helps and `BadRequest` for bad arguments. The metadata keys `imprint-reason`, \
         `imprint-leader-node`, `imprint-leader-address`, `imprint-start-offset` and `imprint-end-offset` repeat the \
         essentials as text. Messages over 1000 bytes are shortened.\n\n\
         Retry: *safe* means that nothing was done; *unknown* that something may have been, so that only an idempotent \
         producer may repeat a write; *no* that the same call fails the same way.\n\n\
         | reason | code | retry | meaning |\n|---|---|---|---|\n",
    );
    for (name, code, reason, meaning) in super::catalog() {
        let retry = match reason.retry() {
            Retry::No => "no",
            Retry::Safe => "safe",
            Retry::Unknown => "unknown",
        };
        page.push_str(&format!("| `{name}` | {code:?} | {retry} | {meaning} |\n"));
    }
    page
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn numbers_are_unique_and_read_back() {
        let numbers: BTreeSet<u32> = Reason::ALL.iter().map(|r| r.number()).collect();
        assert_eq!(numbers.len(), Reason::ALL.len());
        for reason in Reason::ALL {
            assert_eq!(Reason::from_number(reason.number()), *reason);
        }
        assert_eq!(Reason::from_number(0), Reason::Internal);
    }

    /// With UPDATE_DOCS set, the page is written instead of compared.
    #[test]
    fn the_reference_page_is_current() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/reference/errors.md"
        );
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, reference()).expect("written");
        }
        let page = std::fs::read_to_string(path).expect("docs/reference/errors.md");
        assert!(page == reference(), "run the tests once with UPDATE_DOCS=1");
    }

    #[test]
    fn an_unknown_outcome_is_never_offered_for_retry() {
        for reason in [
            Reason::OutcomeUnknown,
            Reason::OutcomeUnknownDeadline,
            Reason::Internal,
        ] {
            assert!(!reason.is_safe_to_retry());
            assert_eq!(reason.retry_after(), None);
        }
    }
}
