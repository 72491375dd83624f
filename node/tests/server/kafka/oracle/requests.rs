//! Requests that several scenarios send.

use super::side::Side;
use crate::kafka::{batch, codecs, record, records_of, topic_name};
use bytes::Bytes;
use kafka_protocol::{
    messages::{
        create_partitions_request::CreatePartitionsTopic,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
        describe_configs_request::DescribeConfigsResource,
        incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
        offset_fetch_request::{
            OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
        },
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
        *,
    },
    protocol::StrBytes,
    records::{Compression, Record},
};

/// Operations of IncrementalAlterConfigs.
pub const SET: i8 = 0;
pub const DELETE: i8 = 1;
pub const APPEND: i8 = 2;
pub const SUBTRACT: i8 = 3;

pub const TOPIC_RESOURCE: i8 = 2;
/// Kafka rolls a segment by the records' timestamps, and a Fetch ends with its segment.
pub const ONE_SEGMENT: (&str, &str) = ("segment.ms", "9223372036854775807");
pub const TIMEOUT_MS: i32 = 30_000;
/// They lie so close that each delta takes one byte, whichever is a batch's base.
pub const TIMESTAMPS: std::ops::Range<i64> = 1000..1060;

pub fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

pub fn metadata(topics: Option<&[&str]>) -> MetadataRequest {
    let named = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    MetadataRequest::default().with_topics(topics.map(|names| names.iter().map(named).collect()))
}

pub fn new_topic(
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
) -> CreatableTopic {
    let configs = configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(configs.collect())
}

pub fn delete_topic(topic: &str) -> DeleteTopicsRequest {
    DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name(topic)])
        .with_timeout_ms(TIMEOUT_MS)
}

pub fn create_partitions(topic: &str, count: i32) -> CreatePartitionsRequest {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(count)
        .with_assignments(None);
    CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(TIMEOUT_MS)
}

pub fn describe_configs(topic: &str, keys: Option<&[&str]>) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic))
        .with_configuration_keys(keys.map(|keys| keys.iter().map(|key| text(key)).collect()));
    DescribeConfigsRequest::default().with_resources(vec![resource])
}

pub fn alter_configs(
    topic: &str,
    changes: &[(&str, i8, Option<&str>)],
) -> IncrementalAlterConfigsRequest {
    let configs = changes.iter().map(|(name, operation, value)| {
        AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(*operation)
            .with_value(value.map(text))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic))
        .with_configs(configs.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

pub fn list_offsets(topic: &str, partition: i32, timestamp: i64, epoch: i32) -> ListOffsetsRequest {
    let wanted = ListOffsetsPartition::default()
        .with_partition_index(partition)
        .with_current_leader_epoch(epoch)
        .with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![wanted]);
    ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic])
}

pub fn delete_records(topic: &str, partition: i32, offset: i64) -> DeleteRecordsRequest {
    let before = DeleteRecordsPartition::default()
        .with_partition_index(partition)
        .with_offset(offset);
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![before]);
    DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(TIMEOUT_MS)
}

pub fn init_producer(transactional_id: Option<&str>) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(transactional_id.map(text))
        .with_transaction_timeout_ms(600_000)
}

/// `kind` is 0 for a group and 1 for a transactional id.
pub fn find_coordinator(kind: i8, key: &str) -> FindCoordinatorRequest {
    FindCoordinatorRequest::default()
        .with_key_type(kind)
        .with_key(text(key))
}

/// From outside the group.
pub fn commit(group: &str, topic: &str, partition: i32, offset: i64) -> OffsetCommitRequest {
    let committed = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![committed]);
    OffsetCommitRequest::default()
        .with_group_id(text(group))
        .with_topics(vec![topic])
}

/// For partitions 0 to 2 of a topic, or for all offsets.
pub fn fetch_offsets(version: i16, group: &str, topic: Option<&str>) -> OffsetFetchRequest {
    let (name, indexes) = (topic.map(topic_name), vec![0, 1, 2]);
    if version < 8 {
        let wanted = OffsetFetchRequestTopic::default().with_partition_indexes(indexes);
        return OffsetFetchRequest::default()
            .with_group_id(text(group))
            .with_topics(name.map(|name| vec![wanted.with_name(name)]));
    }
    let wanted = OffsetFetchRequestTopics::default().with_partition_indexes(indexes);
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(text(group))
        .with_topics(name.map(|name| vec![wanted.with_name(name)]));
    OffsetFetchRequest::default().with_groups(vec![group])
}

pub fn delete_offset(group: &str, topic: &str, partition: i32) -> OffsetDeleteRequest {
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![
            OffsetDeleteRequestPartition::default().with_partition_index(partition),
        ]);
    OffsetDeleteRequest::default()
        .with_group_id(text(group))
        .with_topics(vec![topic])
}

pub fn add_offsets(
    name: &str,
    producer: ProducerId,
    epoch: i16,
    group: &str,
) -> AddOffsetsToTxnRequest {
    AddOffsetsToTxnRequest::default()
        .with_transactional_id(text(name))
        .with_producer_id(producer)
        .with_producer_epoch(epoch)
        .with_group_id(text(group))
}

pub fn commit_in_transaction(
    name: &str,
    producer: ProducerId,
    epoch: i16,
    group: &str,
    topic: &str,
    partition: i32,
    offset: i64,
) -> TxnOffsetCommitRequest {
    let committed = TxnOffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset);
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![committed]);
    TxnOffsetCommitRequest::default()
        .with_transactional_id(text(name))
        .with_group_id(text(group))
        .with_producer_id(producer)
        .with_producer_epoch(epoch)
        .with_topics(vec![topic])
}

pub fn end_transaction(
    name: &str,
    producer: ProducerId,
    epoch: i16,
    commit: bool,
) -> EndTxnRequest {
    EndTxnRequest::default()
        .with_transactional_id(text(name))
        .with_producer_id(producer)
        .with_producer_epoch(epoch)
        .with_committed(commit)
}

/// Null, empty or some letters.
fn some_bytes(side: &Side, most: usize) -> Option<Bytes> {
    let length = side.pick(&[0, 1, most / 4, most / 2, most]);
    (!side.one_in(6)).then(|| vec![side.within(b'a'..=b'z'); length].into())
}

/// Records without a producer. All have keys, and no two batches are equal.
pub fn some_records(side: &Side, count: i32) -> Vec<Record> {
    let one = |_| {
        let mut one = record(side.within(TIMESTAMPS), b"");
        one.key = Some(side.within(0..u32::MAX).to_string().into());
        one.value = some_bytes(side, 120);
        for name in ["h", "imprint.key"].into_iter().filter(|_| side.one_in(5)) {
            one.headers.insert(name.into(), some_bytes(side, 8));
        }
        one
    };
    (0..count).map(one).collect()
}

/// At least half of these batches are compressed, as their first key decides.
pub fn some_batch(side: &Side, records: &[Record]) -> Bytes {
    let codec = match records[0].key.as_ref().and_then(|key| key.last()) {
        Some(b'0' | b'1') => Compression::Gzip,
        Some(b'2') => Compression::Snappy,
        Some(b'3' | b'4') => Compression::Lz4,
        Some(b'5' | b'6') if side.sends_zstd => Compression::Zstd,
        _ => Compression::None,
    };
    codecs::compressed(&batch(records), codec)
}

/// The records of one partition in a Fetch response.
#[derive(Debug)]
#[expect(dead_code, reason = "read through Debug")]
struct Read {
    partition_index: i32,
    first_batch: Option<Batch>,
    later_batches: Vec<Batch>,
    /// Whether the batches after the first respect the partition's limit, and leave no gap.
    is_well_formed: bool,
}

#[derive(Debug)]
#[expect(dead_code, reason = "read through Debug")]
struct Batch {
    bytes: usize,
    codec: Compression,
    max_timestamp: i64,
    records: Vec<Record>,
}

#[derive(Debug)]
#[expect(dead_code, reason = "read through Debug")]
struct Fetched {
    response: FetchResponse,
    read: Vec<Read>,
}

/// Skips the batch that Kafka cuts off at a limit, as clients do.
fn whole_batches(mut bytes: Bytes) -> Vec<Batch> {
    let mut batches = Vec::new();
    while let Some(batch) = codecs::take_batch(&mut bytes) {
        let max_timestamp = i64::from_be_bytes(batch[35..43].try_into().expect("8 bytes"));
        let mut records = records_of(&batch);
        // A marker's value is the coordinator's epoch.
        for marker in records.iter_mut().filter(|record| record.control) {
            marker.value = None;
        }
        batches.push(Batch {
            bytes: batch.len(),
            codec: codecs::codec_of(&batch),
            max_timestamp,
            records,
        });
    }
    batches
}

/// A recorded Produce, in any version but those of transaction version 2.
pub async fn produce(side: &mut Side<'_>, case: &str, request: &ProduceRequest) -> ProduceResponse {
    let versions = match request.transactional_id {
        Some(_) => 3..=11,
        None if side.produces_by_id => 13..=13,
        None => 3..=12,
    };
    produce_at(side, case, versions, request).await
}

pub async fn produce_at(
    side: &mut Side<'_>,
    case: &str,
    versions: std::ops::RangeInclusive<i16>,
    request: &ProduceRequest,
) -> ProduceResponse {
    let mut request = request.clone();
    request.topic_data[0].topic_id = side.topic_id(&request.topic_data[0].name);
    side.step(case, versions, &request).await
}

/// A recorded Fetch of one topic, with its records decoded. It does not wait.
pub async fn fetch(
    side: &mut Side<'_>,
    case: &str,
    version: i16,
    request: FetchRequest,
) -> FetchResponse {
    let mut request = request.with_max_wait_ms(0);
    for topic in request
        .topics
        .iter_mut()
        .filter(|topic| topic.topic_id.is_nil())
    {
        topic.topic_id = side.topic_id(&topic.topic);
    }
    let version = side.usable_version::<FetchRequest>(version);
    let whole = side.wire().await.call(version, &request).await;
    let (mut response, mut read) = (whole.clone(), Vec::new());
    for partition in response
        .responses
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions)
    {
        let mut wanted = request.topics.iter().flat_map(|topic| &topic.partitions);
        let wanted = wanted.find(|wanted| wanted.partition == partition.partition_index);
        let limit = wanted
            .map_or(i32::MAX, |wanted| wanted.partition_max_bytes)
            .min(request.max_bytes);
        let batches = whole_batches(partition.records.take().unwrap_or_default());
        let bytes: usize = batches.iter().map(|batch| batch.bytes).sum();
        let offsets: Vec<i64> = batches
            .iter()
            .flat_map(|batch| &batch.records)
            .map(|one| one.offset)
            .collect();
        // Kafka also lists transactions that have none of these records, which mean nothing to a client.
        if let Some(aborted) = &mut partition.aborted_transactions {
            aborted.retain(|one| {
                let mut records = batches.iter().flat_map(|batch| &batch.records);
                records.any(|read| {
                    read.producer_id == one.producer_id.0 && read.offset >= one.first_offset
                })
            });
        }
        let is_well_formed = (batches.len() < 2 || bytes <= limit as usize)
            && offsets.windows(2).all(|pair| pair[0] + 1 == pair[1]);
        let mut batches = batches.into_iter();
        read.push(Read {
            partition_index: partition.partition_index,
            first_batch: batches.next(),
            later_batches: batches.collect(),
            is_well_formed,
        });
    }
    side.record(case, version, &request, &Fetched { response, read });
    whole
}
