//! Transactional Kafka producers and a `read_committed` consumer, on the transactional topic (I16).
//!
//! Producers use either transaction version. Those of version 2 have old requests arrive in their later transactions.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId,
    InitProducerIdRequest, ProduceRequest, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::records::Record;

use super::client::{Client, Key};
use super::consumer::{Bound, Fetched, Isolation, visibility};
use super::sender::{Identity, Library, Options, Outcome, Records, Sender, Stopped};
use super::transfers::{move_coordinators, transfer_leader};
use super::wire::{Api, Connections};
use super::{text, topic_name, unexpected};
use crate::check::Invariant::{Atomicity, KafkaErrors};
use crate::check::Partition;
use crate::check::transactions::TransactionId;
use crate::history::{note, require, violated};
use crate::workload::transactions::TOPIC;
use crate::workload::{Actor, sleep};
use crate::world::{Millis, now};

const GROUP: &str = "kafka-transactional";
/// They take turns, so that with a small cap they evict each other between transactions.
const TRANSACTIONAL_IDS: [&str; 3] = ["kafka-a", "kafka-b", "kafka-c"];
/// About how long a leadership transfer takes in a healthy cluster.
const TRANSFER_TAKES: Millis = 36;

/// The transactions that commit an offset, in order. Its metadata is their id.
type WithOffsets = RefCell<Vec<TransactionId>>;

pub async fn run(actor: &Actor) {
    let with_offsets = WithOffsets::default();
    let coordinators = [Key::Transaction(TRANSACTIONAL_IDS[0]), Key::Group(GROUP)];
    futures_util::join!(
        produce(actor, &with_offsets),
        read(actor),
        move_coordinators(actor, &coordinators)
    );
    check_offset(&mut Client::new(actor), &with_offsets).await;
}

/// Aborts every transaction after several writes, and reads meanwhile. The last one begins when the workload is over.
pub(crate) async fn abort_all(actor: &Actor) {
    let abort = async {
        let (mut client, mut is_last) = (Client::new(actor), false);
        while !is_last {
            is_last = actor.is_over();
            if let Ok(producer) = Producer::init(&mut client, TRANSACTIONAL_IDS[0], None).await {
                // The next producer aborts what this one has left.
                let _ = Box::pin(producer.write_and_abort(&mut client)).await;
            }
        }
    };
    futures_util::join!(abort, join_all((0..4).map(|_| read(actor))));
}

fn partitions(actor: &Actor) -> Vec<Partition> {
    let model = actor.model();
    let partition = |(id, index): (&u64, u32)| Partition {
        topic: TOPIC.into(),
        index,
        id: *id,
    };
    let raft_groups = model.transactions.raft_groups.iter();
    raft_groups.zip(0..).map(partition).collect()
}

async fn produce(actor: &Actor, with_offsets: &WithOffsets) {
    let (mut client, mut producers) = (Client::new(actor), BTreeMap::new());
    let ids = &TRANSACTIONAL_IDS[..actor.rng.pick(&[1, 3])];
    while actor.next_turn(1..200).await {
        let id = actor.rng.pick(ids);
        let producer = match producers.remove(id) {
            Some(producer) => Some(producer),
            None => Producer::init(&mut client, id, None).await.ok(),
        };
        if let Some(producer) = producer
            && let Ok(next) = Box::pin(producer.transact(&mut client, with_offsets)).await
        {
            producers.insert(id, next);
        }
        if actor.rng.one_in(4) {
            check_offset(&mut client, with_offsets).await;
        }
    }
}

/// The producer cannot go on, and the application starts a new one.
struct Fenced;

struct Producer<'a> {
    actor: &'a Actor,
    id: &'static str,
    identity: Identity,
    senders: Vec<Sender<'a, usize>>,
    /// A request with an unknown outcome may yet arrive. Without a new epoch it could join or end the next transaction.
    has_strays: bool,
    is_second_version: bool,
    /// Requests of earlier transactions, which the network repeats or has held back.
    late: Vec<Late>,
    timeout: Millis,
    /// When its current transaction began.
    began: Millis,
    /// Another InitProducerId for its id was sent, or may yet arrive.
    may_be_fenced: bool,
}

enum Late {
    End(EndTxnRequest),
    Produce(ProduceRequest),
}

impl<'a> Producer<'a> {
    /// With `previous`, the same producer gets a new epoch. Without, a new one fences it.
    async fn init(
        client: &mut Client<'a>,
        id: &'static str,
        previous: Option<Identity>,
    ) -> Result<Self, Fenced> {
        let (actor, unanswered) = (client.actor, client.connections.unanswered);
        let timeout: Millis = actor.rng.pick(&[500, 4000, 4000]);
        let mut request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(id))))
            .with_transaction_timeout_ms(timeout as i32);
        if let Some(previous) = previous {
            (request.producer_id, request.producer_epoch) = (previous.id, previous.epoch);
        }
        let answer = client
            .ask_coordinator(Key::Transaction(id), &request, |one| one.error_code)
            .await;
        if previous.is_none() && client.connections.unanswered > unanswered {
            client.stray_inits.insert(id);
        }
        let may_be_fenced = client.stray_inits.contains(id);
        if let Some(error) = answer.error.filter(|_| !may_be_fenced) {
            actor.unexplained("InitProducerId", error);
        }
        check_fenced(actor, "InitProducerId", answer.error)?;
        let identity = Identity::granted(&answer.response);
        note!("{actor} has {identity:?} for {id}");
        let options = Options {
            library: actor.rng.pick(&[Library::Java, Library::FranzGo]),
            transactional_id: Some(id),
            delivery_timeout: Some(3000),
        };
        let report = move |message, outcome| {
            if let Outcome::Stored(Some(offset)) = outcome {
                actor.model().transactions.stored(message, offset);
            }
        };
        let sender = |partition| Sender::new(actor, options, identity, partition, report);
        let mut producer = Self {
            actor,
            id,
            identity,
            senders: partitions(actor).into_iter().map(sender).collect(),
            has_strays: false,
            is_second_version: !actor.rng.one_in(3),
            late: Vec::new(),
            timeout,
            began: now(),
            may_be_fenced,
        };
        if producer.is_second_version {
            producer.begin_epoch(identity);
        }
        Ok(producer)
    }

    fn begin_epoch(&mut self, identity: Identity) {
        self.identity = identity;
        for sender in &mut self.senders {
            sender.begin_epoch(identity);
        }
    }

    /// Each late request goes to every node, on a new connection. The answers reach nobody.
    async fn let_late_requests_arrive(&mut self) {
        let mut connections = Connections::new(self.actor);
        connections.is_second_version = true;
        for late in std::mem::take(&mut self.late) {
            for node in self.actor.nodes.iter().copied() {
                note!("{} has a late request arrive at {node}", self.actor);
                match &late {
                    Late::End(request) => drop(connections.call(node, request).await),
                    Late::Produce(request) => drop(connections.call(node, request).await),
                }
            }
        }
    }

    /// A write that is still on its way when its transaction aborts.
    fn hold_back_a_write(&mut self, transaction: TransactionId) {
        let index = self.actor.rng.index(self.senders.len());
        let (message, payload) =
            (self.actor.model().transactions).message(transaction, index as u32, 0);
        let request = self.senders[index].next_request(vec![(message, payload.into())]);
        self.late.push(Late::Produce(request));
    }

    /// Runs one transaction, and returns the producer for the next.
    async fn transact(
        mut self,
        client: &mut Client<'a>,
        with_offsets: &WithOffsets,
    ) -> Result<Self, Fenced> {
        let (actor, rng) = (self.actor, &self.actor.rng);
        let transaction = actor.model().transactions.begin();
        note!("{actor} begins transaction {transaction} as {}", self.id);
        client.connections.is_second_version = self.is_second_version;
        self.began = now();
        let mut is_whole = match self.is_second_version && rng.one_in(3) {
            true => self.write_during_transfer(client, transaction).await,
            false => self.write(client, transaction).await?,
        };
        if !self.late.is_empty() && rng.one_in(2) {
            self.let_late_requests_arrive().await;
        }
        if rng.one_in(2) && !actor.is_compacted() {
            with_offsets.borrow_mut().push(transaction);
            self.send_offset(client, transaction).await?;
        }
        sleep(rng.pick(&[0, 0, 0, 50, 700])).await;
        let successor = match rng.one_in(8) {
            true => Some(Self::init(client, self.id, None).await?),
            false => None,
        };
        self.may_be_fenced |= successor.is_some();
        if is_whole && rng.one_in(3) {
            is_whole = self.write(client, transaction).await?;
        }
        let commit = is_whole && !rng.one_in(4);
        if commit && successor.is_none() {
            actor.model().transactions.request_commit(transaction);
        }
        if self.is_second_version && !commit {
            self.hold_back_a_write(transaction);
        }
        let ended = self.end(client, commit).await;
        if ended.is_ok() {
            let ledger = &mut actor.model().transactions;
            ledger.ended(transaction, commit, "EndTxn");
        }
        if let Some(successor) = successor {
            return Ok(successor);
        }
        ended?;
        let has_strays = self.has_strays || self.senders.iter().any(Sender::has_strays);
        if self.is_second_version || (is_whole && !has_strays) {
            return Ok(self);
        }
        Self::init(client, self.id, Some(self.identity)).await
    }

    async fn write_and_abort(mut self, client: &mut Client<'a>) -> Result<(), Fenced> {
        let transaction = self.actor.model().transactions.begin();
        client.connections.is_second_version = self.is_second_version;
        for _ in 0..6 {
            if !self.write(client, transaction).await? {
                break;
            }
            sleep(100).await;
        }
        self.end(client, false).await?;
        let ledger = &mut self.actor.model().transactions;
        ledger.ended(transaction, false, "EndTxn");
        Ok(())
    }

    /// Whether all that it sent to a random partition was acknowledged.
    async fn write(
        &mut self,
        client: &mut Client<'_>,
        transaction: TransactionId,
    ) -> Result<bool, Fenced> {
        let (actor, rng) = (self.actor, &self.actor.rng);
        let index = rng.index(self.senders.len());
        if !self.is_second_version {
            self.add_partition(client, index as i32).await?;
        }
        let record = |_| {
            let (ledger, padding) = (&mut actor.model().transactions, rng.pick(&[0, 500, 5000]));
            let (message, payload) = ledger.message(transaction, index as u32, padding);
            (message, payload.into())
        };
        let batch = |_| (0..rng.pick(&[1, 2])).map(record).collect();
        let batches = (0..rng.pick(&[1, 1, 3])).map(batch).collect();
        Ok(self.deliver(client, index, batches).await)
    }

    /// Writes to both partitions in one request, while the second one's leadership moves to the leader of the first.
    async fn write_during_transfer(
        &mut self,
        client: &mut Client<'_>,
        transaction: TransactionId,
    ) -> bool {
        let (actor, rng) = (self.actor, &self.actor.rng);
        let batches = [0, 1].map(|index| {
            let (message, payload) = actor.model().transactions.message(transaction, index, 0);
            vec![(message, Bytes::from(payload))]
        });
        let [mut request, mut second] =
            [0, 1].map(|at| self.senders[at].next_request(batches[at].clone()));
        request.topic_data.append(&mut second.topic_data);
        if let Some(route) = client.route(&self.senders[0].partition).await {
            let node = route.leader;
            let second = client.route(&self.senders[1].partition).await;
            if second.is_some_and(|second| second.leader == node) {
                transfer_leader(actor, TOPIC, 1, None).await;
            }
            let write = async {
                sleep(rng.within(TRANSFER_TAKES / 2..TRANSFER_TAKES)).await;
                client.connections.call(node, &request).await
            };
            let ((), response) =
                futures_util::join!(transfer_leader(actor, TOPIC, 1, Some(node)), write);
            for topic in response.iter().flat_map(|response| &response.responses) {
                let error = ResponseError::try_from_code(topic.partition_responses[0].error_code);
                note!("{actor} writes to {node} during a transfer: {error:?}");
                self.check_retriable("Produce", error.filter(|error| !error.is_retriable()));
            }
        }
        // A batch that is stored already counts as a retry.
        let [first, second] = batches;
        self.deliver(client, 0, vec![first]).await && self.deliver(client, 1, vec![second]).await
    }

    /// Only its timeout or a successor ends a correct producer's transaction, and both raise the epoch (I38).
    fn check_retriable(&self, request: &str, error: Option<ResponseError>) {
        let may_have_ended = self.may_be_fenced
            || self
                .actor
                .model()
                .errors
                .may_have_timed_out(self.began, self.timeout);
        match error {
            // The sender checks those about sequences.
            None | Some(OutOfOrderSequenceNumber | UnknownProducerId) => {}
            Some(ProducerFenced | InvalidProducerEpoch) if may_have_ended => {}
            Some(InvalidTxnState) if may_have_ended && request == EndTxnRequest::NAME => {}
            Some(error) => self.actor.unexplained(request, error),
        }
    }

    /// Whether all batches were acknowledged.
    async fn deliver(
        &mut self,
        client: &mut Client<'_>,
        index: usize,
        batches: Vec<Records<usize>>,
    ) -> bool {
        let actor = self.actor;
        match self.senders[index].deliver(client, batches).await {
            Ok(()) => true,
            Err(Stopped::Stuck) => violated!(KafkaErrors, "{actor} is stuck in a transaction"),
            Err(stopped) => {
                note!("{actor} must abort its transaction: {stopped}");
                if let Stopped::By(error) = stopped {
                    self.check_retriable("Produce", Some(error));
                }
                false
            }
        }
    }

    async fn ask<R: Api>(
        &mut self,
        client: &mut Client<'_>,
        key: Key,
        request: R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<(), Fenced> {
        let answer = client.ask_coordinator(key, &request, code).await;
        self.has_strays |= answer.is_repeated;
        self.check_retriable(R::NAME, answer.error);
        check_fenced(self.actor, R::NAME, answer.error)
    }

    fn transactional_id(&self) -> TransactionalId {
        TransactionalId(text(self.id))
    }

    async fn add_partition(&mut self, client: &mut Client<'_>, index: i32) -> Result<(), Fenced> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![index]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(self.identity.id)
            .with_v3_and_below_producer_epoch(self.identity.epoch)
            .with_v3_and_below_topics(vec![topic]);
        self.ask(client, Key::Transaction(self.id), request, |response| {
            response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })
        .await
    }

    async fn send_offset(
        &mut self,
        client: &mut Client<'_>,
        transaction: TransactionId,
    ) -> Result<(), Fenced> {
        let add = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.identity.id)
            .with_producer_epoch(self.identity.epoch)
            .with_group_id(GroupId(text(GROUP)));
        if !self.is_second_version {
            self.ask(client, Key::Transaction(self.id), add, |one| one.error_code)
                .await?;
        }
        let offset = TxnOffsetCommitRequestPartition::default()
            .with_committed_metadata(Some(transaction.to_string().into()));
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![offset]);
        let commit = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.identity.id)
            .with_producer_epoch(self.identity.epoch)
            .with_group_id(GroupId(text(GROUP)))
            .with_topics(vec![topic]);
        self.ask(client, Key::Group(GROUP), commit, |response| {
            response.topics[0].partitions[0].error_code
        })
        .await
    }

    async fn end(&mut self, client: &mut Client<'_>, commit: bool) -> Result<(), Fenced> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.identity.id)
            .with_producer_epoch(self.identity.epoch)
            .with_committed(commit);
        let key = Key::Transaction(self.id);
        if !self.is_second_version {
            return self.ask(client, key, request, |one| one.error_code).await;
        }
        let answer = client
            .ask_coordinator(key, &request, |one| one.error_code)
            .await;
        self.check_retriable(EndTxnRequest::NAME, answer.error);
        // The transaction has timed out.
        if commit && answer.error == Some(InvalidTxnState) {
            return Err(Fenced);
        }
        check_fenced(self.actor, "EndTxn", answer.error)?;
        self.late.push(Late::End(request));
        self.begin_epoch(Identity {
            id: answer.response.producer_id,
            epoch: answer.response.producer_epoch,
        });
        Ok(())
    }
}

fn check_fenced(actor: &Actor, request: &str, error: Option<ResponseError>) -> Result<(), Fenced> {
    match error {
        None => Ok(()),
        Some(ProducerFenced | InvalidProducerEpoch) => Err(Fenced),
        Some(error) => unexpected(actor, request, error),
    }
}

/// The committed offset is that of the last transaction that is known to have committed, or of a later one.
async fn check_offset(client: &mut Client<'_>, with_offsets: &WithOffsets) {
    let actor = client.actor;
    if with_offsets.borrow().is_empty() {
        return;
    }
    let due = actor
        .model()
        .transactions
        .last_committed(&with_offsets.borrow());
    let committed = client.committed_offset(GROUP, &partitions(actor)[0]).await;
    let found = committed.and_then(|found| found.metadata?.parse().ok());
    actor.model().transactions.offset_fetched(due, found);
}

/// Fetches at the last stable offset, or anywhere before it. A compacted topic has its own readers.
async fn read(actor: &Actor) {
    let (mut client, rng) = (Client::new(actor), &actor.rng);
    while !actor.is_compacted() && actor.next_turn(1..150).await {
        let partition = rng.pick(&partitions(actor));
        let Some(route) = client.route(&partition).await else {
            continue;
        };
        let seen = actor.model().transactions.read_so_far(partition.index);
        let offset = rng.pick(&[seen, seen, rng.within(0..seen + 1)]);
        let fetch = client.fetch(&partition, &route, offset, Isolation::Committed);
        let next = match fetch.await {
            Some(Fetched::Records(data, records)) => filter(actor, &partition, &data, &records),
            Some(Fetched::OutOfRange) => {
                client
                    .list_offset(&partition, &route, Bound::Earliest)
                    .await
            }
            None => None,
        };
        if let Some(next) = next {
            actor
                .model()
                .transactions
                .read_reached(partition.index, next);
        }
    }
}

/// Tells the ledger what is shown and what is hidden. Returns the offset after the last record.
fn filter(
    actor: &Actor,
    partition: &Partition,
    data: &PartitionData,
    records: &[Record],
) -> Option<u64> {
    let stable = data.last_stable_offset;
    let (first, next) = (records.first()?.offset, records.last()?.offset + 1);
    let witness = format!("a fetch of {partition} at {first}..{next}");
    require!(
        Atomicity,
        next <= stable,
        "{witness} passes the last stable offset {stable}"
    );
    for (record, is_shown) in visibility(data, records) {
        let payload = record.value.as_deref().unwrap_or_default();
        let ledger = &mut actor.model().transactions;
        ledger.read_message(payload, record.offset as u64, is_shown, &witness);
    }
    Some(next as u64)
}
