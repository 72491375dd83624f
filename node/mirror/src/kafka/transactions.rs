//! Names a Kafka cluster's open transactions. Producer ids need Kafka 2.8; transactional ids need 3.0, and Describe on them.

use super::{Cluster, KafkaSource};
use crate::source::OpenTransaction;
use futures_util::future::join_all;
use kafka_protocol::messages::{
    DescribeProducersRequest, ListTransactionsRequest, ProducerId, TopicName,
    describe_producers_request::TopicRequest,
};
use std::collections::{BTreeMap, BTreeSet};

/// By topic, partition and first offset, the producers of open transactions.
type Producers = BTreeMap<(String, u32, u64), ProducerId>;

pub(super) async fn name(source: &KafkaSource, open: &mut Vec<OpenTransaction>) {
    let Ok(cluster) = source.cluster(None).await else {
        return;
    };
    let producers = producers(source, &cluster, open).await;
    if producers.is_empty() {
        return;
    }
    let ids = transactional_ids(source, &cluster, &producers).await;
    open.retain(|one| {
        !producers.contains_key(&(one.topic.clone(), one.partition, one.first_offset))
    });
    for ((topic, partition, first_offset), producer) in producers {
        let name = match ids.get(&producer) {
            Some(id) => format!("{id:?}"),
            None => format!("of producer {}", producer.0),
        };
        open.push(OpenTransaction {
            topic,
            partition,
            first_offset,
            name,
        });
    }
}

async fn producers(source: &KafkaSource, cluster: &Cluster, open: &[OpenTransaction]) -> Producers {
    let leader = |one: &OpenTransaction| {
        let partition = cluster
            .topics
            .get(&one.topic)?
            .partitions
            .get(one.partition as usize)?;
        cluster.brokers.get(&partition.leader_id.0)
    };
    let ask = async |address: &String| {
        let led = open
            .iter()
            .filter(|one| leader(one) == Some(address))
            .map(|one| {
                TopicRequest::default()
                    .with_name(TopicName(one.topic.clone().into()))
                    .with_partition_indexes(vec![one.partition.cast_signed()])
            });
        let request = DescribeProducersRequest::default().with_topics(led.collect());
        source.pool(address).call(|_| request.clone()).await
    };
    let leaders = BTreeSet::from_iter(open.iter().filter_map(leader));
    let responses = join_all(leaders.into_iter().map(ask)).await;
    let mut producers = Producers::new();
    for topic in responses
        .into_iter()
        .flatten()
        .flat_map(|response| response.topics)
    {
        for partition in topic.partitions {
            let index = partition.partition_index.cast_unsigned();
            producers.extend(partition.active_producers.iter().filter_map(|one| {
                let first = u64::try_from(one.current_txn_start_offset).ok()?;
                Some(((topic.name.to_string(), index, first), one.producer_id))
            }));
        }
    }
    producers
}

async fn transactional_ids(
    source: &KafkaSource,
    cluster: &Cluster,
    producers: &Producers,
) -> BTreeMap<ProducerId, String> {
    let request = ListTransactionsRequest::default()
        .with_producer_id_filters(producers.values().copied().collect());
    let ask = async |address: &String| source.pool(address).call(|_| request.clone()).await;
    let responses = join_all(cluster.brokers.values().map(ask)).await;
    let listed = responses
        .into_iter()
        .flatten()
        .flat_map(|response| response.transaction_states);
    listed
        .map(|one| (one.producer_id, one.transactional_id.to_string()))
        .collect()
}
