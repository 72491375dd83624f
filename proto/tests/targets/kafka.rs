//! Kafka's requests and record batches.

use bytes::Bytes;
use imprint_proto::batch::{StampedBatch, user_headers};
use imprint_proto::kafka::share_offsets::WithLags;
use imprint_proto::kafka::{ImportOptions, RecordBatch, render, requests, share::V2};
use imprint_proto::limits::BatchLimits;
use kafka_protocol::messages::{self, *};
use kafka_protocol::protocol::{Decodable, Encodable, Request};

pub const LIMIT: u64 = 1 << 16;

/// Decodes a request that passes the check, and encodes it again.
pub fn request(input: &[u8]) -> Option<Vec<u8>> {
    let checked = requests::check(input).ok()?;
    let (mut bytes, mut out) = (Bytes::copy_from_slice(input), Vec::new());
    let (version, header_version) = (
        checked.version,
        checked.key.request_header_version(checked.version),
    );
    let header = RequestHeader::decode(&mut bytes, header_version).ok()?;
    header.encode(&mut out, header_version).ok()?;
    type ShareFetchRequest = V2<messages::ShareFetchRequest>;
    type ShareAcknowledgeRequest = V2<messages::ShareAcknowledgeRequest>;
    type DescribeShareGroupOffsetsRequest = WithLags<messages::DescribeShareGroupOffsetsRequest>;
    macro_rules! recode {
        ($($request:ident)*) => {$(
            if header.request_api_key == $request::KEY {
                let request = $request::decode(&mut bytes, version).ok()?;
                request.encode(&mut out, version).ok()?;
            }
        )*};
    }
    recode! { ShareFetchRequest ShareAcknowledgeRequest }
    recode! {
        ApiVersionsRequest MetadataRequest DescribeClusterRequest FindCoordinatorRequest ProduceRequest FetchRequest
        ListOffsetsRequest OffsetForLeaderEpochRequest InitProducerIdRequest JoinGroupRequest SyncGroupRequest
        HeartbeatRequest LeaveGroupRequest OffsetCommitRequest OffsetFetchRequest ListGroupsRequest
        DescribeGroupsRequest DeleteGroupsRequest OffsetDeleteRequest CreateTopicsRequest DeleteTopicsRequest
        DeleteRecordsRequest DescribeConfigsRequest AlterConfigsRequest IncrementalAlterConfigsRequest
        CreatePartitionsRequest AddPartitionsToTxnRequest AddOffsetsToTxnRequest TxnOffsetCommitRequest EndTxnRequest
        ListTransactionsRequest DescribeTransactionsRequest DescribeProducersRequest SaslHandshakeRequest
        SaslAuthenticateRequest DescribeAclsRequest CreateAclsRequest DeleteAclsRequest ConsumerGroupHeartbeatRequest
        ConsumerGroupDescribeRequest AlterPartitionReassignmentsRequest ListPartitionReassignmentsRequest
        AlterReplicaLogDirsRequest UnregisterBrokerRequest
        ElectLeadersRequest DescribeLogDirsRequest DescribeTopicPartitionsRequest DescribeQuorumRequest
        UpdateFeaturesRequest DescribeUserScramCredentialsRequest AlterUserScramCredentialsRequest
        DescribeClientQuotasRequest AlterClientQuotasRequest WriteTxnMarkersRequest ListConfigResourcesRequest
        ShareGroupHeartbeatRequest ShareGroupDescribeRequest DescribeShareGroupOffsetsRequest
        AlterShareGroupOffsetsRequest DeleteShareGroupOffsetsRequest
    }
    Some(out)
}

/// What is admitted passes a follower's check, and is stored the same after a fetch and another produce.
pub fn records(input: &[u8]) {
    let mut bytes = input.to_vec();
    if bytes.len() >= 21 {
        // Otherwise no damage would get past the header.
        let (length, crc) = (bytes.len() as u32 - 12, crc32c::crc32c(&bytes[21..]));
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    let _ = RecordBatch::parse(&Bytes::copy_from_slice(input));
    let Some(stored) = store(bytes) else { return };
    assert!(stored.len() <= LIMIT);
    StampedBatch::verify(stored.to_contiguous(), 3).unwrap();
    for frame in stored.frames() {
        assert!(user_headers::iter(frame.user_headers).all(|header| header.is_ok()));
    }
    let mut rendered = Vec::new();
    render(&stored, 0, &mut rendered);
    assert_eq!(store(rendered), Some(stored));
}

fn store(bytes: Vec<u8>) -> Option<StampedBatch> {
    let limits = BatchLimits {
        max_batch_bytes: LIMIT,
        ..BatchLimits::default()
    };
    let admitted = RecordBatch::parse(&bytes.into())
        .ok()?
        .admit(&ImportOptions::new(3, limits));
    admitted.ok()?.stamp(0, 0).ok()
}
