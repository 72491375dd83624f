//! The table of handlers, and ApiVersions, which advertises it. The versions are those of [`requests::versions`].

mod outcome;

use super::{Call, connection::Closed, fetch, fetch_frame, produce, share};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use imprint_node_core::Pipeline;
use imprint_proto::kafka::requests::{self, RequestError};
use kafka_protocol::{
    ResponseError,
    messages::{
        ApiKey, ApiVersionsRequest, ApiVersionsResponse, api_versions_response::ApiVersion,
    },
    protocol::{Decodable, Encodable, HeaderVersion},
};
use outcome::Outcome;
use tokio::time::Instant;

/// The bytes to write for a request, in pieces; none for `acks=0`.
pub(super) type Frame = Vec<Bytes>;
pub(super) type Reply = BoxFuture<'static, Result<Frame, Closed>>;

macro_rules! handlers {
    ($($key:ident => $($handler:ident)::+,)*) => {
        const SERVED: &[ApiKey] = &[ApiKey::Produce, ApiKey::Fetch, ApiKey::ShareFetch, $(ApiKey::$key,)*];

        /// Decodes a checked request. Its handler runs when the reply is awaited.
        pub(super) fn dispatch(key: ApiKey, call: Call, correlation_id: i32, body: Bytes) -> Result<Reply, Closed> {
            let (version, started) = (call.version, Instant::now());
            match key {
                $(ApiKey::$key => {
                    let request = decode(body, version)?;
                    Ok(Box::pin(async move {
                        let response = Box::pin(super::$($handler)::+(&call, request)).await;
                        outcome::count(&call, key, response.first_error(), started);
                        encode(&response, version, correlation_id)
                    }))
                })*
                ApiKey::Fetch => {
                    let request = decode(body, version)?;
                    Ok(Box::pin(async move {
                        let fetched = fetch::fetch(&call, request).await;
                        outcome::count(&call, key, fetched.response.first_error(), started);
                        fetch_frame::encode(fetched, version, correlation_id)
                    }))
                }
                ApiKey::ShareFetch => {
                    let request = decode(body, version)?;
                    Ok(Box::pin(async move {
                        let fetched = share::fetch(&call, request).await;
                        outcome::count(&call, key, fetched.response.first_error(), started);
                        share::encode(fetched, correlation_id)
                    }))
                }
                _ => refuse(RequestError::Unsupported { key: key as i16, version, correlation_id }),
            }
        }
    };
}

handlers! {
    ApiVersions => api::api_versions,
    SaslHandshake => sasl::handshake,
    SaslAuthenticate => sasl::authenticate,
    DescribeAcls => acls::describe,
    CreateAcls => acls::create,
    DeleteAcls => acls::delete,
    DescribeUserScramCredentials => credentials::describe,
    AlterUserScramCredentials => credentials::alter,
    DescribeClientQuotas => quotas::describe,
    AlterClientQuotas => quotas::alter,
    Metadata => cluster::metadata,
    DescribeCluster => cluster::describe,
    FindCoordinator => groups::find_coordinator,
    JoinGroup => groups::join,
    SyncGroup => groups::sync,
    Heartbeat => groups::heartbeat,
    LeaveGroup => groups::leave,
    ConsumerGroupHeartbeat => groups::consumer::heartbeat,
    ConsumerGroupDescribe => groups::consumer::describe,
    ShareGroupHeartbeat => groups::share::heartbeat,
    ShareGroupDescribe => groups::share::describe,
    ShareAcknowledge => share::acknowledge,
    DescribeShareGroupOffsets => groups::share_offsets::describe,
    AlterShareGroupOffsets => groups::share_offsets::alter,
    DeleteShareGroupOffsets => groups::share_offsets::delete,
    OffsetCommit => groups::commit_offsets,
    OffsetFetch => groups::fetch_offsets,
    OffsetDelete => groups::delete_offsets,
    ListGroups => groups::list,
    DescribeGroups => groups::describe,
    DeleteGroups => groups::delete,
    CreateTopics => admin::create_topics,
    DeleteTopics => admin::delete_topics,
    CreatePartitions => admin::create_partitions,
    DeleteRecords => admin::delete_records,
    DescribeTopicPartitions => admin::describe_topic_partitions,
    AlterPartitionReassignments => admin::reassign::alter,
    ListPartitionReassignments => admin::reassign::list,
    UnregisterBroker => admin::reassign::unregister,
    ElectLeaders => admin::elect_leaders,
    DescribeLogDirs => admin::log_dirs::describe,
    AlterReplicaLogDirs => admin::log_dirs::alter,
    DescribeQuorum => admin::describe_quorum,
    UpdateFeatures => admin::features::update,
    WriteTxnMarkers => admin::write_txn_markers,
    DescribeConfigs => admin::describe_configs,
    AlterConfigs => admin::alter_configs,
    IncrementalAlterConfigs => admin::incremental_alter_configs,
    ListConfigResources => admin::list_config_resources,
    ListOffsets => offsets::list,
    OffsetForLeaderEpoch => offsets::for_leader_epoch,
    InitProducerId => produce::init_producer_id,
    AddPartitionsToTxn => transactions::add_partitions,
    AddOffsetsToTxn => transactions::add_offsets,
    TxnOffsetCommit => transactions::commit_offsets,
    EndTxn => transactions::end,
    ListTransactions => transactions::list,
    DescribeTransactions => transactions::describe,
    DescribeProducers => transactions::describe_producers,
}

/// Decodes a checked Produce request and proposes its batches.
pub(super) async fn pipelined(
    call: Call,
    pipeline: &mut Pipeline,
    correlation_id: i32,
    body: Bytes,
) -> Result<Reply, Closed> {
    let (request, started) = (decode(body, call.version)?, Instant::now());
    let submitted = produce::submit(&call, pipeline, request).await;
    Ok(Box::pin(async move {
        let acks = submitted.acks;
        let response = submitted.response(&call).await;
        let error = response.first_error();
        outcome::count(&call, ApiKey::Produce, error, started);
        if acks != 0 {
            return encode(&response, call.version, correlation_id);
        }
        // Without a response, only a disconnect makes the client refresh its metadata.
        if error.is_some() {
            call.disconnect();
        }
        Ok(Frame::new())
    }))
}

/// Only an ApiVersions that is too new gets an answer, in version 0, which every client reads.
pub(super) fn refuse(error: RequestError) -> Result<Reply, Closed> {
    match error {
        RequestError::Unsupported {
            key,
            correlation_id,
            ..
        } if key == ApiKey::ApiVersions as i16 => {
            let response = advertised().with_error_code(ResponseError::UnsupportedVersion.code());
            Ok(Box::pin(std::future::ready(encode(
                &response,
                0,
                correlation_id,
            ))))
        }
        error => Err(error.into()),
    }
}

async fn api_versions(call: &Call, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let name = request.client_software_name.as_str();
    if !name.is_empty() {
        let software = format!(
            "{name:.100}/{:.100}",
            request.client_software_version.as_str()
        );
        call.connection.note_software(&software);
    }
    super::admin::features::with_features(call, advertised())
}

pub(super) fn advertised() -> ApiVersionsResponse {
    let entry = |key: &ApiKey| {
        let (min, max) = requests::versions(*key)?.into_inner();
        // Older librdkafka silently stops compressing unless Produce 0 is listed.
        let min = if *key == ApiKey::Produce { 0 } else { min };
        Some(
            ApiVersion::default()
                .with_api_key(*key as i16)
                .with_min_version(min)
                .with_max_version(max),
        )
    };
    let mut apis: Vec<_> = SERVED.iter().filter_map(entry).collect();
    apis.sort_by_key(|api| api.api_key);
    ApiVersionsResponse::default().with_api_keys(apis)
}

/// `body` must have passed [`requests::check`].
pub(super) fn decode<R: Decodable>(mut body: Bytes, version: i16) -> Result<R, RequestError> {
    R::decode(&mut body, version).map_err(|_| RequestError::Malformed)
}

/// A response with its size and header.
pub(super) fn encode<R: Encodable + HeaderVersion>(
    response: &R,
    version: i16,
    correlation_id: i32,
) -> Result<Frame, Closed> {
    let encoded = response.compute_size(version).and_then(|size| {
        let tagged_fields = usize::from(R::header_version(version) >= 1);
        let mut out = BytesMut::with_capacity(8 + tagged_fields + size);
        out.put_u32((4 + tagged_fields + size) as u32);
        out.put_i32(correlation_id);
        out.put_bytes(0, tagged_fields);
        response
            .encode(&mut out, version)
            .map(|()| vec![out.freeze()])
    });
    encoded.map_err(|error| {
        Closed::Encoding(format!(
            "{} version {version}: {error}",
            std::any::type_name::<R>()
        ))
    })
}
