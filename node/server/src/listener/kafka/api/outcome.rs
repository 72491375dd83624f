//! Counts each response by its first error code.

use crate::{clients::Event, failure::Reason, listener::kafka::Call};
use kafka_protocol::{ResponseError, messages::*};
use tokio::time::Instant;

/// Records a request's duration under Kafka's name for its error, or `Ok`.
pub(super) fn count(call: &Call, key: ApiKey, error: Option<ResponseError>, started: Instant) {
    let metrics = call.core.metrics();
    if let Some(ResponseError::GroupMaxSizeReached | ResponseError::InvalidCommitOffsetSize) = error
    {
        metrics.error(Reason::GroupLimit.name());
    }
    let (method, took) = (|| format!("kafka.{key:?}"), started.elapsed());
    match error {
        Some(error) => {
            call.connection.note(Event::Error);
            metrics.answered(&method(), &format!("{error:?}"), took);
        }
        None => {
            let mut all = call.server().latencies.lock();
            let of_api = all
                .entry(key as i16)
                .or_insert_with(|| metrics.latency_of(&method(), "Ok"));
            of_api.observe(took.as_secs_f64());
        }
    }
}

/// A response, whose error codes may be at any depth.
pub(super) trait Outcome {
    fn first_error(&self) -> Option<ResponseError>;
}

/// Follows a path of lists, separated by `/`, to an error code.
macro_rules! first_error {
    ($value:expr, $code:ident) => {
        ResponseError::try_from_code($value.$code)
    };
    ($value:expr, $list:ident / $($rest:ident)/+) => {
        $value.$list.iter().find_map(|item| first_error!(item, $($rest)/+))
    };
}

macro_rules! outcomes {
    ($($response:ident: $($($path:ident)/+),+;)*) => {$(
        impl Outcome for $response {
            fn first_error(&self) -> Option<ResponseError> {
                [$(first_error!(self, $($path)/+)),+].into_iter().flatten().next()
            }
        }
    )*};
}

outcomes! {
    AddOffsetsToTxnResponse: error_code;
    AddPartitionsToTxnResponse: results_by_topic_v3_and_below/results_by_partition/partition_error_code;
    AlterClientQuotasResponse: entries/error_code;
    AlterConfigsResponse: responses/error_code;
    AlterPartitionReassignmentsResponse: error_code, responses/partitions/error_code;
    AlterReplicaLogDirsResponse: results/partitions/error_code;
    AlterShareGroupOffsetsResponse: error_code, responses/partitions/error_code;
    AlterUserScramCredentialsResponse: results/error_code;
    ApiVersionsResponse: error_code;
    ConsumerGroupDescribeResponse: groups/error_code;
    ConsumerGroupHeartbeatResponse: error_code;
    ShareGroupDescribeResponse: groups/error_code;
    ShareGroupHeartbeatResponse: error_code;
    CreateAclsResponse: results/error_code;
    CreatePartitionsResponse: results/error_code;
    CreateTopicsResponse: topics/error_code;
    DeleteAclsResponse: filter_results/error_code;
    DeleteGroupsResponse: results/error_code;
    DeleteRecordsResponse: topics/partitions/error_code;
    DeleteShareGroupOffsetsResponse: error_code, responses/error_code;
    DeleteTopicsResponse: responses/error_code;
    DescribeAclsResponse: error_code;
    DescribeClientQuotasResponse: error_code;
    DescribeClusterResponse: error_code;
    DescribeConfigsResponse: results/error_code;
    DescribeGroupsResponse: groups/error_code;
    DescribeLogDirsResponse: error_code;
    DescribeProducersResponse: topics/partitions/error_code;
    DescribeQuorumResponse: error_code, topics/partitions/error_code;
    DescribeShareGroupOffsetsResponse: groups/error_code, groups/topics/partitions/error_code;
    DescribeTopicPartitionsResponse: topics/error_code;
    DescribeTransactionsResponse: transaction_states/error_code;
    ElectLeadersResponse: error_code, replica_election_results/partition_result/error_code;
    DescribeUserScramCredentialsResponse: error_code, results/error_code;
    EndTxnResponse: error_code;
    FetchResponse: error_code, responses/partitions/error_code;
    FindCoordinatorResponse: error_code, coordinators/error_code;
    HeartbeatResponse: error_code;
    IncrementalAlterConfigsResponse: responses/error_code;
    InitProducerIdResponse: error_code;
    JoinGroupResponse: error_code;
    LeaveGroupResponse: error_code, members/error_code;
    ListConfigResourcesResponse: error_code;
    ListGroupsResponse: error_code;
    ListOffsetsResponse: topics/partitions/error_code;
    ListPartitionReassignmentsResponse: error_code;
    ListTransactionsResponse: error_code;
    MetadataResponse: error_code, topics/error_code, topics/partitions/error_code;
    OffsetCommitResponse: topics/partitions/error_code;
    OffsetDeleteResponse: error_code, topics/partitions/error_code;
    OffsetFetchResponse: error_code, topics/partitions/error_code, groups/error_code, groups/topics/partitions/error_code;
    OffsetForLeaderEpochResponse: topics/partitions/error_code;
    ProduceResponse: responses/partition_responses/error_code;
    SaslAuthenticateResponse: error_code;
    SaslHandshakeResponse: error_code;
    ShareAcknowledgeResponse: error_code, responses/partitions/error_code;
    ShareFetchResponse: error_code, responses/partitions/acknowledge_error_code, responses/partitions/error_code;
    SyncGroupResponse: error_code;
    TxnOffsetCommitResponse: topics/partitions/error_code;
    UnregisterBrokerResponse: error_code;
    UpdateFeaturesResponse: error_code;
    WriteTxnMarkersResponse: markers/topics/partitions/error_code;
}
