//! Kafka's error code for each failure.
//!
//! Clients act on the code. They take NOT_LEADER_OR_FOLLOWER and KAFKA_STORAGE_ERROR to mean that nothing was stored, so an
//! unknown outcome is always REQUEST_TIMED_OUT.

use crate::failure::{Failure, Reason, Subreason};
use kafka_protocol::{ResponseError as Kafka, protocol::StrBytes};

const MAX_MESSAGE_BYTES: usize = 1000;

/// The code for a request about a topic or partition.
pub(super) fn code(failure: &Failure) -> i16 {
    match error(failure) {
        // Kafka has it only for reads, and librdkafka fails a batch on it.
        Kafka::OffsetNotAvailable => Kafka::NotLeaderOrFollower.code(),
        other => other.code(),
    }
}

/// The code for a request to a coordinator: after any temporary failure, the client finds the coordinator again and retries.
pub(super) fn coordinator_code(failure: &Failure) -> i16 {
    let error = match (failure.reason, error(failure)) {
        (Reason::NotLeader | Reason::NotAReplica | Reason::ShuttingDown, _) => {
            Kafka::NotCoordinator
        }
        // Not COORDINATOR_LOAD_IN_PROGRESS: Java's consumer throws on it in SyncGroup and Heartbeat.
        (
            _,
            Kafka::NotLeaderOrFollower
            | Kafka::OffsetNotAvailable
            | Kafka::RequestTimedOut
            | Kafka::KafkaStorageError,
        ) => Kafka::CoordinatorNotAvailable,
        (_, other) => other,
    };
    error.code()
}

/// The error for a read of a partition. Java's consumer throws on a code that Kafka's Fetch never returns.
pub(super) fn read_error(failure: &Failure) -> Kafka {
    match error(failure) {
        known @ (Kafka::UnknownTopicOrPartition
        | Kafka::OffsetOutOfRange
        | Kafka::OffsetNotAvailable
        | Kafka::KafkaStorageError) => known,
        Kafka::TopicAuthorizationFailed | Kafka::ClusterAuthorizationFailed => {
            Kafka::TopicAuthorizationFailed
        }
        other if other.is_retriable() => Kafka::NotLeaderOrFollower,
        _ => Kafka::UnknownServerError,
    }
}

pub(super) fn message(failure: &Failure) -> Option<StrBytes> {
    let end = failure.message.floor_char_boundary(MAX_MESSAGE_BYTES);
    Some(failure.message[..end].to_owned().into())
}

/// The code of a refusal names the kind of resource.
fn unauthorized(failure: &Failure) -> Option<Kafka> {
    let resource = failure.facts.iter().find(|(name, _)| name == "resource");
    Some(
        match (
            failure.subreason()?,
            resource.map(|(_, kind)| kind.as_str()),
        ) {
            (Subreason::PermissionDenied, Some("topic")) => Kafka::TopicAuthorizationFailed,
            (Subreason::PermissionDenied, Some("group")) => Kafka::GroupAuthorizationFailed,
            (Subreason::PermissionDenied, Some("transactional-id")) => {
                Kafka::TransactionalIdAuthorizationFailed
            }
            (Subreason::PermissionDenied | Subreason::Unauthenticated, _) => {
                Kafka::ClusterAuthorizationFailed
            }
            _ => return None,
        },
    )
}

pub(super) fn error(failure: &Failure) -> Kafka {
    if let Some(error) = unauthorized(failure) {
        return error;
    }
    match failure.subreason() {
        Some(Subreason::InvalidTransactionState) => return Kafka::InvalidTxnState,
        Some(Subreason::TransactionalIdNotFound) => return Kafka::InvalidProducerIdMapping,
        Some(Subreason::TransactionsDisabled | Subreason::TransactionLimit) => {
            return Kafka::PolicyViolation;
        }
        _ => {}
    }
    match failure.reason {
        Reason::TopicNotFound | Reason::PartitionNotFound => Kafka::UnknownTopicOrPartition,
        Reason::TopicExists => Kafka::TopicAlreadyExists,
        Reason::InternalTopic => Kafka::InvalidTopicException,
        Reason::NotEnoughNodes => Kafka::InvalidReplicationFactor,
        Reason::OffsetOutOfRange | Reason::CommitOutOfRange => Kafka::OffsetOutOfRange,
        Reason::BatchTooLarge => Kafka::MessageTooLarge,
        Reason::BatchChecksum => Kafka::CorruptMessage,
        Reason::BatchMalformed | Reason::BatchStamped => Kafka::InvalidRecord,
        // `AppendRefused`: an earlier batch of the lane failed.
        Reason::AppendRefused
        | Reason::NotLeader
        | Reason::NoLeader
        | Reason::NotAReplica
        | Reason::NotReady
        | Reason::ReplicaNotOpen
        | Reason::ShuttingDown
        | Reason::PeerUnreachable => Kafka::NotLeaderOrFollower,
        Reason::NotConfirmed => Kafka::OffsetNotAvailable,
        Reason::OutcomeUnknown
        | Reason::OutcomeUnknownDeadline
        | Reason::DeadlineExceeded
        | Reason::NotUsableYet
        | Reason::OverloadedBytes
        | Reason::OverloadedCalls
        | Reason::SlowConsumer => Kafka::RequestTimedOut,
        Reason::DiskLow | Reason::DiskLowHere | Reason::Corrupt => Kafka::KafkaStorageError,
        Reason::SequenceGap | Reason::SequenceReused => Kafka::OutOfOrderSequenceNumber,
        // Clients take this code for success. The producer table never gives that reason for a Kafka batch.
        Reason::DuplicateSequence => Kafka::DuplicateSequenceNumber,
        Reason::ProducerFenced => Kafka::InvalidProducerEpoch,
        Reason::GroupNotFound => Kafka::GroupIdNotFound,
        Reason::GroupHasMembers => Kafka::NonEmptyGroup,
        Reason::GroupLimit => Kafka::GroupMaxSizeReached,
        Reason::UnknownMember | Reason::PartitionOwned => Kafka::UnknownMemberId,
        Reason::MemberFenced => Kafka::FencedInstanceId,
        Reason::StaleGeneration | Reason::NotOwner => Kafka::IllegalGeneration,
        Reason::NodeNotFound => Kafka::BrokerNotAvailable,
        Reason::Unsupported | Reason::FeatureInactive => Kafka::UnsupportedVersion,
        Reason::InvalidArgument
        | Reason::OffsetMismatch
        | Reason::CommitBehind
        | Reason::NodeAlive
        | Reason::VolumeChanged
        | Reason::FeatureNotFound
        | Reason::Stale => Kafka::InvalidRequest,
        Reason::Internal => Kafka::UnknownServerError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn temporary_failures() -> impl Iterator<Item = Failure> {
        let is_temporary =
            |reason: &&Reason| reason.retry_after().is_some() && **reason != Reason::SequenceGap;
        let reasons = Reason::ALL.iter().filter(is_temporary);
        reasons.map(|reason| Failure::new(*reason, ""))
    }

    #[test]
    fn a_temporary_failure_gets_a_code_that_all_clients_retry_in_that_api() {
        for failure in temporary_failures() {
            assert!([6, 7, 56].contains(&code(&failure)), "{failure:?}");
            assert!(
                [6, 56, 78].contains(&read_error(&failure).code()),
                "{failure:?}"
            );
            assert!(
                [15, 16].contains(&coordinator_code(&failure)),
                "{failure:?}"
            );
        }
    }
}
