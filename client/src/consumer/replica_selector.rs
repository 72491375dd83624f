//! Selects the replica from which a partition is read.
//!
//! `ReadFrom::Node` is strict: only that node is asked. `Leader` and `Nearest` are preferences: a node that does not reply in
//! time is skipped for a while, and any replica can serve instead, since all hold the same bytes.
//!
//! Distance is the shortest of a few round trips to a node's advertised address, on an open connection. Nodes about as near as
//! the nearest count as equal, and partitions are spread over them.

use crate::client::Client;
use crate::partition::TopicPartition;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Which replica serves a consumer's reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReadFrom {
    /// Any replica. The contacted server uses its own if it has one.
    #[default]
    Any,
    /// Prefer the partition's leader, which sees acknowledged messages first.
    Leader,
    /// Prefer the replica with the shortest round trip.
    Nearest,
    /// Only the replica on the node with this id.
    Node(u64),
}

/// The replica selected for a partition's next read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplicaChoice {
    /// `None` means any replica.
    pub node: Option<u64>,
    /// Whether `node` is only a preference, so that another replica may serve if it fails.
    pub is_preference: bool,
}

const LEADER_CACHE_TTL: Duration = Duration::from_secs(1);
/// How long replica lists and round-trip times are cached.
const REPLICA_CACHE_TTL: Duration = Duration::from_secs(60);
/// A lookup asks every replica of the topic, so it is repeated less often for a topic with many partitions.
const MIN_CACHE_TTL_PER_PARTITION: Duration = Duration::from_millis(5);
/// How long a node that did not answer is skipped.
const EXCLUSION_TIME: Duration = Duration::from_secs(10);
/// A node counts as equally near if its round trip is at most 1.5 times the shortest plus this allowance for network jitter.
const JITTER_ALLOWANCE: Duration = Duration::from_micros(300);

#[derive(Debug, Clone, Default)]
struct Replicas {
    /// The leader's node id; 0 if unknown.
    leader: u64,
    nodes: Vec<u64>,
}

#[derive(Debug, Default)]
struct ReplicaCache {
    /// For each topic: when its metadata was fetched, and its replicas by partition index.
    topics: HashMap<Arc<str>, (Instant, Arc<Vec<Replicas>>)>,
    round_trips: Option<(Instant, Arc<BTreeMap<u64, Duration>>)>,
    excluded_until: BTreeMap<u64, Instant>,
}

/// Selects replicas for all readers of a consumer, from cached metadata and round-trip times.
#[derive(Debug)]
pub(super) struct ReplicaSelector {
    client: Client,
    read_from: ReadFrom,
    cache: Mutex<ReplicaCache>,
    /// Held while refreshing the cache, so that only one reader queries the cluster.
    refresh_lock: tokio::sync::Mutex<()>,
}

impl ReplicaSelector {
    pub fn new(client: Client, read_from: ReadFrom) -> ReplicaSelector {
        ReplicaSelector {
            client,
            read_from,
            cache: Mutex::default(),
            refresh_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Selects the replica for a partition's next read.
    pub async fn choose(&self, partition: &TopicPartition) -> ReplicaChoice {
        let node = match self.read_from {
            ReadFrom::Any => None,
            ReadFrom::Node(node) => {
                let (node, is_wish) = (Some(node), false);
                return ReplicaChoice {
                    node,
                    is_preference: is_wish,
                };
            }
            ReadFrom::Leader => {
                let replicas = self.replicas(partition, LEADER_CACHE_TTL).await;
                Some(replicas.leader).filter(|node| *node != 0 && !self.is_excluded(*node))
            }
            ReadFrom::Nearest => {
                let mut nodes = self.replicas(partition, REPLICA_CACHE_TTL).await.nodes;
                nodes.retain(|node| !self.is_excluded(*node));
                nearest(&nodes, &*self.round_trips().await, partition.partition)
            }
        };
        let is_wish = node.is_some();
        ReplicaChoice {
            node,
            is_preference: is_wish,
        }
    }

    /// Whether a consumer that prefers the leader should leave `node`: its reply was stale, and another node leads.
    pub async fn leader_moved(
        &self,
        partition: &TopicPartition,
        node: Option<u64>,
        staleness: Duration,
    ) -> bool {
        if self.read_from != ReadFrom::Leader || staleness.is_zero() {
            return false;
        }
        let leader = self.replicas(partition, LEADER_CACHE_TTL).await.leader;
        leader != 0 && Some(leader) != node
    }

    /// Skips `node` for `EXCLUSION_TIME`, after it failed to serve a read.
    pub fn exclude(&self, node: u64) {
        let until = Instant::now() + EXCLUSION_TIME;
        let mut known = self.cache.lock();
        known.excluded_until.insert(node, until);
        // The node's failure may have changed the leaders.
        known.topics.clear();
    }

    fn is_excluded(&self, node: u64) -> bool {
        let mut known = self.cache.lock();
        let now = Instant::now();
        known.excluded_until.retain(|_, until| *until > now);
        known.excluded_until.contains_key(&node)
    }

    /// A partition's leader and replicas, cached for `known_for`. Empty if the lookup fails.
    async fn replicas(&self, partition: &TopicPartition, known_for: Duration) -> Replicas {
        let of = |all: &[Replicas]| {
            let found = all.get(partition.partition as usize);
            found.cloned().unwrap_or_default()
        };
        if let Some(all) = self.cached_replicas_if_fresh(&partition.topic, known_for) {
            return of(&all);
        }
        let _one_asks = self.refresh_lock.lock().await;
        if let Some(all) = self.cached_replicas_if_fresh(&partition.topic, known_for) {
            return of(&all);
        }
        let admin = self.client.admin();
        let all: Vec<Replicas> = match admin.describe_partitions(&partition.topic).await {
            Ok(partitions) => partitions.iter().map(replicas_of).collect(),
            // Cache the failure too: an immediate retry would not help.
            Err(_) => Vec::new(),
        };
        let all = Arc::new(all);
        let learned = (Instant::now(), Arc::clone(&all));
        let mut known = self.cache.lock();
        known.topics.insert(Arc::clone(&partition.topic), learned);
        of(&all)
    }

    fn cached_replicas_if_fresh(
        &self,
        topic: &Arc<str>,
        known_for: Duration,
    ) -> Option<Arc<Vec<Replicas>>> {
        let known = self.cache.lock();
        let (learned, all) = known.topics.get(topic)?;
        let known_for = known_for.max(MIN_CACHE_TTL_PER_PARTITION * all.len() as u32);
        (learned.elapsed() < known_for).then(|| Arc::clone(all))
    }

    async fn round_trips(&self) -> Arc<BTreeMap<u64, Duration>> {
        let fresh = || {
            let known = self.cache.lock();
            let (measured, distances) = known.round_trips.as_ref()?;
            (measured.elapsed() < REPLICA_CACHE_TTL).then(|| Arc::clone(distances))
        };
        if let Some(distances) = fresh() {
            return distances;
        }
        let _one_asks = self.refresh_lock.lock().await;
        if let Some(distances) = fresh() {
            return distances;
        }
        let distances = Arc::new(measure_round_trips(&self.client).await);
        self.cache.lock().round_trips = Some((Instant::now(), Arc::clone(&distances)));
        distances
    }
}

fn replicas_of(partition: &imprint_proto::v1::PartitionDescription) -> Replicas {
    Replicas {
        leader: partition.leader_node,
        nodes: partition.replicas.iter().map(|one| one.node_id).collect(),
    }
}

/// Measures the round trip to each node. Nodes that do not reply are left out.
async fn measure_round_trips(client: &Client) -> BTreeMap<u64, Duration> {
    let Ok(status) = client.admin().status().await else {
        return BTreeMap::new();
    };
    let trips = status.nodes.iter().map(|node| async {
        let trip = client.round_trip(&node.client_address).await;
        trip.map(|trip| (node.node_id, trip))
    });
    join_all(trips).await.into_iter().flatten().collect()
}

/// One of the nearest of `nodes`; `spread` chooses among equals.
fn nearest(nodes: &[u64], distances: &BTreeMap<u64, Duration>, spread: u32) -> Option<u64> {
    let far = |node: &u64| distances.get(node).copied();
    let best = nodes.iter().filter_map(far).min()?;
    let equal = best + best / 2 + JITTER_ALLOWANCE;
    let near: Vec<u64> = nodes
        .iter()
        .copied()
        .filter(|node| far(node).is_some_and(|trip| trip <= equal))
        .collect();
    near.get(spread as usize % near.len().max(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_that_answers_is_read_and_equals_share() {
        let micros = Duration::from_micros;
        let distances = [(1, micros(20_000)), (2, micros(900)), (3, micros(1000))].into();
        assert_eq!(nearest(&[1, 2], &distances, 7), Some(2));
        let spread: Vec<_> = (0..4)
            .map(|partition| nearest(&[1, 2, 3], &distances, partition))
            .collect();
        assert_eq!(spread, [Some(2), Some(3), Some(2), Some(3)]);
        assert_eq!(nearest(&[1, 9], &distances, 0), Some(1), "9 didn't answer");
        assert_eq!(nearest(&[9], &distances, 0), None);
    }
}
