//! Kafka record batches in every codec, made and read without the product's code, and the requests that carry them.

use imprint_corpus::eventually;
use std::io::{self, Read, Write};

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{FetchRequest, ProduceRequest, TopicName};
use kafka_protocol::protocol::{Decodable, Request};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, RecordSet,
    TimestampType,
};

use crate::cluster::Cluster;
use crate::fixture::kafka_group;

/// By their names in `compression.type`.
pub const CODECS: [(&str, Compression); 5] = [
    ("none", Compression::None),
    ("gzip", Compression::Gzip),
    ("snappy", Compression::Snappy),
    ("lz4", Compression::Lz4),
    ("zstd", Compression::Zstd),
];
/// Java frames snappy blocks, after a header of 16 bytes that starts with this.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";

/// The record at `index` of a batch that is not idempotent, without a key or headers.
pub fn record(index: i32, timestamp_ms: i64, value: impl Into<Bytes>) -> Record {
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: index.into(),
        sequence: index - 1,
        timestamp: timestamp_ms,
        key: None,
        value: Some(value.into()),
        headers: Default::default(),
    }
}

/// One batch.
pub fn encode(records: &[Record], compression: Compression) -> Bytes {
    let (mut batch, version) = (BytesMut::new(), 2);
    let options = RecordEncodeOptions {
        version,
        compression,
    };
    let compressor = |plain: &mut BytesMut, out: &mut BytesMut, codec| {
        out.extend_from_slice(&compress(plain, codec)?);
        Ok(())
    };
    RecordBatchEncoder::encode_with_custom_compression(
        &mut batch,
        records,
        &options,
        Some(compressor),
    )
    .expect("valid records");
    batch.freeze()
}

/// Each batch's bytes and records. Skips a last one that a fetch's limit has cut off.
pub fn decode(mut batches: Bytes) -> Result<Vec<(Bytes, RecordSet)>, String> {
    let decompressor = |bytes: &mut Bytes, codec| Ok(Bytes::from(decompress(bytes, codec)?));
    let mut decoded = Vec::new();
    while batches.has_remaining() {
        let length = batches.get(8..12).map(|mut length| length.get_u32());
        if !decoded.is_empty() && length.is_none_or(|length| 12 + length as usize > batches.len()) {
            break;
        }
        let from = batches.clone();
        let set =
            RecordBatchDecoder::decode_with_custom_compression(&mut batches, Some(decompressor));
        let set = set.map_err(|error| error.to_string())?;
        decoded.push((from.slice(..from.len() - batches.len()), set));
    }
    Ok(decoded)
}

pub fn compress(plain: &[u8], codec: Compression) -> io::Result<Vec<u8>> {
    match codec {
        Compression::None => Ok(plain.to_vec()),
        Compression::Gzip => {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(plain)?;
            encoder.finish()
        }
        Compression::Snappy => Ok(snap::raw::Encoder::new().compress_vec(plain)?),
        Compression::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(plain)?;
            Ok(encoder.finish()?)
        }
        Compression::Zstd => zstd::bulk::compress(plain, 1),
    }
}

fn decompress(bytes: &[u8], codec: Compression) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    match codec {
        Compression::None => plain = bytes.to_vec(),
        Compression::Gzip => _ = flate2::read::GzDecoder::new(bytes).read_to_end(&mut plain)?,
        Compression::Snappy if bytes.starts_with(XERIAL_MAGIC) => {
            let mut rest = &bytes[16..];
            while rest.has_remaining() {
                let length = rest.get_u32() as usize;
                plain.extend(snap::raw::Decoder::new().decompress_vec(&rest[..length])?);
                rest.advance(length);
            }
        }
        Compression::Snappy => plain = snap::raw::Decoder::new().decompress_vec(bytes)?,
        Compression::Lz4 => {
            _ = lz4_flex::frame::FrameDecoder::new(bytes).read_to_end(&mut plain)?
        }
        Compression::Zstd => plain = zstd::decode_all(bytes)?,
    }
    Ok(plain)
}

/// Sends one request on a new connection.
pub fn call<R: Request>(cluster: &Cluster, node: u64, version: i16, request: &R) -> R::Response {
    // The headers of a flexible version end with a count of tagged fields, which is 0.
    let tags = usize::from(R::header_version(version) > 1);
    let mut body = vec![0; tags];
    request
        .encode(&mut body, version)
        .expect("fields of this version");
    let response = kafka_group::request(cluster, node, [R::KEY, version], &body);
    R::Response::decode(&mut response.slice(tags..), version).expect("a response")
}

/// Appends a batch to partition 0.
pub async fn produce(cluster: &Cluster, topic: &str, batch: Bytes) {
    let data = TopicProduceData::default()
        .with_name(TopicName(topic.to_owned().into()))
        .with_partition_data(vec![
            PartitionProduceData::default().with_records(Some(batch)),
        ]);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![data]);
    eventually!(
        "the leader stores the batch",
        call(cluster, cluster.leader_of(topic).await, 8, &request),
        |response| response.responses[0].partition_responses[0].error_code == 0
    )
    .await;
}

/// The batches of partition 0 below `end`, as the node's own replica serves them.
pub async fn fetch(
    cluster: &Cluster,
    node: u64,
    topic: &str,
    end: usize,
) -> Vec<(Bytes, RecordSet)> {
    let (mut batches, mut next) = (Vec::new(), 0);
    eventually!("the replica serves all records", {
        for (bytes, set) in fetch_once(cluster, node, topic, next).unwrap_or_default() {
            next = set.records.last().expect("no batch is empty").offset + 1;
            batches.push((bytes, set));
        }
        eventually::check(next as usize, |next| *next >= end)
    })
    .await;
    batches
}

/// One fetch from the node's own replica of partition 0.
pub fn fetch_once(
    cluster: &Cluster,
    node: u64,
    topic: &str,
    offset: i64,
) -> Result<Vec<(Bytes, RecordSet)>, ResponseError> {
    let partition = FetchPartition::default()
        .with_fetch_offset(offset)
        .with_partition_max_bytes(16 << 20);
    let wanted = FetchTopic::default()
        .with_topic(TopicName(topic.to_owned().into()))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_min_bytes(1)
        .with_max_wait_ms(500)
        .with_topics(vec![wanted]);
    let mut response = call(cluster, node, 11, &request);
    let data = response.responses.remove(0).partitions.remove(0);
    match ResponseError::try_from_code(data.error_code) {
        Some(error) => Err(error),
        None => Ok(decode(data.records.unwrap_or_default()).expect("valid batches")),
    }
}
