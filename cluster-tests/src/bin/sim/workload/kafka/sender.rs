//! An idempotent producer's sequences, batches in flight and retries, for one partition.
//!
//! The three client libraries agree on little beyond five batches in flight, and on DUPLICATE_SEQUENCE_NUMBER as success:
//!
//! | | Java | librdkafka | franz-go |
//! |---|---|---|---|
//! | retries | only the oldest batch | all, once none is in flight | the same, one batch until it succeeds |
//! | a new leader gets batches while others are in flight | yes | no | no |
//! | success after an earlier batch's failure | counts for itself | counts for the earlier ones too | is ignored |
//! | MESSAGE_TOO_LARGE | splits; a single record fails, with a new epoch | fails, with a new epoch | all fail, and their sequences are reused |
//! | OUT_OF_ORDER_SEQUENCE_NUMBER for the oldest batch | new epoch | stops | new epoch |
//! | the same for a later one | retries | new epoch | is ignored |
//! | UNKNOWN_PRODUCER_ID | new epoch | new epoch; stops if it was a retry | new epoch |

use std::collections::VecDeque;

use bytes::Bytes;
use imprint_client::Ambient;
use imprint_cluster_tests::kafka_batches::{self, CODECS};
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    InitProducerIdResponse, ProduceRequest, ProducerId, TransactionalId,
};
use kafka_protocol::records::{Compression, Record, TimestampType};

use super::client::Client;
use super::wire::Connections;
use super::{text, topic_name, unexpected};
use crate::check::Partition;
use crate::check::content::Content;
use crate::history::note;
use crate::workload::{Actor, sleep};
use crate::world::{Host, Millis, now};

/// Also how many batches Kafka recognizes by their sequences alone.
const MAX_IN_FLIGHT: usize = 5;
/// After the workload's end, when the cluster is healthy.
const STUCK_AFTER: Millis = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Library {
    Java,
    Librdkafka,
    FranzGo,
}

#[derive(Debug, Clone, Copy)]
pub struct Identity {
    pub id: ProducerId,
    pub epoch: i16,
}

impl Identity {
    pub fn granted(response: &InitProducerIdResponse) -> Self {
        Self {
            id: response.producer_id,
            epoch: response.producer_epoch,
        }
    }
}

#[derive(Clone, Copy)]
pub struct Options {
    pub library: Library,
    pub transactional_id: Option<&'static str>,
    pub delivery_timeout: Option<Millis>,
}

/// What the application is told about a record.
#[derive(Debug, Clone, Copy)]
pub enum Outcome {
    Stored(Option<u64>),
    /// No attempt had an unknown outcome.
    Refused,
    Unknown,
}

/// Why a producer, or its transaction, cannot go on.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum Stopped {
    #[error("a batch got {0:?}")]
    By(ResponseError),
    /// Only with a transactional id.
    #[error("the delivery timeout has passed")]
    Expired,
    #[error("a healthy cluster keeps refusing a batch")]
    Stuck,
}

/// The records of a batch. `T` names one to the application.
pub type Records<T> = Vec<(T, Bytes)>;

struct Batch<T> {
    records: Records<T>,
    timestamp_ms: i64,
    sequence: Option<i32>,
    /// The number of the request in flight.
    request: Option<u64>,
    may_be_stored: bool,
}

/// What must happen before batches are sent again. Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Recovery {
    None,
    BackOff,
    Drain,
    BumpEpoch,
}

pub struct Sender<'a, T> {
    actor: &'a Actor,
    options: Options,
    compression: Compression,
    pub identity: Identity,
    pub partition: Partition,
    report: Box<dyn Fn(T, Outcome) + 'a>,
    connections: Connections<'a>,
    /// The batches without an outcome, in order.
    queue: VecDeque<Batch<T>>,
    in_flight: VecDeque<(u64, Host)>,
    requests: u64,
    recovery: Recovery,
    epoch: Epoch,
}

/// What starts anew with each producer epoch.
#[derive(Default)]
struct Epoch {
    next_sequence: i32,
    /// The sequence after the last acknowledged one.
    acknowledged: i32,
    acknowledged_batches: usize,
    last_succeeded: bool,
    /// A request got no response, so a node may get it at any time.
    has_strays: bool,
    /// The producer has restarted its sequences without a new epoch.
    is_restarted: bool,
}

impl<'a, T: Copy> Sender<'a, T> {
    pub fn new(
        actor: &'a Actor,
        options: Options,
        identity: Identity,
        partition: Partition,
        report: impl Fn(T, Outcome) + 'a,
    ) -> Self {
        Self {
            actor,
            options,
            // Uncompressed batches are stored packed or plain, whichever is smaller.
            compression: match actor.rng.one_in(2) {
                true => Compression::None,
                false => actor.rng.pick(&CODECS[1..]).1,
            },
            identity,
            partition,
            report: Box::new(report),
            connections: Connections::new(actor),
            queue: VecDeque::new(),
            in_flight: VecDeque::new(),
            requests: 0,
            recovery: Recovery::None,
            epoch: Epoch::default(),
        }
    }

    pub fn has_strays(&self) -> bool {
        self.epoch.has_strays
    }

    /// Uses transaction version 2, in this epoch.
    pub fn begin_epoch(&mut self, identity: Identity) {
        self.connections.is_second_version = true;
        (self.identity, self.epoch) = (identity, Epoch::default());
    }

    /// The request for a batch that follows those that were sent. The network is to hold it back.
    pub fn next_request(&self, records: Records<T>) -> ProduceRequest {
        self.request(&self.batch(records), self.epoch.next_sequence)
    }

    fn batch(&self, records: Records<T>) -> Batch<T> {
        Batch {
            records,
            timestamp_ms: (self.actor.rng.wall_micros() / 1000) as i64,
            sequence: None,
            request: None,
            may_be_stored: false,
        }
    }

    /// Starts again at sequence 0 in the same epoch, as franz-go does after `PurgeTopicsFromClient`. It does nothing where
    /// Kafka too could take a new batch for a retry.
    pub fn restart_sequences(&mut self) {
        if self.epoch.acknowledged_batches > MAX_IN_FLIGHT && !self.epoch.has_strays {
            note!("{} {} restarts its sequences", self.actor, self.partition);
            self.epoch = Epoch {
                is_restarted: true,
                ..Epoch::default()
            };
        }
    }

    /// Returns once every record has an outcome.
    pub async fn deliver(
        &mut self,
        client: &mut Client<'_>,
        batches: Vec<Records<T>>,
    ) -> Result<(), Stopped> {
        for records in batches {
            self.queue.push_back(self.batch(records));
        }
        let result = self.run(client).await;
        while let Some(&(_, node)) = self.in_flight.front() {
            self.connections.close_all();
            self.disconnected(client, node);
        }
        self.fail_all();
        match result {
            Err(Stopped::Expired) if self.options.transactional_id.is_none() => {
                self.recover(Recovery::BumpEpoch);
                Ok(())
            }
            result => result,
        }
    }

    async fn run(&mut self, client: &mut Client<'_>) -> Result<(), Stopped> {
        let expires = self.options.delivery_timeout.map(|timeout| now() + timeout);
        let mut stuck = now() + STUCK_AFTER;
        while !self.queue.is_empty() || !self.in_flight.is_empty() {
            if !self.actor.is_over() {
                stuck = now() + STUCK_AFTER;
            }
            if expires.is_some_and(|expires| now() >= expires) {
                return Err(Stopped::Expired);
            } else if now() >= stuck {
                return Err(Stopped::Stuck);
            }
            if self.in_flight.is_empty() {
                self.resume(client).await;
            }
            match self.next_to_send() {
                Some(at) => self.send(client, at).await,
                None => self.receive(client).await.map_err(Stopped::By)?,
            }
        }
        Ok(())
    }

    fn recover(&mut self, how: Recovery) {
        self.recovery = self.recovery.max(how);
    }

    async fn resume(&mut self, client: &Client<'_>) {
        let recovery = std::mem::replace(&mut self.recovery, Recovery::None);
        if recovery >= Recovery::BackOff {
            client.back_off().await;
        }
        if recovery == Recovery::BumpEpoch {
            self.identity.epoch += 1;
            self.epoch = Epoch::default();
            self.queue
                .iter_mut()
                .for_each(|batch| batch.sequence = None);
        }
    }

    fn next_to_send(&self) -> Option<usize> {
        let at = self
            .queue
            .iter()
            .position(|batch| batch.request.is_none())?;
        let may_send = match self.options.library {
            Library::Java => at == 0 || self.queue[at].sequence.is_none(),
            Library::Librdkafka => true,
            Library::FranzGo => self.in_flight.is_empty() || self.epoch.last_succeeded,
        };
        (may_send && self.recovery < Recovery::Drain && self.in_flight.len() < MAX_IN_FLIGHT)
            .then_some(at)
    }

    async fn send(&mut self, client: &mut Client<'_>, at: usize) {
        let (actor, rng) = (self.actor, &self.actor.rng);
        if self.options.library == Library::Java && at > 0 && rng.one_in(6) {
            // The batch fills slowly, and the metadata is refreshed meanwhile.
            sleep(rng.within(1..500)).await;
            client.forget_route(&self.partition);
        }
        let Some(node) = client
            .route(&self.partition)
            .await
            .map(|route| route.leader)
        else {
            return self.recover(Recovery::Drain);
        };
        if self.connections.connect(node).await.is_none() {
            return self.disconnected(client, node);
        }
        self.requests += 1;
        self.in_flight.push_back((self.requests, node));
        let batch = &mut self.queue[at];
        batch.request = Some(self.requests);
        let sequence = *batch.sequence.get_or_insert(self.epoch.next_sequence);
        let end = sequence + batch.records.len() as i32;
        self.epoch.next_sequence = self.epoch.next_sequence.max(end);
        let (partition, Identity { id, epoch }) = (&self.partition, self.identity);
        note!(
            "{actor} {partition} sends {sequence}..{end} of producer {}, epoch {epoch}, to {node}",
            id.0
        );
        let request = self.request(&self.queue[at], sequence);
        if self.connections.send(node, &request).await.is_none() {
            self.disconnected(client, node);
        }
    }

    fn request(&self, batch: &Batch<T>, first_sequence: i32) -> ProduceRequest {
        let transactional_id = self.options.transactional_id;
        let bytes = Bytes::copy_from_slice;
        // A compacted topic takes no Kafka record without a key.
        let default_key = self.actor.is_compacted().then(|| b"none".to_vec());
        let record = |(content, index): (Content<'_>, i32)| Record {
            transactional: transactional_id.is_some(),
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: self.identity.id.0,
            producer_epoch: self.identity.epoch,
            timestamp_type: TimestampType::Creation,
            offset: index.into(),
            sequence: first_sequence + index,
            timestamp: batch.timestamp_ms,
            key: content.key.or(default_key.clone()).map(Bytes::from),
            value: content.value.map(bytes),
            headers: (content.header.into_iter())
                .map(|(name, body)| (text(name), Some(bytes(body))))
                .collect(),
        };
        let contents = batch
            .records
            .iter()
            .map(|(_, body)| self.actor.content(body));
        let records: Vec<_> = contents.zip(0..).map(record).collect();
        let bytes = kafka_batches::encode(&records, self.compression);
        let data = PartitionProduceData::default()
            .with_index(self.partition.index as i32)
            .with_records(Some(bytes));
        let topic = TopicProduceData::default()
            .with_name(topic_name(&self.partition.topic))
            .with_partition_data(vec![data]);
        ProduceRequest::default()
            .with_transactional_id(transactional_id.map(|id| TransactionalId(text(id))))
            .with_acks(-1)
            .with_timeout_ms(3000)
            .with_topic_data(vec![topic])
    }

    /// The position of the request's batch, unless that has an outcome already.
    fn answered(&mut self, request: u64) -> Option<usize> {
        let mut batches = self.queue.iter_mut();
        batches.position(|batch| batch.request.take_if(|own| *own == request).is_some())
    }

    fn disconnected(&mut self, client: &mut Client<'_>, node: Host) {
        for (request, to) in std::mem::take(&mut self.in_flight) {
            if to != node {
                self.in_flight.push_back((request, to));
                continue;
            }
            self.epoch.has_strays = true;
            if let Some(at) = self.answered(request) {
                self.queue[at].may_be_stored = true;
            }
        }
        client.forget_route(&self.partition);
        self.epoch.last_succeeded = false;
        self.recover(Recovery::Drain);
    }

    async fn receive(&mut self, client: &mut Client<'_>) -> Result<(), ResponseError> {
        let &(request, node) = self.in_flight.front().expect("else a batch can be sent");
        let Some(response) = self.connections.receive::<ProduceRequest>(node).await else {
            self.disconnected(client, node);
            return Ok(());
        };
        self.in_flight.pop_front();
        let Some(at) = self.answered(request) else {
            return Ok(());
        };
        let response = &response.responses[0].partition_responses[0];
        let error = ResponseError::try_from_code(response.error_code);
        let batch = &mut self.queue[at];
        note!(
            "{} {} has {:?} for sequence {} from {node}",
            self.actor,
            self.partition,
            error.map_or(Ok(response.base_offset), Err),
            batch.sequence.unwrap_or_default()
        );
        batch.may_be_stored |= matches!(
            error,
            None | Some(DuplicateSequenceNumber | RequestTimedOut)
        );
        if self.options.library == Library::FranzGo && at > 0 {
            return Ok(());
        }
        self.epoch.last_succeeded = error.is_none();
        match error {
            None => self.succeeded(at, Some(response.base_offset as u64)),
            Some(DuplicateSequenceNumber) => self.succeeded(at, None),
            Some(MessageTooLarge) => self.too_large(at),
            Some(error) if error.is_retriable() && error != CorruptMessage => {
                client.forget_route(&self.partition);
                self.retry();
            }
            Some(error) => return self.refused(at, error, response),
        }
        Ok(())
    }

    fn retry(&mut self) {
        let is_eager = self.options.library == Library::Java && self.actor.rng.one_in(4);
        self.recover(match is_eager {
            true => Recovery::BackOff,
            false => Recovery::Drain,
        });
    }

    fn succeeded(&mut self, at: usize, base_offset: Option<u64>) {
        let batch = self.queue.remove(at).expect("it is in the queue");
        if self.options.library == Library::Librdkafka {
            for (id, _) in self.queue.drain(..at).flat_map(|earlier| earlier.records) {
                (self.report)(id, Outcome::Stored(None));
            }
        }
        let end = batch.sequence.unwrap_or_default() + batch.records.len() as i32;
        self.epoch.acknowledged = self.epoch.acknowledged.max(end);
        self.epoch.acknowledged_batches += 1;
        for ((id, _), index) in batch.records.into_iter().zip(0..) {
            (self.report)(id, Outcome::Stored(base_offset.map(|base| base + index)));
        }
    }

    fn too_large(&mut self, at: usize) {
        let batch = &mut self.queue[at];
        match self.options.library {
            Library::Java if batch.records.len() > 1 => {
                let half = batch.records.len() / 2;
                let second = Batch {
                    records: batch.records.split_off(half),
                    sequence: batch.sequence.map(|first| first + half as i32),
                    ..*batch
                };
                self.queue.insert(at + 1, second);
                self.retry();
            }
            Library::Java | Library::Librdkafka => {
                let batch = self.queue.remove(at).expect("it is in the queue");
                self.fail(batch);
                self.recover(Recovery::BumpEpoch);
            }
            Library::FranzGo => {
                // A stray batch could take the place of a new one with its sequences, on Kafka too.
                self.recover(match self.epoch.has_strays {
                    true => Recovery::BumpEpoch,
                    false => Recovery::Drain,
                });
                self.fail_all();
                self.epoch.next_sequence = self.epoch.acknowledged;
            }
        }
    }

    /// An error about the producer's sequences or identity.
    fn refused(
        &mut self,
        at: usize,
        error: ResponseError,
        response: &PartitionProduceResponse,
    ) -> Result<(), ResponseError> {
        let batch = &self.queue[at];
        let is_oldest = batch.sequence == Some(self.epoch.acknowledged);
        let is_transactional = self.options.transactional_id.is_some();
        let is_explained = self.epoch.is_restarted || self.actor.model().errors.evicts_producers;
        if matches!(error, OutOfOrderSequenceNumber | UnknownProducerId)
            && is_oldest
            && !is_explained
        {
            self.actor.unexplained("its oldest batch", error);
        }
        match (self.options.library, error) {
            (Library::Java, OutOfOrderSequenceNumber) if !is_oldest => self.retry(),
            (Library::Java, UnknownProducerId) if response.log_start_offset < 0 => self.retry(),
            (_, OutOfOrderSequenceNumber | UnknownProducerId)
            | (_, InvalidProducerEpoch | InvalidTxnState | InvalidProducerIdMapping)
            | (_, TransactionAbortable)
                if is_transactional =>
            {
                return Err(error);
            }
            (Library::Librdkafka, OutOfOrderSequenceNumber) if is_oldest => return Err(error),
            (Library::Librdkafka, UnknownProducerId) if batch.may_be_stored => return Err(error),
            (_, OutOfOrderSequenceNumber | UnknownProducerId) => self.recover(Recovery::BumpEpoch),
            _ => unexpected(self.actor, "Produce", error),
        }
        Ok(())
    }

    fn fail_all(&mut self) {
        while let Some(batch) = self.queue.pop_front() {
            self.fail(batch);
        }
    }

    fn fail(&self, batch: Batch<T>) {
        let outcome = match batch.may_be_stored || batch.request.is_some() {
            true => Outcome::Unknown,
            false => Outcome::Refused,
        };
        for (id, _) in batch.records {
            (self.report)(id, outcome);
        }
    }
}
