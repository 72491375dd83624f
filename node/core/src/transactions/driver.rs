//! The coordinator's background work: writes the markers of decided transactions, aborts those that time out, and expires
//! idle ids.
//!
//! All of it follows from the replicated state, so a new coordinator resumes it, and a deposed one repeats it harmlessly.

use super::{
    Coordinator, Transactions,
    calls::{Act, TransactionRequest, WriteMarker},
};
use crate::routing::{
    lookup::{Found, partition_in},
    query::QUESTIONS_AT_A_TIME,
};
use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use imprint_node_base::{
    config::keys, failure::Failure, request::CallContext, support::fan_out::join_all,
};
use imprint_node_state::{
    controller::GROUPS_TOPIC,
    replicated::StateMachine as _,
    retention::{RetentionState, format, is_expired},
    transactions::{AbortOpen, Action, Complete, Expire, Transaction, TransactionsState},
};
use imprint_proto::ids::{GroupId, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until};

/// Between searches for idle ids, and the most that one search expires.
const EXPIRE_EVERY: Duration = Duration::from_secs(60);
const EXPIRE_AT_ONCE: usize = 1000;
/// The deadline of one attempt, and the pause after a failed one.
const ATTEMPT: Duration = Duration::from_secs(3);
const BACKOFF: Duration = Duration::from_millis(100);
/// The deadline of a request with several markers. It is short, since those that have moved wait for one that is stuck.
const JOINT_ATTEMPT: Duration = Duration::from_secs(1);
/// The producer's next Add also records a commit's completion. It gets this long to go first, so that it does not wait for
/// the sync of a separate command.
const ADD_HEAD_START: Duration = Duration::from_millis(5);

/// Runs until the node stops. Nothing happens before the cluster's first transactional id.
pub(crate) async fn run(transactions: &Transactions, retention: &RetentionState) {
    let lead = |coordinator| {
        let driver = Driver {
            retention,
            transactions,
            coordinator,
        };
        driver.lead()
    };
    transactions.host.drive(lead).await;
}

/// Work on one transactional id. The number is a transaction's, or for `Expire` the time of the last use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Complete(u64),
    Abort(u64),
    Expire(u64),
}

/// When this node first saw each open transaction, by producer id and number.
type FirstSeen = BTreeMap<(u64, u64), Instant>;

/// For one partition of `@transactions`.
struct Driver<'a> {
    retention: &'a RetentionState,
    transactions: &'a Transactions,
    coordinator: Coordinator,
}

impl Driver<'_> {
    /// Returns when this node no longer leads.
    async fn lead(self) {
        let mut changes = self.coordinator.shard.watch();
        let (mut jobs, mut running) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut tick, mut expiry) = (Instant::now(), Instant::now() + EXPIRE_EVERY);
        let mut seen = FirstSeen::new();
        while self.transactions.host.renew(&self.coordinator).is_some() {
            let mut due: Vec<_> = self.coordinator.shard.read(|state| {
                state
                    .decided()
                    .map(|(id, decided)| (id.clone(), Job::Complete(decided.number)))
                    .collect()
            });
            let now = Instant::now();
            if now >= tick {
                tick = now + TransactionsState::TICK;
                due.extend(self.timed_out(&mut seen));
            }
            if now >= expiry {
                let idle = self.idle();
                let has_more = idle.len() == EXPIRE_AT_ONCE;
                expiry = now + if has_more { ATTEMPT } else { EXPIRE_EVERY };
                due.extend(idle);
            }
            for (id, job) in due {
                if running.insert((id.clone(), job)) {
                    jobs.push(self.work(id, job));
                }
            }
            tokio::select! {
                biased;
                Some(done) = jobs.next() => { running.remove(&done); }
                _ = changes.changed() => {}
                () = sleep_until(tick) => {}
            }
        }
    }

    /// Counts from the opening stamp, so that failover extends no timeout. The monotonic clock covers a stamp in the future.
    fn timed_out(&self, seen: &mut FirstSeen) -> Vec<(String, Job)> {
        let now_us = self.transactions.clock.expiry_micros().unwrap_or(0);
        let (before, mut due) = (std::mem::take(seen), Vec::new());
        self.coordinator.shard.read(|state| {
            for (id, open) in state.open() {
                let key = (open.producer.id, open.number);
                let since = before.get(&key).copied().unwrap_or_else(Instant::now);
                seen.insert(key, since);
                let age = Duration::from_micros(now_us.saturating_sub(open.opened_us))
                    .max(since.elapsed());
                if age >= Duration::from_millis(open.timeout_ms.into()) {
                    due.push((id.clone(), Job::Abort(open.number)));
                }
            }
        });
        due
    }

    fn forget_after_us(&self) -> u64 {
        let settings = &self.transactions.node.settings;
        u64::try_from(settings.get(keys::TRANSACTIONS_FORGET_AFTER).as_micros()).unwrap_or(u64::MAX)
    }

    /// The limit may have been raised without this node's knowledge.
    async fn expire(&self, id: &str, updated_us: u64) -> Result<(), Failure> {
        self.transactions
            .router
            .confirm_deletion([self.coordinator.log.id])
            .await?;
        let now = self.retention.now(self.transactions.clock.as_ref());
        match is_expired(updated_us, self.forget_after_us(), now) {
            true => self.act(id, Action::Expire(Expire { updated_us })).await,
            false => Ok(()),
        }
    }

    fn idle(&self) -> Vec<(String, Job)> {
        let now = self.retention.now(self.transactions.clock.as_ref());
        let after_us = self.forget_after_us();
        let idle: Vec<_> = self.coordinator.shard.read(|state| {
            let idle = state.record().ids.iter().filter(|(_, last)| {
                !last.is_unfinished() && is_expired(last.updated_us, after_us, now)
            });
            idle.take(EXPIRE_AT_ONCE)
                .map(|(id, last)| (id.clone(), Job::Expire(last.updated_us)))
                .collect()
        });
        if let (Some((first, _)), Some((last, _))) = (idle.first(), idle.last()) {
            let allowed_by = format!("transactions.forget_after={}", format::duration(after_us));
            let count = idle.len();
            tracing::info!(
                count,
                ?first,
                ?last,
                allowed_by,
                "deleting expired transactional ids"
            );
        }
        idle
    }

    /// A job that fails is found again.
    fn work(&self, id: String, job: Job) -> BoxFuture<'_, (String, Job)> {
        Box::pin(async move {
            let done = match job {
                Job::Complete(number) => self.complete(&id, number).await,
                Job::Abort(number) => {
                    let aborted = self.act(&id, Action::Abort(AbortOpen { number })).await;
                    aborted.inspect(|()| tracing::info!(transactional_id = ?id, number, "a transaction timed out and is aborted"))
                }
                Job::Expire(updated_us) => self.expire(&id, updated_us).await,
            };
            if let Err(failure) = done {
                tracing::debug!(transactional_id = ?id, %failure, "a transaction update failed");
                sleep(BACKOFF).await;
            }
            (id, job)
        })
    }

    async fn act(&self, id: &str, action: Action) -> Result<(), Failure> {
        let act = Act::new(id.to_owned(), action);
        let context = CallContext::node(ATTEMPT);
        Box::pin(
            self.transactions
                .act_here(self.coordinator.log.id, &act, &context),
        )
        .await
        .map(drop)
    }

    fn decided(&self, id: &str, number: u64) -> Option<Transaction> {
        self.coordinator.shard.read(|state| {
            state
                .get(id)
                .filter(|known| known.number == number && known.unmarked().is_some())
                .cloned()
        })
    }

    async fn complete(&self, id: &str, number: u64) -> Result<(), Failure> {
        let mut marked = BTreeSet::new();
        while let Some(decided) = self.decided(id, number) {
            self.mark_rest(&decided, &mut marked).await;
            if marked.len() == decided.participants.len() {
                let producer_id = decided.marker.id;
                let shard = &self.coordinator.shard;
                shard.marked.lock().insert((producer_id, number));
                shard.notify();
                if decided.committed {
                    sleep(ADD_HEAD_START).await;
                }
                let complete = Action::Complete(Complete {
                    producer_id,
                    number,
                });
                let recorded = match self.decided(id, number) {
                    Some(_) => self.act(id, complete).await,
                    None => Ok(()),
                };
                shard.marked.lock().remove(&(producer_id, number));
                return recorded;
            }
            sleep(BACKOFF).await;
        }
        Ok(())
    }

    /// Tries the participants that are not in `marked`, and adds those that have their marker or are deleted.
    async fn mark_rest(&self, decided: &Transaction, marked: &mut BTreeSet<u64>) {
        let (state, router) = (
            self.transactions.node.controller(),
            &self.transactions.router,
        );
        let mut by_leader = BTreeMap::<Option<NodeId>, Vec<Found>>::new();
        for (id, participant) in &decided.participants {
            let group = GroupId(*id);
            let found = partition_in(&state, &participant.topic, participant.partition);
            match found.ok().filter(|found| found.group() == group) {
                _ if marked.contains(id) => {}
                Some(place) => {
                    let leader = router.leader_guess(group, &place.nodes(), 0);
                    let leader = leader.filter(|_| participant.topic != GROUPS_TOPIC);
                    by_leader.entry(leader).or_default().push(place);
                }
                None => marked.extend(state.was_deleted(group).then_some(*id)),
            }
        }
        let mut writes = Vec::new();
        for (leader, places) in &by_leader {
            writes.push(self.mark_at(*leader, places, decided));
        }
        marked.extend(join_all(writes).await.into_iter().flatten());
    }

    /// Sends one request for all partitions of a leader, and then one for each that is left.
    async fn mark_at(
        &self,
        leader: Option<NodeId>,
        places: &[Found],
        decided: &Transaction,
    ) -> BTreeSet<u64> {
        let mut marked = BTreeSet::new();
        if leader.is_some() && places.len() > 1 {
            marked.extend(self.mark(places, decided, JOINT_ATTEMPT).await);
        }
        let mut writes = Vec::new();
        for place in places {
            if !marked.contains(&place.group().0) {
                writes.push(self.mark(std::slice::from_ref(place), decided, ATTEMPT));
            }
        }
        let written = stream::iter(writes).buffer_unordered(QUESTIONS_AT_A_TIME);
        marked.extend(written.concat().await);
        marked
    }

    /// Asks the first partition's leader. Returns the ids of those that have their marker.
    async fn mark(&self, places: &[Found], decided: &Transaction, within: Duration) -> Vec<u64> {
        let coordinator = self.transactions.node.replica(self.coordinator.log.id);
        let (Some(coordinator), [place, others @ ..]) = (coordinator, places) else {
            return Vec::new();
        };
        let partition_id = place.group().0;
        let others = Vec::from_iter(others.iter().map(|other| other.group().0));
        let request = TransactionRequest::Mark(WriteMarker {
            producer: decided.marker,
            number: decided.number,
            committed: decided.committed,
            coordinator_term: coordinator.epoch(),
            for_offsets: place.topic.name == GROUPS_TOPIC,
            others: others.clone(),
        });
        let context = CallContext::node(within);
        match self.transactions.ask(place, request, &context).await {
            Ok(reply) => {
                let written = others.into_iter().zip(reply).filter(|(_, byte)| *byte == 1);
                written.map(|(id, _)| id).chain([partition_id]).collect()
            }
            Err(failure) => {
                tracing::debug!(partition_id, %failure, "a transaction marker was not written");
                Vec::new()
            }
        }
    }
}
