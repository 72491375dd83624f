//! A Kafka cluster as a source. This file keeps its metadata and its brokers.

mod authorization;
mod common_name;
mod connection;
mod fetch;
mod groups;
mod log_ends;
mod oauth;
mod sasl;
mod survey;
mod throttle;
mod transactions;

pub(crate) use common_name::CommonNameDial;
pub(crate) use oauth::{Bearer, OAUTHBEARER, OAuth};
pub use oauth::{ClientCredentials, Token, TokenFetcher, TokenSource};
pub(crate) use sasl::{Login, Mechanism, Sasl};

use crate::source::{
    Access, GroupQuery, LogEnds, OpenTransaction, Reader, Source, SourceError, SourceGroup,
    SourcePartition, Survey, Wanted,
};
use async_trait::async_trait;
use connection::{Connector, Pool, check, failed};
use fetch::{FetchQueues, KafkaReader};
use imprint_client::Dial;
use imprint_raft::seams::Entropy;
use kafka_protocol::messages::{
    MetadataRequest, MetadataResponse, metadata_response::MetadataResponseTopic,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::Instant;

/// The least time between two Metadata requests, however many partitions have lost their leader.
const REFRESH_PAUSE: Duration = Duration::from_millis(100);
/// If a broker has not answered a Metadata request within this time, the next broker is asked too.
const ASK_NEXT_AFTER: Duration = Duration::from_secs(1);
const MAX_BROKERS: usize = 1000;

#[derive(Clone)]
pub(crate) struct KafkaSource(Arc<Shared>);

struct Shared {
    bootstrap: Vec<String>,
    connector: Arc<Connector>,
    /// By address.
    brokers: Mutex<BTreeMap<String, Arc<Broker>>>,
    /// The last metadata that arrived.
    known: Mutex<Option<Arc<Cluster>>>,
    /// Held during a refresh.
    refreshed: tokio::sync::Mutex<RefreshState>,
}

#[derive(Default)]
struct RefreshState {
    /// When the last refresh began, and its result.
    last: Option<(Instant, Result<Arc<Cluster>, SourceError>)>,
    /// Each refresh begins at another broker, since one that is cut off keeps serving old metadata.
    rotation: usize,
}

struct Broker {
    pool: Arc<Pool>,
    fetch_queues: OnceLock<FetchQueues>,
}

struct Cluster {
    id: String,
    /// Addresses by broker id.
    brokers: BTreeMap<i32, String>,
    /// Partitions are in the order of their index.
    topics: BTreeMap<String, MetadataResponseTopic>,
    operations: i32,
}

impl Cluster {
    fn new(response: MetadataResponse) -> Result<Self, SourceError> {
        let id = response
            .cluster_id
            .filter(|id| (1..=255).contains(&id.len()));
        let id = id.ok_or_else(|| failed("its metadata has no valid cluster id"))?;
        if !(1..=MAX_BROKERS).contains(&response.brokers.len()) {
            return Err(failed(format_args!(
                "its metadata has {} brokers; allowed: 1 to {MAX_BROKERS}",
                response.brokers.len()
            )));
        }
        let brokers = response.brokers.into_iter().map(|broker| {
            let (host, port) = (broker.host.as_str(), broker.port);
            let address = if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            };
            (broker.node_id.0, address)
        });
        let mut topics = BTreeMap::new();
        for mut topic in response.topics {
            topic
                .partitions
                .sort_by_key(|partition| partition.partition_index);
            if !topic
                .partitions
                .iter()
                .zip(0..)
                .all(|(partition, index)| partition.partition_index == index)
            {
                return Err(failed("its metadata leaves out a partition"));
            }
            topics.extend(topic.name.take().map(|name| (name.to_string(), topic)));
        }
        Ok(Self {
            id: id.to_string(),
            brokers: brokers.collect(),
            topics,
            operations: response.cluster_authorized_operations,
        })
    }
}

/// A topic's id as Kafka's tools show it; empty if it has none.
fn id_of(topic: &MetadataResponseTopic) -> String {
    use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
    match topic.topic_id.is_nil() {
        true => String::new(),
        false => URL_SAFE_NO_PAD.encode(topic.topic_id),
    }
}

impl KafkaSource {
    pub fn new(
        bootstrap: Vec<String>,
        dial: Arc<dyn Dial>,
        sasl: Option<Sasl>,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        Self(Arc::new(Shared {
            bootstrap,
            connector: Arc::new(Connector {
                dial,
                sasl,
                entropy,
            }),
            brokers: Mutex::default(),
            known: Mutex::default(),
            refreshed: tokio::sync::Mutex::default(),
        }))
    }

    fn broker(&self, address: &str) -> Arc<Broker> {
        let new = || {
            let pool = Arc::new(Pool::new(Arc::clone(&self.0.connector), address.to_owned()));
            Arc::new(Broker {
                pool,
                fetch_queues: OnceLock::new(),
            })
        };
        Arc::clone(
            self.0
                .brokers
                .lock()
                .entry(address.to_owned())
                .or_insert_with(new),
        )
    }

    fn pool(&self, address: &str) -> Arc<Pool> {
        Arc::clone(&self.broker(address).pool)
    }

    /// Metadata that was requested at or after `since`. With `None`, cached metadata of any age.
    async fn cluster(&self, since: Option<Instant>) -> Result<Arc<Cluster>, SourceError> {
        let known = self.0.known.lock().clone();
        if let Some(known) = known.filter(|_| since.is_none()) {
            return Ok(known);
        }
        let mut refreshed = self.0.refreshed.lock().await;
        if let Some((asked, result)) = &refreshed.last {
            if since.is_none_or(|since| *asked > since) {
                return result.clone();
            }
            tokio::time::sleep_until(*asked + REFRESH_PAUSE).await;
        }
        refreshed.rotation += 1;
        let (asked, result) = (
            Instant::now(),
            self.ask_metadata(refreshed.rotation).await.map(Arc::new),
        );
        if let Ok(cluster) = &result {
            let is_known = |address: &String| {
                self.0.bootstrap.contains(address)
                    || cluster.brokers.values().any(|known| known == address)
            };
            self.0.brokers.lock().retain(|address, _| is_known(address));
            *self.0.known.lock() = Some(Arc::clone(cluster));
        }
        refreshed.last = Some((asked, result.clone()));
        result
    }

    /// Requests all topics, so that none is created automatically.
    async fn ask_metadata(&self, rotation: usize) -> Result<Cluster, SourceError> {
        use futures_util::{StreamExt, stream::FuturesUnordered};
        let known = self.0.known.lock().clone();
        let mut addresses = Vec::from_iter(
            known
                .iter()
                .flat_map(|known| known.brokers.values())
                .cloned(),
        );
        let first = rotation % addresses.len().max(1);
        addresses.rotate_left(first);
        addresses.truncate(5);
        addresses.extend(Vec::from_iter(
            self.0
                .bootstrap
                .iter()
                .filter(|one| !addresses.contains(one))
                .cloned(),
        ));
        let ask = async |address: String| {
            let request = MetadataRequest::default()
                .with_topics(None)
                .with_allow_auto_topic_creation(false)
                .with_include_cluster_authorized_operations(true)
                .with_include_topic_authorized_operations(true);
            Cluster::new(self.pool(&address).call(|_| request.clone()).await?)
        };
        let (mut addresses, mut asks, mut first_error) =
            (addresses.into_iter(), FuturesUnordered::new(), None);
        loop {
            asks.extend(addresses.next().map(&ask));
            match tokio::time::timeout(ASK_NEXT_AFTER, asks.next()).await {
                Ok(Some(Ok(cluster))) => return Ok(cluster),
                Ok(Some(Err(error))) => _ = first_error.get_or_insert(error),
                Ok(None) => return Err(first_error.expect("there is a bootstrap server")),
                Err(_) => {}
            }
        }
    }
}

#[async_trait]
impl Source for KafkaSource {
    async fn survey(&self, wanted: Wanted<'_>) -> Result<Survey, SourceError> {
        survey::survey(self, wanted).await
    }

    async fn hidden(&self, topics: &[&str]) -> Result<BTreeSet<String>, SourceError> {
        survey::hidden(self, topics).await
    }

    async fn log_ends(&self, topics: &[&str], within: Duration) -> LogEnds {
        log_ends::log_ends(self, topics, within).await
    }

    fn reader(&self, partition: SourcePartition) -> Box<dyn Reader> {
        Box::new(KafkaReader::new(self.clone(), partition))
    }

    async fn groups(&self, query: GroupQuery<'_>) -> Result<Vec<SourceGroup>, SourceError> {
        groups::groups(self, query).await
    }

    async fn offsets_at(&self, topic: &str, time_ms: u64) -> Result<Vec<u64>, SourceError> {
        survey::offsets_at(self, topic, time_ms).await
    }

    async fn name_transactions(&self, open: &mut Vec<OpenTransaction>) {
        transactions::name(self, open).await;
    }

    async fn sizes(&self, wanted: Wanted<'_>) -> BTreeMap<String, u64> {
        survey::sizes(self, wanted).await.unwrap_or_default()
    }

    async fn access(&self) -> Result<Access, SourceError> {
        survey::bindings(self).await.map(Access::Bindings)
    }

    async fn access_notes(&self) -> Vec<String> {
        authorization::notes(self).await
    }
}
