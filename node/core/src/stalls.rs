//! Finds readers that wait or skip although every replica is healthy, for `imprint cluster health`.
//!
//! * A transaction that no coordinator has open holds back its partition's last stable offset for ever.
//! * A consumer group whose committed offset is after its partition's end skips the messages in between.
//!
//! Both follow when logs go back to different times. Each node checks the partitions that it leads and the consumer groups
//! that it coordinates. It aborts the transactions that an operator's give-up has left like that.

use super::{
    Core, Hosted, LocalNode, Router,
    routing::lookup::{Found, all_partitions, partitions_of},
    transactions::Transactions,
    verifier::{VerifyTransaction, has_ended},
};
use crate::routing::query::ask_each;
use imprint_node_base::finding::{self, Code, Finding};
use imprint_node_base::request::CallContext;
use imprint_node_state::{
    backend::Replica, consumer_groups::Shards, controller::GROUPS_TOPIC, forward::calls::Op,
    transactions::ProducerEpoch,
};
use imprint_proto::ids::GroupId;
use imprint_raft::{journal::ProducerState, timers};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// The pause after a round is this many times its duration, within the bounds.
const PAUSE_FACTOR: u32 = 20;
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The timeout of one query to another node.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A transaction whose markers are in flight is not open either, so it has to stay like that for this many rounds.
const STUCK_AFTER_ROUNDS: u32 = 2;
/// Read under one lock of a coordinator's state.
const GROUPS_AT_A_TIME: usize = 256;

/// A last stable offset below the high watermark.
#[derive(Clone, Copy)]
struct Held {
    stable: u64,
    /// The producer of the transaction that begins at `stable`, once that has stayed for a round.
    producer: Option<ProducerState>,
    /// For how many rounds its coordinator has denied that it is open.
    denials: u32,
}

/// By topic id and partition, the highest committed offset and its consumer group.
type Highest = BTreeMap<(u64, u32), (u64, String)>;

/// Runs until it is dropped.
pub(crate) async fn watch(core: Arc<Core>) {
    let detector = Detector {
        node: &core.node,
        router: &core.router,
        transactions: &core.transactions,
        shards: &core.parts.shards,
    };
    let (mut held, mut pending, mut pause) = (BTreeMap::new(), BTreeSet::new(), MIN_PAUSE);
    loop {
        timers::pause(pause).await;
        let began = Instant::now();
        let mut found = Box::pin(detector.stuck_transactions(&mut held)).await;
        Box::pin(detector.end_orphaned_offsets(&mut pending)).await;
        found.extend(Box::pin(detector.groups_beyond_the_end()).await);
        *core.health.stalls.lock() = finding::grouped(found);
        pause = (began.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
    }
}

/// A partition without a leader is reported elsewhere, and must not delay this.
fn context() -> CallContext {
    let mut context = CallContext::node(TIMEOUT);
    context.patience = Some(Instant::now());
    context
}

struct Detector<'a> {
    node: &'a LocalNode,
    router: &'a Router,
    transactions: &'a Transactions,
    shards: &'a Shards,
}

impl Detector<'_> {
    async fn stuck_transactions(&self, held: &mut BTreeMap<GroupId, Held>) -> Vec<Finding> {
        let (before, mut checks) = (std::mem::take(held), Vec::new());
        let state = self.node.controller();
        for found in state.topics.values().flat_map(all_partitions) {
            if let Some(replica) = self.node.led_replica(found.group()) {
                let earlier = before.get(&found.group()).copied();
                checks.extend(
                    replica
                        .has_transactions()
                        .then(|| self.check_stable(found, replica, earlier)),
                );
            }
        }
        let mut stuck = Vec::new();
        for (found, one) in ask_each(checks).await.into_iter().flatten() {
            held.insert(found.group(), one);
            if one.denials >= STUCK_AFTER_ROUNDS {
                let text = format!(
                    "partition {}/{}: the last stable offset is stuck at {}, where a transaction begins that its coordinator does not \
                     have open; committed reads stop there",
                    found.topic.name, found.index, one.stable
                );
                let subject = format_args!("partition {}/{}", found.topic.name, found.index);
                stuck.push(Code::TransactionStuck.about(subject, text));
            }
        }

        stuck
    }

    async fn check_stable(
        &self,
        found: Found,
        replica: Arc<dyn Replica>,
        earlier: Option<Held>,
    ) -> Option<(Found, Held)> {
        let (commit, partition_id) = (replica.offsets().commit, found.group().0);
        let stable = replica.stable_offset(commit).filter(|at| *at < commit)?;
        let Some(mut held) = earlier.filter(|earlier| earlier.stable == stable) else {
            let new = Held {
                stable,
                producer: None,
                denials: 0,
            };
            return Some((found, new));
        };
        if held.producer.is_none() {
            let mut states = replica.producer_states().into_iter();
            held.producer = states.find(|state| state.transaction_start == Some(stable));
        }
        let open = held.producer?;
        let query = VerifyTransaction {
            producer: ProducerEpoch {
                id: open.producer_id,
                epoch: open.epoch,
            },
            partition_id,
            marker_number: None,
            others: Vec::new(),
        };
        let answer = self.transactions.verifier.verify(&query, &context()).await;
        held.denials = match answer.is_err_and(|failure| has_ended(&failure)) {
            true => held.denials.saturating_add(1),
            false => 0,
        };
        let hosted = Hosted { found, replica };
        if open.is_in_doubt || held.denials > 0 {
            Box::pin(self.transactions.end_orphans(&hosted, context)).await;
        }
        Some((hosted.found, held))
    }

    /// `before` has the transactions whose offsets were pending in the last round.
    async fn end_orphaned_offsets(&self, before: &mut BTreeSet<(GroupId, (u64, u64))>) {
        let mut pending = BTreeSet::new();
        for place in partitions_of(&self.node.controller(), GROUPS_TOPIC) {
            let log = place.group();
            if self.node.led_replica(log).is_some() {
                self.shards.of(log).read(|state| {
                    pending.extend(state.pending.commits.keys().map(|it| (log, *it)))
                });
            }
        }
        let ends = Vec::from_iter(
            pending
                .intersection(before)
                .map(async |(log, transaction)| {
                    self.transactions
                        .end_orphaned_offsets(*log, *transaction, &context())
                        .await;
                }),
        );
        let _: Vec<()> = ask_each(ends).await;
        *before = pending;
    }

    async fn groups_beyond_the_end(&self) -> Vec<Finding> {
        let (state, mut highest) = (self.node.controller(), Highest::new());
        for place in partitions_of(&state, GROUPS_TOPIC) {
            if self.node.led_replica(place.group()).is_some() {
                self.find_highest(place.group(), &mut highest).await;
            }
        }
        let mut checks = Vec::new();
        for found in state.topics.values().flat_map(all_partitions) {
            if let Some((offset, group)) = highest.remove(&(found.topic.topic_id, found.index)) {
                checks.push(self.check_offset(found, offset, group));
            }
        }
        Vec::from_iter(ask_each(checks).await.into_iter().flatten())
    }

    async fn find_highest(&self, log: GroupId, highest: &mut Highest) {
        let (shard, mut after) = (self.shards.of(log), Bound::Unbounded);
        loop {
            let last = shard.read(|state| {
                let groups = state.groups().range::<String, _>((after, Bound::Unbounded));
                let mut last = None;
                for (name, group) in groups.take(GROUPS_AT_A_TIME) {
                    for (_, topic, partition, slot) in group.slots() {
                        let Some(committed) = &slot.committed else {
                            continue;
                        };
                        let known = highest.entry((topic.topic_id, partition)).or_default();
                        if committed.next_offset > known.0 {
                            *known = (committed.next_offset, name.clone());
                        }
                    }
                    last = Some(name);
                }
                last.cloned()
            });
            let Some(last) = last else { return };
            after = Bound::Excluded(last);
            tokio::task::yield_now().await;
        }
    }

    async fn check_offset(&self, found: Found, offset: u64, group: String) -> Option<Finding> {
        let local = self.node.replica(found.group());
        let mut end = local.map_or(0, |replica| replica.offsets().commit);
        // The second question wakes the partition's Raft group, so it only confirms a suspicion.
        for op in [Op::Describe, Op::ReadIndex] {
            if offset > end {
                let (nodes, context) = (found.nodes(), context());
                let leader = self
                    .router
                    .describe_at_leader(found.group(), &nodes, &context, op);
                end = leader.await.ok()?.commit;
            }
        }
        (offset > end).then(|| {
            let text = format!(
"consumer group {group:?} has committed offset {offset} of {}/{}, beyond its end at {end}, and would skip messages: \
                 reset it with `imprint group seek`",
                found.topic.name, found.index);
Code::OffsetBeyondEnd.about(format_args!("group {group} in topic {}", found.topic.name), text)
})
    }
}
