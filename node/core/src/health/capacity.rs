//! The limits that ordinary use can reach, and how close this node is to each.
//!
//! Each [`Capacity`] becomes the gauges `imprint_capacity_used` and `imprint_capacity_limit`, from [`WARNING_PERCENT`] a health
//! warning, and from [`PROBLEM_PERCENT`] a problem. The alert `ImprintCapacityLow` watches the gauges.

use super::Health;
use crate::{
    coordinator::driver::changed_topics, local::LocalNode, routing::lookup::partitions_of,
};
use imprint_node_base::finding::{Code, Finding, with_figure};
use imprint_node_base::{
    access::{
        Resource, Right,
        users::{MAX_ACLS, MAX_TOKENS, MAX_USERS},
    },
    config::{keys, memory_for_replicas},
    metrics::StreamKind,
    request::CallContext,
};
use imprint_node_state::{
    consumer_groups::{FLOODED_PERCENT, pending::MAX_PENDING_BYTES},
    controller::{GROUPS_TOPIC, QUEUES_TOPIC, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC, TopicRecord},
    queues::QueuesState,
    schemas::{MAX_STATE_BYTES, SchemasState},
    transactions::TransactionsState,
};
use imprint_proto::v1::Figure;
use imprint_proto::{ids::GroupId, limits::MAX_PRODUCER_NAMES};

const WARNING_PERCENT: u64 = 80;
/// Refusals begin a little below 100%, where the next request does not fit.
const PROBLEM_PERCENT: u64 = 95;
// Health warns before a group loses offsets that it could resume, and a flood of abandoned groups is no problem.
const _: () = assert!(WARNING_PERCENT < FLOODED_PERCENT && FLOODED_PERCENT < PROBLEM_PERCENT);
/// A full producer table refuses nobody, so it is only ever a warning. The same holds for the replicas' memory.
const PRODUCERS: &str = "producers";
const REPLICA_MEMORY: &str = "replica_memory_bytes";
/// What a replica takes once it is in use, without its tail cache.
const USED_REPLICA_BYTES: u64 = 200 << 10;
const GROUP_STATE: &str = "group_state_bytes";
const QUEUE_STATE: &str = "queue_state_bytes";
const NAMED_QUEUES: usize = 5;

/// One limit. Where each partition or group has its own, the fullest one on this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    /// The label `cap`.
    pub name: &'static str,
    pub used: u64,
    pub limit: u64,
    remedy: &'static str,
}

impl Capacity {
    fn is_problem(&self) -> bool {
        self.used * 100 >= self.limit * PROBLEM_PERCENT
            && ![PRODUCERS, REPLICA_MEMORY].contains(&self.name)
    }

    /// `None` unless it is time to warn.
    fn sentence(self, node: &LocalNode) -> Option<String> {
        let Self {
            name,
            used,
            limit,
            remedy,
        } = self;
        (used * 100 >= limit * WARNING_PERCENT).then(|| {
            format!(
                "{name} is at {}% of its limit on node {} ({used} of {limit}): {remedy}",
                used * 100 / limit.max(1),
                node.node_id()
            )
        })
    }
}

/// What the replicas that are placed on this node will take once they are in use. `changed` replaces the topic of its name.
fn replica_memory(node: &LocalNode, changed: Option<&TopicRecord>) -> Option<Capacity> {
    let (limit, state) = (memory_for_replicas(&node.settings)?, node.controller());
    let own = state
        .partitions()
        .filter(|(topic, _)| changed.is_none_or(|changed| changed.name != topic.name))
        .map(|(_, partition)| partition)
        .chain(changed.into_iter().flat_map(|topic| &topic.partitions))
        .flat_map(|partition| &partition.replicas)
        .filter(|replica| replica.node_id == node.node_id().0)
        .count() as u64;
    fullest(
        REPLICA_MEMORY,
        [(own * USED_REPLICA_BYTES, limit)],
        "each replica takes 200 KiB once it is in use; add memory or nodes, or delete partitions",
    )
}

/// The warning for a caller who creates or grows `topic`, also in a dry run. Its figures count other users' partitions.
pub(crate) fn replica_memory_warning(
    node: &LocalNode,
    topic: &TopicRecord,
    context: &CallContext,
) -> Option<String> {
    let details = replica_memory(node, Some(topic))?.sentence(node)?;
    Some(match node.access.may(context, Right::Describe, Resource::Cluster) {
        true => details,
        false => "a node may run out of memory for its replicas; the details need the describe right on the cluster".to_owned(),
    })
}

/// The fullest of these pairs of use and limit; `None` if there are none.
fn fullest(
    name: &'static str,
    uses: impl IntoIterator<Item = (u64, u64)>,
    remedy: &'static str,
) -> Option<Capacity> {
    let share = |(used, limit): &(u64, u64)| (u128::from(*used) << 32) / u128::from(*limit).max(1);
    let (used, limit) = uses.into_iter().max_by_key(share)?;
    Some(Capacity {
        name,
        used,
        limit,
        remedy,
    })
}

fn counts((used, limit): (usize, usize)) -> (u64, u64) {
    (used as u64, limit as u64)
}

impl Health {
    pub(crate) fn capacities(&self) -> Vec<Capacity> {
        let mut all = self.group_capacities();
        all.extend(self.transaction_capacities());
        all.push(self.queue_capacity());
        all.push(self.schema_capacity());
        all.push(self.producer_capacity());
        all.push(replica_memory(&self.node, None));
        all.extend(self.controller_capacities());
        all.extend(self.client_capacities());
        all.into_iter().flatten().collect()
    }

    /// Without the limits that are a problem already.
    pub(crate) fn capacity_warnings(&self) -> Vec<Finding> {
        let mut all = self.capacities();
        all.retain(|one| !one.is_problem());
        self.describe(Code::LimitNear, all)
    }

    pub(super) fn capacity_problems(&self) -> Vec<Finding> {
        let mut all = self.capacities();
        all.retain(Capacity::is_problem);
        self.describe(Code::LimitReached, all)
    }

    fn describe(&self, code: Code, all: Vec<Capacity>) -> Vec<Finding> {
        let finding = |one: Capacity| {
            let text = one.sentence(&self.node)? + &self.idle_queues(one.name).unwrap_or_default();
            let found = code.about(
                format_args!("{} on node {}", one.name, self.node.node_id()),
                text,
            );
            let found = with_figure(found, "used", Figure::exact(one.used));
            Some(with_figure(found, "limit", Figure::exact(one.limit)))
        };
        all.into_iter().filter_map(finding).collect()
    }

    /// Queues never expire, so the limits that they fill name those that have been idle longest.
    fn idle_queues(&self, cap: &str) -> Option<String> {
        [GROUP_STATE, QUEUE_STATE].contains(&cap).then_some(())?;
        let mut idlest = Vec::new();
        for log in self.local_partitions(QUEUES_TOPIC) {
            self.shards.hosted.of::<QueuesState>(log).read(|state| {
                let groups = state.record().groups.iter();
                let mut used = Vec::from_iter(groups.map(|(name, group)| {
                    let queues = group.queues.values();
                    (queues.map(|queue| queue.changed_us).max(), name)
                }));
                used.sort_unstable();
                let first = used.into_iter().take(NAMED_QUEUES);
                idlest.extend(first.map(|(at, name)| (at, name.clone())));
            });
        }
        idlest.sort_unstable();
        let names = Vec::from_iter(idlest.iter().take(NAMED_QUEUES).map(|(_, name)| name));
        (!names.is_empty()).then(|| format!("; the queues that are idle longest: {names:?}"))
    }

    pub(crate) fn local_partitions(&self, topic: &str) -> Vec<GroupId> {
        let places = partitions_of(&self.node.controller(), topic);
        let logs = places.into_iter().map(|place| place.group());
        logs.filter(|log| self.node.replica(*log).is_some())
            .collect()
    }

    fn group_capacities(&self) -> Vec<Option<Capacity>> {
        let (mut bytes, mut pending) = (Vec::new(), Vec::new());
        let (mut members, mut partitions) = (Vec::new(), Vec::new());
        let controller = self.node.controller();
        for log in self.local_partitions(GROUPS_TOPIC) {
            self.shards.of(log).read(|state| {
                bytes.push((state.bytes(), state.new_group_limit()));
                pending.push((state.pending.bytes, MAX_PENDING_BYTES));
                for (_, group) in state.groups_with_members() {
                    // Including those that the limit keeps it from reading.
                    let wanted = group.partitions_with(&changed_topics(group, &controller));
                    let widest = wanted.max(group.subscriptions());
                    members.push(counts((group.member_count(), state.bounds().members)));
                    partitions.push(counts((widest, state.bounds().partitions)));
                }
            });
        }
        let remedy = match self.node.settings.get(keys::GROUPS_FORGET_AFTER) {
            Some(_) => {
                "delete unused consumer groups, lower groups.forget_after or raise groups.max_state_bytes"
            }
            None => {
                "delete unused consumer groups, set groups.forget_after or raise groups.max_state_bytes; \
                     near the limit, abandoned groups with generated names lose their offsets"
            }
        };
        vec![
            fullest(GROUP_STATE, bytes, remedy),
            fullest("group_members", members, "raise groups.max_members"),
            fullest(
                "group_partitions",
                partitions,
                "split the consumer group or raise groups.max_partitions",
            ),
            fullest(
                "pending_offset_bytes",
                pending,
                "end the transactions in `imprint transaction list --open`",
            ),
        ]
    }

    fn transaction_capacities(&self) -> [Option<Capacity>; 2] {
        let logs = self.local_partitions(TRANSACTIONS_TOPIC).into_iter();
        let bytes = logs.map(|log| {
            let shard = self.shards.hosted.of::<TransactionsState>(log);
            shard.read(|state| counts((state.retained_bytes(), state.new_id_limit())))
        });
        let replicas = self.node.replicas.open_groups().into_iter();
        let open = replicas.filter_map(|log| self.node.replica(log)?.open_transactions());
        [
            fullest(
                "transaction_state_bytes",
                bytes,
                "lower transactions.forget_after or raise transactions.max_state_bytes",
            ),
            fullest(
                "open_transactions",
                open.map(counts),
                "abort abandoned transactions or raise limits.max_producers",
            ),
        ]
    }

    fn queue_capacity(&self) -> Option<Capacity> {
        let limit = self.node.settings.get(keys::QUEUES_MAX_STATE_BYTES);
        let logs = self.local_partitions(QUEUES_TOPIC).into_iter();
        let shards = logs.map(|log| self.shards.hosted.of::<QueuesState>(log));
        fullest(
            QUEUE_STATE,
            shards.map(|shard| (shard.read(QueuesState::bytes), limit)),
            "delete unused share groups or raise queues.max_state_bytes",
        )
    }

    fn schema_capacity(&self) -> Option<Capacity> {
        let logs = self.local_partitions(SCHEMAS_TOPIC).into_iter();
        let bytes = logs.map(|log| {
            self.shards
                .hosted
                .of::<SchemasState>(log)
                .read(SchemasState::bytes)
        });
        fullest(
            "schema_bytes",
            bytes.map(|used| (used, MAX_STATE_BYTES)),
            "delete unused subjects permanently",
        )
    }

    fn client_capacities(&self) -> [Option<Capacity>; 4] {
        let (metrics, limits) = (self.node.metrics(), self.node.limits());
        let streams = |kind| metrics.open_streams(kind);
        let one = |name, used, limit, remedy| fullest(name, [counts((used, limit))], remedy);
        [
            one(
                "connections",
                metrics.open_connections(),
                limits.max_connections,
                "close idle clients, or raise limits.max_connections and the open-file limit",
            ),
            one(
                "calls",
                metrics.open_calls(),
                limits.max_calls,
                "raise limits.max_calls",
            ),
            one(
                "send_streams",
                streams(StreamKind::Send),
                limits.send_streams,
                "raise limits.send_streams",
            ),
            one(
                "read_streams",
                streams(StreamKind::Subscribe) + streams(StreamKind::Poll),
                limits.read_streams,
                "raise limits.read_streams",
            ),
        ]
    }

    fn producer_capacity(&self) -> Option<Capacity> {
        let limit = self.node.settings.get(keys::LIMITS_MAX_PRODUCERS);
        let replicas = self.node.replicas.open_groups().into_iter();
        let tables = replicas.filter_map(|log| Some((self.node.replica(log)?.producers(), limit)));
        fullest(
            PRODUCERS,
            tables,
            "reuse producers or raise limits.max_producers",
        )
    }

    fn controller_capacities(&self) -> [Option<Capacity>; 5] {
        let state = self.node.controller();
        let users = &state.sections.users;
        let acls = users.by_name.values().map(|user| user.acls.len()).sum();
        let names = state.producers.names_in_use(self.wall_clock.now_micros());
        let one = |name, used, limit, remedy| fullest(name, [counts((used, limit))], remedy);
        [
            one(
                "producer_names",
                names,
                MAX_PRODUCER_NAMES,
                "reuse producer names; each is free after 7 idle days",
            ),
            one("users", users.by_name.len(), MAX_USERS, "delete users"),
            one("tokens", users.tokens.len(), MAX_TOKENS, "revoke tokens"),
            one("acls", acls, MAX_ACLS, "replace ACLs by prefix ACLs"),
            one(
                "binding_bytes",
                users.bindings.bytes(),
                imprint_node_base::access::bindings::MAX_BINDING_BYTES,
                "replace ACL bindings by prefixed ones",
            ),
        ]
    }
}
