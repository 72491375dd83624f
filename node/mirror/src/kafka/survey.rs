//! Reads a Kafka cluster's offsets, configs, sizes and ACL bindings.

use super::{Cluster, KafkaSource, Pool, check, failed, id_of};
use crate::source::{Configs, SourceError, SourceTopic, Survey, Wanted};
use futures_util::future::join_all;
use imprint_proto::v1;
use kafka_protocol::{
    ResponseError,
    messages::{
        DescribeAclsRequest, DescribeConfigsRequest, DescribeLogDirsRequest, ListOffsetsRequest,
        MetadataRequest, TopicName,
        describe_configs_request::DescribeConfigsResource,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        metadata_request::MetadataRequestTopic,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, timeout};

pub(super) const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
const CONSUMER: i32 = -1;
const DEBUGGING_REPLICA: i32 = -2;
/// The offsets and sizes at a broker that takes longer stay unknown.
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);
const TOPICS_PER_REQUEST: usize = 500;

const TOPIC_RESOURCE: i8 = 2;
const DYNAMIC_TOPIC_CONFIG: i8 = 1;
const ANY: i8 = 1;
const DENY: i8 = 2;
const PREFIXED: i8 = 4;

fn allows(operations: i32, operation: v1::BindingOperation) -> bool {
    operations == i32::MIN || operations & (1 << operation as i32) != 0
}

pub(super) fn missing_cluster_right(cluster: &Cluster) -> Option<String> {
    let problem = "Describe on the cluster, without which the source hides consumer groups";
    (!allows(cluster.operations, v1::BindingOperation::Describe)).then(|| problem.to_owned())
}

/// Offsets by topic and partition, without those that failed. `partitions` holds topic, index and leader epoch.
/// A time after the last record gives `u64::MAX`.
pub(super) async fn list_offsets(
    pool: &Pool,
    partitions: &[(&str, i32, i32)],
    timestamp: i64,
) -> Result<BTreeMap<(String, i32), u64>, SourceError> {
    list_as(pool, CONSUMER, partitions, timestamp).await
}

pub(super) async fn list_log_ends(
    pool: &Pool,
    partitions: &[(&str, i32, i32)],
) -> Result<BTreeMap<(String, i32), u64>, SourceError> {
    list_as(pool, DEBUGGING_REPLICA, partitions, LATEST).await
}

async fn list_as(
    pool: &Pool,
    replica_id: i32,
    partitions: &[(&str, i32, i32)],
    timestamp: i64,
) -> Result<BTreeMap<(String, i32), u64>, SourceError> {
    let topics = partitions.chunk_by(|a, b| a.0 == b.0).map(|partitions| {
        let partition = |&(_, index, epoch): &(&str, i32, i32)| {
            ListOffsetsPartition::default()
                .with_partition_index(index)
                .with_current_leader_epoch(epoch)
                .with_timestamp(timestamp)
        };
        ListOffsetsTopic::default()
            .with_name(TopicName(partitions[0].0.to_owned().into()))
            .with_partitions(partitions.iter().map(partition).collect())
    });
    let request = ListOffsetsRequest::default()
        .with_replica_id(replica_id.into())
        .with_topics(topics.collect());
    let mut offsets = BTreeMap::new();
    for topic in pool.call(|_| request.clone()).await?.topics {
        let known = topic.partitions.iter().filter(|one| {
            one.error_code == 0 && (one.offset >= 0 || one.offset == -1 && timestamp >= 0)
        });
        offsets.extend(known.map(|one| {
            (
                (topic.name.to_string(), one.partition_index),
                one.offset.cast_unsigned(),
            )
        }));
    }
    Ok(offsets)
}

pub(super) async fn survey(
    source: &KafkaSource,
    wanted: Wanted<'_>,
) -> Result<Survey, SourceError> {
    let cluster = source.cluster(Some(Instant::now())).await?;
    let mut survey = Survey {
        cluster_id: cluster.id.clone(),
        ..Survey::default()
    };
    survey
        .missing_rights
        .extend(missing_cluster_right(&cluster));
    let mut led = BTreeMap::<&str, Vec<_>>::new();
    for (name, topic) in cluster.topics.iter().filter(|(name, _)| wanted(name)) {
        for (operation, right) in [
            (v1::BindingOperation::Read, "Read"),
            (v1::BindingOperation::DescribeConfigs, "DescribeConfigs"),
        ] {
            if !allows(topic.topic_authorized_operations, operation) {
                survey.lacks(right, name);
            }
        }
        for partition in &topic.partitions {
            if let Some(address) = cluster.brokers.get(&partition.leader_id.0) {
                led.entry(address).or_default().push((
                    name.as_str(),
                    partition.partition_index,
                    partition.leader_epoch,
                ));
            }
        }
        let surveyed = SourceTopic {
            id: id_of(topic),
            logs: vec![None; topic.partitions.len()],
            epoch: topic
                .partitions
                .iter()
                .fold(0, |epoch, one| one.leader_epoch.max(epoch))
                .cast_unsigned(),
            configs: None,
        };
        survey.topics.insert(name.clone(), surveyed);
    }
    let mut responsive = None;
    for (address, logs) in led.keys().zip(
        join_all(
            led.iter()
                .map(|(address, partitions)| logs_at(source, address, partitions)),
        )
        .await,
    ) {
        responsive = responsive.or(logs.is_some().then_some(*address));
        for ((name, index), log) in logs.unwrap_or_default() {
            let known = survey
                .topics
                .get_mut(&name)
                .and_then(|topic| topic.logs.get_mut(usize::try_from(index).ok()?));
            known
                .into_iter()
                .for_each(|known| *known = Some(log.clone()));
        }
    }
    if let Some(address) = responsive {
        read_configs(&source.pool(address), &mut survey.topics).await?;
    }
    Ok(survey)
}

/// A list of all topics leaves out the hidden ones, while a request by name is refused.
pub(super) async fn hidden(
    source: &KafkaSource,
    topics: &[&str],
) -> Result<BTreeSet<String>, SourceError> {
    let named = |name: &&str| {
        MetadataRequestTopic::default().with_name(Some(TopicName((*name).to_owned().into())))
    };
    let request = MetadataRequest::default()
        .with_topics(Some(topics.iter().map(named).collect()))
        .with_allow_auto_topic_creation(false);
    for address in source.cluster(None).await?.brokers.values() {
        let pool = source.pool(address);
        if let Ok(Ok(response)) = timeout(BROKER_TIMEOUT, pool.call(|_| request.clone())).await {
            let refused = response
                .topics
                .into_iter()
                .filter(|topic| topic.error_code == ResponseError::TopicAuthorizationFailed.code());
            return Ok(refused
                .filter_map(|topic| Some(topic.name?.to_string()))
                .collect());
        }
    }
    Err(failed(
        "no broker has told whether a topic is deleted or hidden",
    ))
}

pub(super) async fn offsets_at(
    source: &KafkaSource,
    topic: &str,
    time_ms: u64,
) -> Result<Vec<u64>, SourceError> {
    let (cluster, mut offsets) = (source.cluster(None).await?, Vec::new());
    let unanswered = || {
        failed(format_args!(
            "a leader of topic {topic:?} has not told its offset for the link's time"
        ))
    };
    for one in &cluster.topics.get(topic).ok_or_else(unanswered)?.partitions {
        let address = cluster
            .brokers
            .get(&one.leader_id.0)
            .ok_or_else(unanswered)?;
        let wanted = [(topic, one.partition_index, one.leader_epoch)];
        let found = list_offsets(&source.pool(address), &wanted, time_ms.cast_signed()).await?;
        offsets.push(found.into_values().next().ok_or_else(unanswered)?);
    }
    Ok(offsets)
}

async fn logs_at(
    source: &KafkaSource,
    address: &str,
    partitions: &[(&str, i32, i32)],
) -> Option<Vec<((String, i32), std::ops::Range<u64>)>> {
    let pool = source.pool(address);
    let both = async {
        Ok::<_, SourceError>((
            list_offsets(&pool, partitions, EARLIEST).await?,
            list_offsets(&pool, partitions, LATEST).await?,
        ))
    };
    let (starts, ends) = timeout(BROKER_TIMEOUT, both).await.ok()?.ok()?;
    let log = |(key, start): (_, u64)| {
        ends.get(&key)
            .filter(|end| start <= **end)
            .map(|end| (key, start..*end))
    };
    Some(starts.into_iter().filter_map(log).collect())
}

async fn read_configs(
    pool: &Pool,
    topics: &mut BTreeMap<String, SourceTopic>,
) -> Result<(), SourceError> {
    let resource = |name: &String| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(name.clone().into())
            .with_configuration_keys(None)
    };
    for some in Vec::from_iter(topics.keys().map(resource)).chunks(TOPICS_PER_REQUEST) {
        let response = pool
            .call(|_| DescribeConfigsRequest::default().with_resources(some.to_vec()))
            .await?;
        for result in response
            .results
            .into_iter()
            .filter(|result| result.error_code == 0)
        {
            let configs = result.configs.into_iter().filter_map(|config| {
                Some((
                    config.name.to_string(),
                    (
                        config.value?.to_string(),
                        config.config_source == DYNAMIC_TOPIC_CONFIG,
                    ),
                ))
            });
            if let Some(topic) = topics.get_mut(result.resource_name.as_str()) {
                topic.configs = Some(Configs::Kafka(configs.collect()));
            }
        }
    }
    Ok(())
}

/// Counts the largest replica of each partition.
pub(super) async fn sizes(
    source: &KafkaSource,
    wanted: Wanted<'_>,
) -> Result<BTreeMap<String, u64>, SourceError> {
    let cluster = source.cluster(None).await?;
    let ask = async |address: &String| {
        let pool = source.pool(address);
        timeout(
            BROKER_TIMEOUT,
            pool.call(|_| DescribeLogDirsRequest::default().with_topics(None)),
        )
        .await
        .ok()?
        .ok()
    };
    let mut partitions = BTreeMap::<_, u64>::new();
    let directories = join_all(cluster.brokers.values().map(ask))
        .await
        .into_iter()
        .flatten()
        .flat_map(|response| response.results);
    for topic in directories
        .flat_map(|directory| directory.topics)
        .filter(|topic| wanted(&topic.name))
    {
        for partition in topic.partitions {
            let largest = partitions
                .entry((topic.name.to_string(), partition.partition_index))
                .or_default();
            *largest = partition
                .partition_size
                .max(0)
                .cast_unsigned()
                .max(*largest);
        }
    }
    let mut sizes = BTreeMap::<_, u64>::new();
    for ((name, _), bytes) in partitions {
        let sum = sizes.entry(name).or_default();
        *sum = sum.saturating_add(bytes);
    }
    Ok(sizes)
}

pub(super) async fn bindings(source: &KafkaSource) -> Result<Vec<v1::Binding>, SourceError> {
    let cluster = source.cluster(Some(Instant::now())).await?;
    let address = cluster
        .brokers
        .values()
        .next()
        .ok_or_else(|| failed("the source has no broker"))?;
    let all = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response = source.pool(address).call(|_| all.clone()).await?;
    if response.error_code == ResponseError::SecurityDisabled.code() {
        return Ok(Vec::new());
    }
    check(response.error_code, response.error_message.as_ref())?;
    let bindings = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| v1::Binding {
            principal: acl.principal.to_string(),
            host: acl.host.to_string(),
            deny: acl.permission_type == DENY,
            operation: acl.operation.into(),
            resource: resource.resource_type.into(),
            name: resource.resource_name.to_string(),
            prefix: resource.pattern_type == PREFIXED,
        })
    });
    Ok(bindings.collect())
}
