//! The brokers of the scripted Kafka source. They answer what a link asks, from the state that `script` changes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::{Buf, Bytes};
use imprint_raft::seams::{BoxStream, Net};
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use uuid::Uuid;

use super::BROKERS;
use super::log::Log;
use crate::workload::sleep;
use crate::world::{Host, Interface, KAFKA_PORT, Millis, Rng, now};

const COORDINATOR: Host = BROKERS[1];
/// The replica id of an ordinary client. Any other is told the end of the log, not the high watermark.
const CONSUMER: i32 = -1;
const TOPIC_RESOURCE: i8 = 2;
const MIN_IN_SYNC: &str = "min.insync.replicas";

pub struct Topic {
    pub id: u128,
    pub configs: Vec<(&'static str, String)>,
    pub logs: Vec<Log>,
}

pub struct Source {
    /// The other brokers close each connection.
    pub running: Vec<Host>,
    pub topics: BTreeMap<&'static str, Topic>,
    /// By group, topic and partition. A group whose name ends in `queue` is a share group.
    pub offsets: BTreeMap<(&'static str, &'static str, i32), u64>,
    /// Some fetches get a throttled, empty response.
    pub has_quota: bool,
    /// It has the versions of Kafka 2.6, and so no topic ids.
    pub is_old: bool,
    /// Until then, some responses are cut short.
    pub garbles_until: Millis,
    pub rng: Rng,
}

pub type SharedSource = Rc<RefCell<Source>>;

fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

impl Source {
    /// By the topic's id, or without one by its name.
    fn led(
        &self,
        broker: Host,
        (name, id): (&str, Uuid),
        index: i32,
        epoch: i32,
    ) -> Result<&Log, ResponseError> {
        let topic = self.topics.iter().find(|(known, topic)| {
            if id.is_nil() {
                **known == name
            } else {
                topic.id == id.as_u128()
            }
        });
        let log = topic.and_then(|(_, topic)| topic.logs.get(index as usize));
        match log.ok_or(if id.is_nil() {
            UnknownTopicOrPartition
        } else {
            UnknownTopicId
        })? {
            log if epoch < log.epoch => Err(FencedLeaderEpoch),
            log if epoch > log.epoch => Err(UnknownLeaderEpoch),
            log if log.leader != broker => Err(NotLeaderOrFollower),
            log => Ok(log),
        }
    }

    fn versions(&self) -> ApiVersionsResponse {
        let pick = |old, new| if self.is_old { old } else { new };
        let known = [
            (ApiKey::Metadata, pick(9, 13)),
            (ApiKey::Fetch, pick(11, 18)),
            (ApiKey::OffsetFetch, pick(7, 10)),
            (ApiKey::ListGroups, pick(4, 5)),
            (ApiKey::ListOffsets, 5),
            (ApiKey::DescribeConfigs, 2),
            (ApiKey::ApiVersions, 0),
            (ApiKey::DescribeShareGroupOffsets, 0),
        ];
        let api = |(key, max)| {
            api_versions_response::ApiVersion::default()
                .with_api_key(key as i16)
                .with_max_version(max)
        };
        ApiVersionsResponse::default().with_api_keys(known.map(api).into())
    }

    fn metadata(&self) -> MetadataResponse {
        use metadata_response::*;
        let id = |host: Host| BrokerId(host.0 as i32);
        let broker = |host| {
            MetadataResponseBroker::default()
                .with_node_id(id(host))
                .with_host(text(&host.to_string()))
                .with_port(KAFKA_PORT.into())
        };
        let topics = self.topics.iter().map(|(name, topic)| {
            let partition = |(index, log): (i32, &Log)| {
                let is_led = self.running.contains(&log.leader);
                MetadataResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(if is_led { 0 } else { LeaderNotAvailable.code() })
                    .with_leader_id(if is_led { id(log.leader) } else { BrokerId(-1) })
                    .with_leader_epoch(log.epoch)
                    .with_replica_nodes(log.replicas.all.iter().copied().map(id).collect())
                    .with_isr_nodes(log.replicas.in_sync().into_iter().map(id).collect())
            };
            MetadataResponseTopic::default()
                .with_name(Some(TopicName(text(name))))
                .with_topic_id(Uuid::from_u128(if self.is_old { 0 } else { topic.id }))
                .with_partitions((0..).zip(&topic.logs).map(partition).collect())
        });
        MetadataResponse::default()
            .with_cluster_id(Some(text("scripted")))
            .with_brokers(self.running.iter().copied().map(broker).collect())
            .with_topics(topics.collect())
    }

    fn list_offsets(&self, broker: Host, request: ListOffsetsRequest) -> ListOffsetsResponse {
        use list_offsets_response::*;
        let topics = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|one| {
                let response = ListOffsetsPartitionResponse::default()
                    .with_partition_index(one.partition_index);
                match self.led(
                    broker,
                    (&topic.name, Uuid::nil()),
                    one.partition_index,
                    one.current_leader_epoch,
                ) {
                    Ok(log) => response.with_offset(match (one.timestamp, request.replica_id.0) {
                        (-2, _) => log.start,
                        (_, CONSUMER) => log.high_watermark(),
                        _ => log.end,
                    } as i64),
                    Err(error) => response.with_error_code(error.code()),
                }
            });
            ListOffsetsTopicResponse::default()
                .with_partitions(partitions.collect())
                .with_name(topic.name)
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    }

    fn fetch(&self, broker: Host, request: &FetchRequest) -> FetchResponse {
        use fetch_response::*;
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|one| {
                let (data, offset) = (
                    PartitionData::default().with_partition_index(one.partition),
                    one.fetch_offset as u64,
                );
                let log = match self.led(
                    broker,
                    (&topic.topic, topic.topic_id),
                    one.partition,
                    one.current_leader_epoch,
                ) {
                    Ok(log) if (log.start..=log.end).contains(&offset) => log,
                    other => {
                        return data
                            .with_error_code(other.err().unwrap_or(OffsetOutOfRange).code());
                    }
                };
                // An empty response proves no gap.
                let is_throttled = log.throttled_from.is_some_and(|from| offset >= from);
                let (records, aborted) = if is_throttled || self.rng.one_in(10) {
                    Default::default()
                } else {
                    log.read(offset, self.rng.pick(&[100, 700, 20_000]))
                };
                let aborted = aborted.into_iter().map(|(id, first)| {
                    AbortedTransaction::default()
                        .with_producer_id(id.into())
                        .with_first_offset(first as i64)
                });
                data.with_log_start_offset(log.start as i64)
                    .with_last_stable_offset(log.stable() as i64)
                    .with_high_watermark(log.high_watermark() as i64)
                    .with_aborted_transactions(Some(aborted.collect()))
                    .with_records(Some(records.into()))
            });
            FetchableTopicResponse::default()
                .with_topic(topic.topic.clone())
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions.collect())
        });
        FetchResponse::default().with_responses(topics.collect())
    }

    /// A broker has no configs.
    fn configs(&self, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
        use describe_configs_response::*;
        let config = |name: &str, value: &str, is_own| {
            DescribeConfigsResourceResult::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
                .with_config_source(if is_own { 1 } else { 5 })
        };
        let results = request.resources.into_iter().map(|wanted| {
            let topic = self.topics.get(wanted.resource_name.as_str());
            let result = DescribeConfigsResult::default()
                .with_resource_type(wanted.resource_type)
                .with_resource_name(wanted.resource_name);
            match topic {
                _ if wanted.resource_type != TOPIC_RESOURCE => result,
                None => result.with_error_code(UnknownTopicOrPartition.code()),
                Some(topic) => {
                    let least = topic.logs[0].replicas.least_in_sync.to_string();
                    let own = topic
                        .configs
                        .iter()
                        .filter(|(name, _)| *name != MIN_IN_SYNC);
                    let own = own.map(|(name, value)| config(name, value, true));
                    result.with_configs(own.chain([config(MIN_IN_SYNC, &least, false)]).collect())
                }
            }
        });
        DescribeConfigsResponse::default().with_results(results.collect())
    }

    fn groups(&self, broker: Host) -> ListGroupsResponse {
        let listed = |name: &str| {
            list_groups_response::ListedGroup::default()
                .with_group_id(GroupId(text(name)))
                .with_group_state(text("Empty"))
                .with_group_type(text(if name.ends_with("queue") { "share" } else { "" }))
        };
        let names = BTreeSet::from_iter(
            self.offsets
                .keys()
                .map(|at| at.0)
                .filter(|_| broker == COORDINATOR),
        );
        ListGroupsResponse::default().with_groups(names.into_iter().map(listed).collect())
    }

    fn offsets_of<T>(&self, group: &str, entry: impl Fn(TopicName, i32, i64) -> T) -> Vec<T> {
        let own = self.offsets.iter().filter(|(at, _)| at.0 == group);
        own.map(|(at, offset)| entry(TopicName(text(at.1)), at.2, *offset as i64))
            .collect()
    }

    fn offsets(&self, broker: Host, request: OffsetFetchRequest) -> OffsetFetchResponse {
        use offset_fetch_response::*;
        let code = if broker == COORDINATOR {
            0
        } else {
            NotCoordinator.code()
        };
        if self.is_old {
            let topics = self.offsets_of(&request.group_id, |topic, index, offset| {
                let partition = OffsetFetchResponsePartition::default()
                    .with_partition_index(index)
                    .with_committed_offset(offset);
                OffsetFetchResponseTopic::default()
                    .with_name(topic)
                    .with_partitions(vec![partition])
            });
            return OffsetFetchResponse::default()
                .with_error_code(code)
                .with_topics(topics);
        }
        let groups = request.groups.into_iter().map(|group| {
            let topics = self.offsets_of(&group.group_id, |topic, index, offset| {
                let partition = OffsetFetchResponsePartitions::default()
                    .with_partition_index(index)
                    .with_committed_offset(offset);
                OffsetFetchResponseTopics::default()
                    .with_name(topic)
                    .with_partitions(vec![partition])
            });
            OffsetFetchResponseGroup::default()
                .with_group_id(group.group_id)
                .with_error_code(code)
                .with_topics(topics)
        });
        OffsetFetchResponse::default().with_groups(groups.collect())
    }

    fn share_offsets(
        &self,
        request: DescribeShareGroupOffsetsRequest,
    ) -> DescribeShareGroupOffsetsResponse {
        use describe_share_group_offsets_response::*;
        let groups = request.groups.into_iter().map(|group| {
            let topics = self.offsets_of(&group.group_id, |topic, index, offset| {
                let partition = DescribeShareGroupOffsetsResponsePartition::default()
                    .with_partition_index(index)
                    .with_start_offset(offset);
                DescribeShareGroupOffsetsResponseTopic::default()
                    .with_topic_name(topic)
                    .with_partitions(vec![partition])
            });
            DescribeShareGroupOffsetsResponseGroup::default()
                .with_group_id(group.group_id)
                .with_topics(topics)
        });
        DescribeShareGroupOffsetsResponse::default().with_groups(groups.collect())
    }
}

pub async fn serve(source: SharedSource, interface: Interface) {
    let mut listener = interface
        .listen(&format!("{}:{KAFKA_PORT}", interface.host))
        .await
        .expect("a free port");
    while let Ok((stream, _)) = listener.accept().await {
        tracing::debug!("{} accepts a connection", interface.host);
        tokio::task::spawn_local(converse(Rc::clone(&source), interface.host, stream));
    }
}

async fn converse(
    source: SharedSource,
    broker: Host,
    mut stream: BoxStream,
) -> std::io::Result<()> {
    loop {
        let mut frame = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut frame).await?;
        let mut response = respond(&source, broker, frame.into()).await;
        if !source.borrow().running.contains(&broker) {
            return Ok(());
        }
        let (garbles, rng) = (
            now() < source.borrow().garbles_until,
            source.borrow().rng.clone(),
        );
        if garbles && rng.one_in(2) {
            response.truncate(rng.index(response.len()));
        }
        stream
            .write_all(&[&(response.len() as u32).to_be_bytes()[..], &response].concat())
            .await?;
    }
}

fn encode<R: Encodable + HeaderVersion>(header: &RequestHeader, response: &R) -> Vec<u8> {
    let (mut out, version) = (Vec::new(), header.request_api_version);
    let head = ResponseHeader::default().with_correlation_id(header.correlation_id);
    head.encode(&mut out, R::header_version(version))
        .and_then(|()| response.encode(&mut out, version))
        .expect("fields of this version");
    out
}

async fn respond(source: &SharedSource, broker: Host, mut frame: Bytes) -> Vec<u8> {
    let (key, version) = (
        ApiKey::try_from((&frame[..]).get_i16()).expect("a known key"),
        (&frame[2..]).get_i16(),
    );
    let header = &RequestHeader::decode(&mut frame, key.request_header_version(version))
        .expect("a valid header");
    tracing::debug!("{broker} is asked {key:?}");
    if key == ApiKey::Fetch {
        let request = FetchRequest::decode(&mut frame, version).expect("a valid request");
        if source.borrow().has_quota && source.borrow().rng.one_in(4) {
            return encode(header, &FetchResponse::default().with_throttle_time_ms(100));
        }
        let until = now() + request.max_wait_ms as u64;
        loop {
            let response = source.borrow().fetch(broker, &request);
            let mut partitions = response
                .responses
                .iter()
                .flat_map(|topic| &topic.partitions);
            if now() >= until
                || request.min_bytes == 0
                || partitions.any(|data| {
                    data.error_code != 0
                        || data.records.as_ref().is_some_and(|bytes| !bytes.is_empty())
                })
            {
                return encode(header, &response);
            }
            sleep(50).await;
        }
    }
    let source = source.borrow();
    match key {
        ApiKey::ApiVersions => encode(header, &source.versions()),
        ApiKey::Metadata => encode(header, &source.metadata()),
        ApiKey::ListOffsets => encode(
            header,
            &source.list_offsets(
                broker,
                Decodable::decode(&mut frame, version).expect("a valid request"),
            ),
        ),
        ApiKey::DescribeConfigs => encode(
            header,
            &source.configs(Decodable::decode(&mut frame, version).expect("a valid request")),
        ),
        ApiKey::ListGroups => encode(header, &source.groups(broker)),
        ApiKey::OffsetFetch => encode(
            header,
            &source.offsets(
                broker,
                Decodable::decode(&mut frame, version).expect("a valid request"),
            ),
        ),
        ApiKey::DescribeShareGroupOffsets => encode(
            header,
            &source.share_offsets(Decodable::decode(&mut frame, version).expect("a valid request")),
        ),
        other => panic!("a link sends {other:?}, which the source does not offer"),
    }
}
