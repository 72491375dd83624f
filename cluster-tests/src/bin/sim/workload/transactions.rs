//! Transactions on a topic of their own: two producers, late and repeated requests, committed reads, trims and forced aborts.
//!
//! A compacted topic is shared with the other clients, which do the reading and trimming. No offsets are committed then.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use imprint_client::{
    BatchBuilder, BatchLimits, ClientError, Isolation, Message, NewMessage, NewTopic, Outcome,
    PollOptions, Position, ProduceError, ProducerBatch, RetryUnknown, SendOptions,
    TransactionOptions, TransactionalProducer, TrimTopic, v1,
};
use imprint_proto::batch::ProducerStamp;

use super::{Actor, DEADLINE, admin, sleep};
use crate::check::Invariant::Liveness;
use crate::check::transactions::{Ledger, TransactionId};
use crate::history::{note, violated};
use crate::plan::LocalRetention;
use crate::world::{Millis, now};

pub const TOPIC: &str = "x";
const PARTITIONS: [u32; 2] = [0, 1];
const GROUP: &str = "transactional";
/// The transactional ids.
const MANUAL: &str = "manual";
const LIBRARY: &str = "library";

type Identity = v1::TransactionalIdentity;

/// A request of the manual producer, which may be sent late or repeated at any time.
#[derive(Clone)]
enum Request {
    Add(Identity, u32),
    Send {
        partition: u32,
        message: usize,
        batch: ProducerBatch,
    },
    Offsets(Identity, TransactionId),
    End {
        producer: Identity,
        transaction: TransactionId,
        commit: bool,
    },
}

struct Workload<'a> {
    actor: &'a Actor,
    requests: RefCell<Vec<Request>>,
    /// When the operator last chose a transaction to abort.
    forced_abort_at: Cell<Millis>,
}

pub async fn set_up(actor: Actor, local_retention: Option<LocalRetention>) {
    let mut settings = admin::settings(local_retention);
    settings.extend(admin::long_segments(&actor));
    settings.insert("transactions".into(), "true".into());
    let topic = NewTopic {
        name: TOPIC.into(),
        partitions: 2,
        replication: 3,
        settings,
    };
    let created = actor.client.admin().create_topic(topic).await;
    let topic = created
        .unwrap_or_else(|error| violated!(Liveness, "a healthy cluster creates no topic: {error}"));
    actor.model().transactions.raft_groups = topic
        .partitions
        .iter()
        .map(|one| one.partition_id)
        .collect();
}

pub async fn run(actor: &Actor) {
    let workload = Workload::new(actor);
    let turns = |pause: u64| stream::repeat(()).take_while(move |()| actor.next_turn(1..pause));
    futures_util::join!(
        workload.produce_manually(),
        workload.produce_with_library(),
        turns(150).for_each_concurrent(4, |()| workload.repeat()),
        turns(150).for_each_concurrent(8, |()| workload.read()),
        turns(1000).for_each(|()| workload.operate()),
    );
}

/// Sends a batch to a partition before adding it, and then commits. That batch belongs to a transaction that never commits.
pub(crate) async fn send_strays(actor: &Actor) {
    let (workload, calls) = (Workload::new(actor), actor.client.transactions());
    while actor.next_turn(1..100).await {
        let Ok(producer) = actor.call(calls.init(MANUAL, DEADLINE)).await else {
            continue;
        };
        let [stray, transaction] = [(); 2].map(|()| workload.ledger().begin());
        workload.issue(workload.send(&producer, stray, 0, 0)).await;
        workload.issue(Request::Add(producer.clone(), 0)).await;
        workload.ledger().request_commit(transaction);
        let end = Request::End {
            producer,
            transaction,
            commit: true,
        };
        workload.issue(end).await;
    }
}

/// Returns once nothing hangs: every transaction is complete, and every replica serves its whole log.
pub async fn audit(actor: Actor) {
    let workload = Workload::new(&actor);
    while let Err(unmet) = workload.audit().await {
        note!("transactions: {unmet}");
        sleep(300).await;
    }
}

impl<'a> Workload<'a> {
    fn new(actor: &'a Actor) -> Self {
        Self {
            actor,
            requests: RefCell::default(),
            forced_abort_at: Cell::default(),
        }
    }

    fn ledger(&self) -> RefMut<'_, Ledger> {
        RefMut::map(self.actor.model(), |model| &mut model.transactions)
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.actor.rng.pick(&[300, 1500, 4000]))
    }

    fn message(&self, transaction: TransactionId, partition: u32) -> (usize, Vec<u8>) {
        let len = self.actor.rng.pick(&[0, 500, 9000]) * self.actor.scale();
        self.ledger().message(transaction, partition, len)
    }

    /// Returns the next identity for an End.
    async fn perform(&self, request: Request) -> Result<Option<Identity>, ClientError> {
        let (client, calls) = (&self.actor.client, self.actor.client.transactions());
        match request {
            Request::Add(producer, partition) => calls.add(&producer, TOPIC, partition).await?,
            Request::Send {
                partition,
                message,
                batch,
            } => {
                let options = SendOptions {
                    retry_unknown: RetryUnknown::Yes,
                    ..SendOptions::default()
                };
                let stored = client.send(TOPIC, partition, &batch, options).await?;
                self.ledger().stored(message, stored.base_offset);
            }
            Request::Offsets(producer, transaction) => {
                let offset = v1::OffsetCommit {
                    topic: TOPIC.into(),
                    metadata: transaction.to_string(),
                    ..Default::default()
                };
                calls
                    .commit_offsets(
                        &producer,
                        v1::CommitOffsetsRequest {
                            group: GROUP.into(),
                            offsets: vec![offset],
                            ..Default::default()
                        },
                    )
                    .await?;
            }
            Request::End {
                producer,
                transaction,
                commit,
            } => {
                let ended = calls
                    .end(v1::EndTransactionRequest {
                        producer: Some(producer),
                        commit,
                        wait_for_markers: false,
                    })
                    .await;
                match ended.as_ref().map_err(ClientError::reason) {
                    Ok(_) => self.ledger().ended(transaction, commit, "End"),
                    Err(Some("TRANSACTION_ABORTED")) => {
                        self.ledger().ended(transaction, false, "a refused End")
                    }
                    Err(_) => {}
                }
                return ended.map(Some);
            }
        }
        Ok(None)
    }

    /// `None` if the request failed, or if it is held back and only [`Workload::repeat`] may send it.
    async fn issue(&self, request: Request) -> Option<Option<Identity>> {
        self.requests.borrow_mut().push(request.clone());
        if self.actor.rng.one_in(25) {
            return None;
        }
        let result = self.actor.call(Box::pin(self.perform(request))).await;
        result
            .inspect_err(|error| note!("{} transaction request: {error}", self.actor))
            .ok()
    }

    async fn repeat(&self) {
        let age = self.actor.rng.index(self.actor.rng.pick(&[2, 10, 100]));
        let request = self.requests.borrow().iter().rev().nth(age).cloned();
        if let Some(request) = request {
            // Most are refused. The reads check that none did harm.
            let _ = self.actor.call(Box::pin(self.perform(request))).await;
        }
    }

    fn send(
        &self,
        producer: &Identity,
        transaction: TransactionId,
        partition: u32,
        first_sequence: u32,
    ) -> Request {
        let (message, payload) = self.message(transaction, partition);
        let mut builder = BatchBuilder::for_transaction(BatchLimits::default());
        let content = self.actor.content(&payload);
        builder
            .push(Message {
                payload: content.payload(),
                headers: &content.native_headers(),
                ..Message::default()
            })
            .expect("it fits");
        let stamp = ProducerStamp {
            producer_id: producer.producer_id,
            epoch: producer.epoch as u16,
            first_sequence,
        };
        Request::Send {
            partition,
            message,
            batch: builder.build_stamped(stamp).expect("it has a message"),
        }
    }

    async fn produce_manually(&self) {
        let (actor, mut identity) = (self.actor, None);
        let with_offsets = actor.rng.one_in(2) && !actor.is_compacted();
        while actor.next_turn(1..100).await {
            let Some(producer) = identity.take() else {
                identity = actor
                    .call(actor.client.transactions().init(MANUAL, self.timeout()))
                    .await
                    .ok();
                continue;
            };
            let transaction = self.ledger().begin();
            let is_whole = self
                .write(&producer, transaction, with_offsets)
                .await
                .is_some();
            sleep(actor.rng.pick(&[0, 0, 0, 50, 600])).await;
            let commit = is_whole && !actor.rng.one_in(4);
            if commit {
                self.ledger().request_commit(transaction);
            }
            identity = self
                .issue(Request::End {
                    producer,
                    transaction,
                    commit,
                })
                .await
                .flatten();
        }
    }

    /// `Some` if everything was acknowledged.
    async fn write(
        &self,
        producer: &Identity,
        transaction: TransactionId,
        with_offsets: bool,
    ) -> Option<()> {
        let rng = &self.actor.rng;
        let left_out = rng.one_in(4).then(|| rng.pick(&PARTITIONS));
        for partition in PARTITIONS {
            if Some(partition) == left_out {
                // A batch for a partition that was not added belongs to a transaction that never commits.
                let stray = self.ledger().begin();
                self.issue(self.send(producer, stray, partition, 0)).await;
                continue;
            }
            self.issue(Request::Add(producer.clone(), partition))
                .await?;
            for sequence in 0..rng.pick(&[0, 1, 1, 3]) {
                self.issue(self.send(producer, transaction, partition, sequence))
                    .await?;
            }
        }
        if with_offsets {
            self.ledger().with_offsets.push(transaction);
            self.issue(Request::Offsets(producer.clone(), transaction))
                .await?;
        }
        Some(())
    }

    async fn produce_with_library(&self) {
        let actor = self.actor;
        while actor.next_turn(1..300).await {
            let mut options = TransactionOptions::default();
            options.timeout = self.timeout();
            let timeout = options.timeout.as_millis() as Millis;
            (
                options.producer.delivery_timeout,
                options.producer.batch_messages,
            ) = (DEADLINE, 2);
            // Now and then the two producers fence each other.
            let id = if actor.rng.one_in(6) { MANUAL } else { LIBRARY };
            let Ok(mut producer) = actor.client.transactional_producer(id, options).await else {
                continue;
            };
            while actor.next_turn(1..200).await {
                let (transaction, began) = (self.ledger().begin(), now());
                match Box::pin(self.transact(&mut producer, transaction)).await {
                    Ok(true) => continue,
                    Err(ProduceError::Call(error)) if id == LIBRARY => {
                        self.check_retriable(&error, began, timeout)
                    }
                    _ => {}
                }
                if actor.rng.one_in(4) || producer.abort().await.is_err() {
                    break;
                }
                self.ledger()
                    .ended(transaction, false, "the library's abort");
            }
        }
    }

    /// Only its timeout and the operator abort the transaction of a producer that has its id to itself (I38).
    fn check_retriable(&self, error: &ClientError, began: Millis, timeout: Millis) {
        let may_be_aborted = self.forced_abort_at.get() >= began
            || self.actor.model().errors.may_have_timed_out(began, timeout);
        let explained: &[&str] = match may_be_aborted {
            true => &["TRANSACTION_ABORTED", "PRODUCER_FENCED"],
            false => &[],
        };
        self.actor
            .check_retriable("a transaction", error, explained);
    }

    /// Whether it committed.
    async fn transact(
        &self,
        producer: &mut TransactionalProducer,
        transaction: TransactionId,
    ) -> Result<bool, ProduceError> {
        let (rng, mut deliveries) = (&self.actor.rng, Vec::new());
        for _ in 0..rng.within(1..8) {
            let partition = rng.pick(&PARTITIONS);
            let (id, payload) = self.message(transaction, partition);
            let content = self.actor.content(&payload);
            let message = NewMessage {
                partition: Some(partition),
                payload: content.payload(),
                headers: &content.native_headers(),
                ..NewMessage::default()
            };
            deliveries.push((id, producer.topic(TOPIC).await?.send(message).await?));
        }
        sleep(rng.pick(&[0, 5, 20, 100])).await;
        if rng.one_in(4) {
            return Ok(false);
        }
        self.ledger().request_commit(transaction);
        let result = producer.commit().await;
        if !result
            .as_ref()
            .is_err_and(|error| error.outcome() == Outcome::Unknown)
        {
            self.ledger()
                .ended(transaction, result.is_ok(), "the library's commit");
        }
        for (id, delivery) in deliveries {
            if let Some(offset) = delivery.wait().await?.offset {
                self.ledger().stored(id, offset);
            }
        }
        result?;
        Ok(true)
    }

    async fn replicas(&self, partition: u32) -> Result<Vec<u64>, ClientError> {
        let topic = self.actor.client.admin().get_topic(TOPIC).await?;
        Ok(topic.partitions[partition as usize]
            .replicas
            .iter()
            .map(|replica| replica.node_id)
            .collect())
    }

    async fn poll(
        &self,
        partition: u32,
        from: Position,
        options: PollOptions,
    ) -> Result<(v1::PollResponse, Vec<usize>), ClientError> {
        let client = self.actor.client.with_isolation(Isolation::Committed);
        let reply = self
            .actor
            .call(client.poll(TOPIC, partition, from, options))
            .await?;
        let witness = format!(
            "{TOPIC}/{partition} at {}..{} on n{}",
            reply.position_offset,
            reply.next_offset,
            options.at_node.unwrap_or(0)
        );
        let found = self.ledger().read(partition, &reply, &witness);
        Ok((reply, found))
    }

    async fn read(&self) {
        if self.actor.is_compacted() {
            return;
        }
        let rng = &self.actor.rng;
        let partition = rng.pick(&PARTITIONS);
        let Ok(nodes) = self.replicas(partition).await else {
            return;
        };
        let seen = self.ledger().read_so_far(partition);
        let from = rng.pick(&[
            Position::First,
            Position::Last(5),
            Position::Offset(seen),
            Position::Offset(rng.within(0..seen + 1)),
        ]);
        let options = PollOptions {
            at_node: Some(rng.pick(&nodes)),
            max_bytes: rng.pick(&[1, 12_000, 40_000]),
            ..PollOptions::default()
        };
        // The replica may be down, or the offset trimmed.
        let _ = self.poll(partition, from, options).await;
    }

    async fn check_offsets(&self) -> Result<(), ClientError> {
        if self.ledger().with_offsets.is_empty() {
            return Ok(());
        }
        let with_offsets = self.ledger().with_offsets.clone();
        let due = self.ledger().last_committed(&with_offsets);
        let offsets = match self.actor.client.groups().committed(GROUP, &[]).await {
            Err(error) if error.reason() == Some("GROUP_NOT_FOUND") => Vec::new(),
            offsets => offsets?,
        };
        let found = offsets
            .first()
            .and_then(|offset| offset.metadata.parse().ok());
        self.ledger().offset_fetched(due, found);
        Ok(())
    }

    async fn operate(&self) {
        let (client, rng) = (&self.actor.client, &self.actor.rng);
        let done = match rng.within(0..6) {
            0 => {
                let (calls, id) = (client.transactions(), rng.pick(&[MANUAL, LIBRARY]));
                let abort = async {
                    let number = calls.describe(id).await?.number;
                    self.forced_abort_at.set(now());
                    calls.abort(id, number).await
                };
                abort.await
            }
            1 | 2 if !self.actor.is_compacted() => {
                let trim = TrimTopic {
                    topic: TOPIC.into(),
                    partitions: vec![rng.pick(&PARTITIONS)],
                    before: Position::Last(rng.pick(&[0, 10, 60]) * self.actor.scale() as u64),
                    dry_run: false,
                };
                client.admin().trim_topic(trim).await.map(drop)
            }
            _ => self.check_offsets().await,
        };
        if let Err(error) = done {
            note!("{} transaction operator: {error}", self.actor);
        }
    }

    async fn audit(&self) -> Result<(), Box<dyn std::error::Error>> {
        let all = self.actor.client.transactions().list().await?;
        if let Some(open) = all.iter().find(|one| one.opened_at_us.is_some()) {
            return Err(format!("{} is {:?}", open.transactional_id, open.state()).into());
        }
        if self.actor.is_compacted() {
            return Ok(self.actor.model().audit_compacted_transactions()?);
        }
        let mut logs = Vec::new();
        for partition in PARTITIONS {
            for node in self.replicas(partition).await? {
                let options = PollOptions {
                    at_node: Some(node),
                    linearizable: true,

                    ..PollOptions::default()
                };
                let (mut reply, mut found) = self.poll(partition, Position::First, options).await?;
                let start = reply.position_offset;
                while !reply.batches.is_empty() {
                    let (next, more) = self
                        .poll(partition, Position::Offset(reply.next_offset), options)
                        .await?;
                    found.extend(more);
                    reply = next;
                }
                let witness = format!("{TOPIC}/{partition} on n{node}");
                if reply.next_offset < reply.commit_offset {
                    return Err(
                        format!("{witness} is stuck at offset {}", reply.next_offset).into(),
                    );
                }
                logs.push((partition, start, BTreeSet::from_iter(found), witness));
            }
        }
        self.check_offsets().await?;
        for (partition, start, found, witness) in logs {
            self.ledger().audit(partition, start, &found, &witness);
        }
        Ok(())
    }
}
