//! Kafka's requests, responses and record batches.

use bytes::Bytes;
use imprint_proto::batch::{StampedBatch, user_headers};
use imprint_proto::compaction::Rewriter;
use imprint_proto::kafka::{
    FetchedLimits, ImportOptions, RecordBatch, fetched_batches, render, requests, responses,
    verbatim,
};
use imprint_proto::limits::BatchLimits;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, Request};
use std::sync::LazyLock;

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
    macro_rules! recode {
        ($($request:ident)*) => {$(
            if header.request_api_key == $request::KEY {
                let request = $request::decode(&mut bytes, version).ok()?;
                request.encode(&mut out, version).ok()?;
            }
        )*};
    }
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
        AlterShareGroupOffsetsRequest DeleteShareGroupOffsetsRequest ShareFetchRequest ShareAcknowledgeRequest
    }
    Some(out)
}

/// Otherwise no damage would get past the header.
fn with_length_and_crc(input: &[u8]) -> Vec<u8> {
    let mut bytes = input.to_vec();
    if bytes.len() >= 21 {
        let (length, crc) = (bytes.len() as u32 - 12, crc32c::crc32c(&bytes[21..]));
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    bytes
}

/// What is admitted passes a follower's check, and is stored the same after a fetch and another produce.
pub fn records(input: &[u8]) {
    let bytes = with_length_and_crc(input);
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

/// The first byte selects the API and version. Decodes a response that passes the check, and encodes it again.
pub fn response(input: &[u8]) -> Option<Vec<u8>> {
    static KINDS: LazyLock<Vec<(ApiKey, i16, Vec<u8>)>> = LazyLock::new(responses::specimens);
    let (kind, input) = input.split_first()?;
    let (key, version, _) = KINDS[usize::from(*kind) % KINDS.len()];
    responses::check(key, version, input).ok()?;
    let (mut bytes, mut out, header_version) = (
        Bytes::copy_from_slice(input),
        vec![*kind],
        key.response_header_version(version),
    );
    ResponseHeader::decode(&mut bytes, header_version)
        .ok()?
        .encode(&mut out, header_version)
        .ok()?;
    macro_rules! recode {
        ($($request:ident)*) => {$(
            if key as i16 == $request::KEY {
                <$request as Request>::Response::decode(&mut bytes, version).ok()?.encode(&mut out, version).ok()?;
            }
        )*};
    }
    recode! {
        ApiVersionsRequest SaslHandshakeRequest SaslAuthenticateRequest MetadataRequest FetchRequest ListOffsetsRequest
        ListGroupsRequest OffsetFetchRequest DescribeGroupsRequest ConsumerGroupDescribeRequest DescribeConfigsRequest
        DescribeAclsRequest DescribeLogDirsRequest DescribeProducersRequest ListTransactionsRequest DescribeShareGroupOffsetsRequest
    }
    Some(out)
}

/// What a mirror stores of a fetched batch passes a follower's check, and a consumer gets the same records from it, also after
/// a rewrite.
pub fn fetched(input: &[u8]) {
    let limits = FetchedLimits::new(LIMIT, 4 * LIMIT);
    let records_of = |bytes: Vec<u8>, limits| {
        let mut records = Vec::new();
        for batch in fetched_batches(bytes.into()) {
            batch
                .ok()?
                .for_each_record(limits, |record| {
                    records.push((record.offset, record.digest))
                })
                .ok()?;
        }
        Some(records)
    };
    let bytes = with_length_and_crc(input);
    let Some(Ok(batch)) = fetched_batches(bytes.clone().into()).next() else {
        return;
    };
    let offsets = batch.offsets();
    for next in [
        offsets.start.saturating_sub(3),
        offsets.start,
        offsets.start + 1,
    ] {
        let Ok(stored) = batch.store(next, limits) else {
            return;
        };
        let mut expected = records_of(bytes.clone(), limits).unwrap();
        expected.retain(|(offset, _)| *offset >= next);
        let (mut rewriter, mut rewritten) = (Rewriter::new(0, next), Vec::new());
        for batch in &stored {
            StampedBatch::verify(batch.to_contiguous(), 0).unwrap();
            rewriter
                .filter(batch, |record| record.offset % 2 == 0, &mut rewritten)
                .unwrap();
        }
        for batches in [stored, rewritten] {
            let (mut whole, mut expanded) = (Vec::new(), Vec::new());
            for batch in &batches {
                batch
                    .expand(0)
                    .for_each(|piece| render(&piece.unwrap(), 0, &mut expanded));
                match verbatim(batch, 0, i16::MAX).unwrap() {
                    Some(served) => whole.extend([&served.header[..], &served.records].concat()),
                    None => batch
                        .expand(0)
                        .for_each(|piece| render(&piece.unwrap(), 0, &mut whole)),
                }
            }
            for served in [whole, expanded] {
                assert_eq!(
                    records_of(served, FetchedLimits::new(u64::MAX, u64::MAX)).as_ref(),
                    Some(&expected)
                );
            }
            expected.retain(|(offset, _)| offset % 2 == 0);
        }
    }
}
