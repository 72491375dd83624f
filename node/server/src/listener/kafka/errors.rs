//! Kafka's error code for each failure.
//!
//! Clients act on the code. They take NOT_LEADER_OR_FOLLOWER and KAFKA_STORAGE_ERROR to mean that nothing was stored, so an
//! unknown outcome is always REQUEST_TIMED_OUT.

use crate::failure::{Argument, Cause, Failure, Reason, Subreason};
use imprint_proto::v1::AclResource;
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

/// The code for a topic or a configuration in an admin request.
pub(super) fn admin_code(failure: &Failure) -> i16 {
    let Cause::Reason(reason) = failure.cause() else {
        return code(failure);
    };
    let error = match (reason, failure.invalid_argument()) {
        (_, Some(Argument::Name)) => Kafka::InvalidTopicException,
        (_, Some(Argument::PartitionCount)) => Kafka::InvalidPartitions,
        (_, Some(Argument::ReplicationFactor)) | (Reason::NotEnoughNodes, _) => {
            Kafka::InvalidReplicationFactor
        }
        (_, Some(Argument::Assignments)) => Kafka::InvalidReplicaAssignment,
        (_, Some(Argument::Settings)) => Kafka::InvalidConfig,
        (Reason::InternalTopic, _) => Kafka::UnknownTopicOrPartition,
        // Admin clients retry after this one.
        _ if reason.retry_after().is_some() => Kafka::NotController,
        _ => return code(failure),
    };
    error.code()
}

pub(super) fn group_code(failure: &Failure) -> i16 {
    let error = match (failure.cause(), failure.invalid_argument()) {
        (Cause::Reason(_), Some(Argument::Group)) => Kafka::InvalidGroupId,
        (Cause::Reason(_), Some(Argument::Protocols)) => Kafka::InconsistentGroupProtocol,
        (Cause::Reason(_), Some(Argument::SessionTimeout)) => Kafka::InvalidSessionTimeout,
        (Cause::Reason(Reason::Stale), _) => Kafka::RebalanceInProgress,
        (Cause::Reason(Reason::PartitionOwned), _) => Kafka::GroupSubscribedToTopic,
        _ => return coordinator_code(failure),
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

/// An error code and its message.
pub(super) type Outcome = (i16, Option<StrBytes>);

/// For one resource of a request. `code` is the API's choice among the functions above.
pub(super) fn outcome<T>(result: &Result<T, Failure>, code: fn(&Failure) -> i16) -> Outcome {
    match result {
        Ok(_) => (0, None),
        Err(failure) => (code(failure), message(failure)),
    }
}

pub(super) fn message(failure: &Failure) -> Option<StrBytes> {
    let end = failure.message.floor_char_boundary(MAX_MESSAGE_BYTES);
    Some(failure.message[..end].to_owned().into())
}

pub(super) fn error(failure: &Failure) -> Kafka {
    use Cause::{Reason as R, Subreason as S};
    match failure.cause() {
        R(Reason::TopicNotFound) | R(Reason::PartitionNotFound) => Kafka::UnknownTopicOrPartition,
        R(Reason::TopicExists) => Kafka::TopicAlreadyExists,
        R(Reason::InternalTopic) => Kafka::InvalidTopicException,
        R(Reason::NotEnoughNodes) => Kafka::InvalidReplicationFactor,
        R(Reason::OffsetOutOfRange) | R(Reason::CommitOutOfRange) => Kafka::OffsetOutOfRange,
        R(Reason::BatchTooLarge) => Kafka::MessageTooLarge,
        R(Reason::BatchChecksum) => Kafka::CorruptMessage,
        R(Reason::BatchMalformed) if failure.invalid_argument() == Some(Argument::Timestamp) => {
            Kafka::InvalidTimestamp
        }
        R(Reason::BatchMalformed) | R(Reason::BatchStamped) => Kafka::InvalidRecord,
        // `AppendRefused`: an earlier batch of the lane failed.
        R(Reason::AppendRefused)
        | R(Reason::NotLeader)
        | R(Reason::NoLeader)
        | R(Reason::NotAReplica)
        | R(Reason::NotReady)
        | R(Reason::ReplicaNotOpen)
        | R(Reason::ShuttingDown)
        | R(Reason::PeerUnreachable) => Kafka::NotLeaderOrFollower,
        R(Reason::NotConfirmed) => Kafka::OffsetNotAvailable,
        R(Reason::OutcomeUnknown)
        | R(Reason::OutcomeUnknownDeadline)
        | R(Reason::DeadlineExceeded)
        | R(Reason::NotUsableYet)
        | R(Reason::OverloadedBytes)
        | R(Reason::OverloadedCalls)
        | R(Reason::SlowConsumer) => Kafka::RequestTimedOut,
        R(Reason::DiskLow)
        | R(Reason::DiskLowHere)
        | R(Reason::Corrupt)
        | S(Subreason::BucketUnavailable) => Kafka::KafkaStorageError,
        R(Reason::SequenceGap) | R(Reason::SequenceReused) => Kafka::OutOfOrderSequenceNumber,
        // Clients take this code for success. The producer table never gives that reason for a Kafka batch.
        R(Reason::DuplicateSequence) => Kafka::DuplicateSequenceNumber,
        R(Reason::ProducerFenced) => Kafka::InvalidProducerEpoch,
        R(Reason::GroupNotFound) => Kafka::GroupIdNotFound,
        R(Reason::GroupHasMembers) => Kafka::NonEmptyGroup,
        R(Reason::GroupLimit) => Kafka::GroupMaxSizeReached,
        R(Reason::UnknownMember) | R(Reason::PartitionOwned) => Kafka::UnknownMemberId,
        R(Reason::MemberFenced) => Kafka::FencedInstanceId,
        R(Reason::StaleGeneration) | R(Reason::NotOwner) => Kafka::IllegalGeneration,
        R(Reason::NodeNotFound) => Kafka::BrokerNotAvailable,
        R(Reason::Unsupported) | R(Reason::FeatureInactive) => Kafka::UnsupportedVersion,
        R(Reason::InvalidArgument)
        | R(Reason::OffsetMismatch)
        | R(Reason::CommitBehind)
        | R(Reason::NodeAlive)
        | R(Reason::VolumeChanged)
        | R(Reason::FeatureNotFound)
        | R(Reason::Stale) => Kafka::InvalidRequest,
        S(Subreason::NotHeld) => Kafka::InvalidRecordState,
        S(Subreason::InvalidTransactionState) => Kafka::InvalidTxnState,
        S(Subreason::TransactionalIdNotFound) => Kafka::InvalidProducerIdMapping,
        S(
            Subreason::TransactionsDisabled
            | Subreason::TransactionLimit
            | Subreason::TopicIsMirror
            | Subreason::TopicProtected
            | Subreason::TenantLimit
            | Subreason::TenantFull
            | Subreason::ConfirmationRequired,
        ) => Kafka::PolicyViolation,
        S(Subreason::Unauthenticated) => Kafka::ClusterAuthorizationFailed,
        S(Subreason::PermissionDenied) => match failure.denied_resource() {
            Some(AclResource::Topic) => Kafka::TopicAuthorizationFailed,
            Some(AclResource::Group) => Kafka::GroupAuthorizationFailed,
            Some(AclResource::TransactionalId) => Kafka::TransactionalIdAuthorizationFailed,
            _ => Kafka::ClusterAuthorizationFailed,
        },
        S(other) => error(&Failure::new(other.base(), "")),
        R(Reason::Internal) => Kafka::UnknownServerError,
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
    fn a_subreason_without_a_code_of_its_own_has_that_of_its_base() {
        for subreason in Subreason::ALL {
            let expected = match subreason {
                Subreason::InvalidTransactionState => 48,
                Subreason::TransactionalIdNotFound => 49,
                Subreason::TransactionsDisabled | Subreason::TransactionLimit => 44,
                Subreason::TopicIsMirror | Subreason::TopicProtected => 44,
                Subreason::ConfirmationRequired => 44,
                Subreason::TenantLimit | Subreason::TenantFull => 44,
                Subreason::Unauthenticated | Subreason::PermissionDenied => 31,
                Subreason::BucketUnavailable => 56,
                Subreason::NotHeld => 121,
                _ => code(&Failure::new(subreason.base(), "")),
            };
            assert_eq!(code(&subreason.failure("")), expected, "{subreason:?}");
        }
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
