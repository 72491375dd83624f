//! Transactions, on top of one [`Producer`] per topic and transaction.
//!
//! Each transaction has its own epoch and its own producers, so a late batch of one cannot end up in the next.

use super::identity::ProducerIdentity;
use super::{Delivery, Guarantee, NewMessage, ProduceError, Producer, ProducerOptions};
use crate::client::Client;
use crate::error::{ClientError, Outcome};
use crate::partitioner::Partitioner;
use futures_util::future::join_all;
use imprint_proto::limits::{BatchLimits, REMEMBERED_BATCHES};
use imprint_proto::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;
use tonic::Code;

/// How long a topic's partitions and limits are reused for new transactions.
const METADATA_MAX_AGE: Duration = Duration::from_secs(5);
/// Requests that add partitions to a transaction at a time. More would only queue at the coordinator while their timeouts run.
const MAX_CONCURRENT_ADDS: usize = 64;

/// Settings of a [`TransactionalProducer`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TransactionOptions {
    /// The cluster aborts a transaction that is open for this long. Default 60 s; at most `transactions.max_timeout`,
    /// by default one hour.
    pub timeout: Duration,
    /// Settings of each topic's producer. `guarantee`, `name` and `stop_at_failure` are ignored.
    pub producer: ProducerOptions,
    /// How keys map to partitions. Default: by each topic's own.
    pub partitioner: Partitioner,
}

impl Default for TransactionOptions {
    fn default() -> Self {
        TransactionOptions {
            timeout: Duration::from_secs(60),
            producer: ProducerOptions::default(),
            partitioner: Partitioner::OfTopic,
        }
    }
}

/// The state of one transaction that its per-topic producers share.
#[derive(Debug)]
pub(super) struct Transaction {
    identity: v1::TransactionalIdentity,
    /// Set before the first request that may open the transaction at the coordinator.
    may_be_open: AtomicBool,
    adds: Semaphore,
    /// By topic: the request that further partitions can still join.
    unsent: Mutex<BTreeMap<String, Arc<SharedAdd>>>,
}

/// One request for partitions of a topic. If the task that sends it is cancelled, another that waits for it takes over.
#[derive(Debug, Default)]
struct SharedAdd {
    partitions: Mutex<Vec<u32>>,
    result: OnceCell<Result<(), ClientError>>,
}

impl Transaction {
    fn new(identity: v1::TransactionalIdentity) -> Arc<Self> {
        Arc::new(Transaction {
            identity,
            may_be_open: AtomicBool::new(false),
            adds: Semaphore::new(MAX_CONCURRENT_ADDS),
            unsent: Mutex::default(),
        })
    }

    /// Adds a partition, and returns the identity for its batches.
    pub async fn add(
        &self,
        client: &Client,
        topic: &str,
        partition: u32,
    ) -> Result<ProducerIdentity, ClientError> {
        self.may_be_open.store(true, Ordering::Release);
        let shared = self.join_unsent(topic, partition);
        let send = || self.send(client, topic, &shared);
        shared.result.get_or_init(send).await.clone()?;
        Ok(ProducerIdentity {
            producer_id: self.identity.producer_id,
            epoch: u16::try_from(self.identity.epoch).unwrap_or(u16::MAX),
            dedup_window_batches: REMEMBERED_BATCHES as u32,
        })
    }

    fn join_unsent(&self, topic: &str, partition: u32) -> Arc<SharedAdd> {
        let mut unsent = self.unsent.lock();
        let shared = unsent.entry(topic.to_owned()).or_default();
        shared.partitions.lock().push(partition);
        Arc::clone(shared)
    }

    async fn send(
        &self,
        client: &Client,
        topic: &str,
        shared: &Arc<SharedAdd>,
    ) -> Result<(), ClientError> {
        // A flush wakes the senders of all partitions at once.
        tokio::task::yield_now().await;
        let _turn = self.adds.acquire().await;
        self.unsent.lock().retain(|_, it| !Arc::ptr_eq(it, shared));
        let (calls, partitions) = (client.transactions(), shared.partitions.lock().clone());
        calls.add_all(&self.identity, topic, &partitions).await
    }
}

#[derive(Debug)]
enum State {
    Writing,
    /// The transaction can only be aborted.
    Failed(ClientError),
    /// A commit was sent, and its outcome is not known.
    InDoubt,
}

/// Writes messages to several topics, together with consumer offsets, so that all take effect or none does.
///
/// ```no_run
/// # async fn example(client: imprint_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use imprint_client::{NewMessage, TransactionOptions};
///
/// let mut producer = client.transactional_producer("transfers", TransactionOptions::default()).await?;
/// producer.send("debits", NewMessage { payload: b"-5", ..NewMessage::default() }).await?;
/// producer.send("credits", NewMessage { payload: b"+5", ..NewMessage::default() }).await?;
/// producer.commit().await?;
/// producer.close().await?;
/// # Ok(())
/// # }
/// ```
///
/// The first message or offset opens a transaction. One that is open when the producer is dropped holds back committed readers
/// until it times out or its id is taken over.
#[derive(Debug)]
pub struct TransactionalProducer {
    client: Client,
    options: ProducerOptions,
    partitioner: Partitioner,
    transaction: Arc<Transaction>,
    state: State,
    producers: Vec<Producer>,
    metadata: BTreeMap<String, (Instant, v1::Topic, BatchLimits)>,
    /// The last successful commit or abort request. `close` repeats it to wait for the markers.
    last_end_request: Option<v1::EndTransactionRequest>,
}

impl Client {
    /// Takes over a transactional id: its previous producer is fenced, and that producer's open transaction aborted.
    ///
    /// # Errors
    /// As for [`Transactions::init`](crate::Transactions::init). If the outcome is unknown, the previous producer may have
    /// been fenced.
    pub async fn transactional_producer(
        &self,
        id: &str,
        options: TransactionOptions,
    ) -> Result<TransactionalProducer, ClientError> {
        let identity = self.transactions().init(id, options.timeout).await?;
        Ok(TransactionalProducer {
            client: self.clone(),
            options: ProducerOptions {
                guarantee: Guarantee::ExactlyOnce,
                name: id.to_owned(),
                stop_at_failure: true,
                ..options.producer
            },
            partitioner: options.partitioner,
            transaction: Transaction::new(identity),
            state: State::Writing,
            producers: Vec::new(),
            metadata: BTreeMap::new(),
            last_end_request: None,
        })
    }
}

impl TransactionalProducer {
    /// Accepts a message into the transaction. [`commit`](Self::commit) reports whether it was stored.
    ///
    /// # Errors
    /// As for [`topic`](Self::topic) and [`Producer::send`]. The message was not accepted and will not be stored. That
    /// alone does not fail the transaction, so abort it if it must not commit without this message.
    pub async fn send(&mut self, topic: &str, message: NewMessage<'_>) -> Result<(), ProduceError> {
        let _: Delivery = self.topic(topic).await?.send(message).await?;
        Ok(())
    }

    /// The transaction's producer for a topic: to learn the offsets of messages, or to send concurrently.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, or one of the [common errors](ClientError#common-errors). A failed transaction returns its
    /// error until it is aborted, and one whose commit is in doubt returns `INVALID_TRANSACTION_STATE`.
    pub async fn topic(&mut self, topic: &str) -> Result<&Producer, ClientError> {
        self.check_writing()?;
        if let Some(at) = self
            .producers
            .iter()
            .position(|known| *known.shared.topic == *topic)
        {
            return Ok(&self.producers[at]);
        }
        self.metadata
            .retain(|_, (fetched, ..)| fetched.elapsed() < METADATA_MAX_AGE);
        if !self.metadata.contains_key(topic) {
            let (found, limits) = Box::pin(self.client.producer_metadata(topic)).await?;
            self.metadata
                .insert(topic.to_owned(), (Instant::now(), found, limits));
        }
        let (_, found, limits) = &self.metadata[topic];
        let transaction = Some(Arc::clone(&self.transaction));
        let producer =
            self.client
                .start_producer(topic, found, *limits, self.options.clone(), transaction);
        self.producers
            .push(producer.with_partitioner(self.partitioner));
        Ok(&self.producers[self.producers.len() - 1])
    }

    /// Adds offsets to the transaction. After any error, including one in `requests`, it can only be aborted.
    pub(crate) async fn add_offsets(
        &mut self,
        requests: Result<Vec<v1::CommitOffsetsRequest>, &str>,
    ) -> Result<(), ClientError> {
        self.check_writing()?;
        // Set first, so that the transaction stays failed after an error or a cancellation.
        self.state = State::Failed(invalid_state_error(
            "the transaction's offsets were not stored: abort it",
        ));
        for request in requests.map_err(invalid_state_error)? {
            self.transaction.may_be_open.store(true, Ordering::Release);
            self.client
                .transactions()
                .commit_offsets(&self.transaction.identity, request)
                .await?;
        }
        self.state = State::Writing;
        Ok(())
    }

    /// Flushes and commits. It returns once the decision is durable; readers see the messages a moment later.
    ///
    /// # Errors
    /// With [`Outcome::Unknown`] the transaction may be committed: call this again to find out. Otherwise it is not
    /// committed: call [`abort`](Self::abort) before the next one. After `PRODUCER_FENCED` this producer is unusable.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let was_in_doubt = matches!(self.state, State::InDoubt);
        if !was_in_doubt {
            self.check_writing()?;
            self.flush().await?;
            if !self.transaction.may_be_open.load(Ordering::Acquire) {
                return Ok(());
            }
        }
        self.state = State::InDoubt;
        let Err(error) = self.end_transaction(true).await else {
            return Ok(());
        };
        let attempts = error.attempts();
        if error.reason() != Some("TRANSACTION_ABORTED")
            && (was_in_doubt || error.outcome() == Outcome::Unknown)
        {
            return Err(error.about(attempts, Outcome::Unknown));
        }
        Err(self.fail(error))
    }

    /// Discards the transaction. Consumers are not rewound: seek them to the first message that has to be processed again.
    ///
    /// # Errors
    /// After a transient error the transaction may still be open: call this again. `INVALID_TRANSACTION_STATE` means that
    /// a commit of unknown outcome succeeded; [`commit`](Self::commit) then confirms it. After `PRODUCER_FENCED` this
    /// producer is unusable.
    pub async fn abort(&mut self) -> Result<(), ClientError> {
        let aborted = invalid_state_error("the transaction is being aborted");
        for producer in self.producers.drain(..) {
            let _ = producer.shared.ended.set(aborted.clone());
        }
        if !matches!(self.state, State::InDoubt) {
            self.state = State::Failed(aborted);
        }
        self.metadata.clear();
        self.end_transaction(false).await
    }

    /// Aborts any open transaction, and waits until every partition has the last transaction's marker.
    ///
    /// # Errors
    /// As for [`abort`](Self::abort), or the wait failed. Committed transactions stay committed, and an open one is aborted
    /// when it times out.
    pub async fn close(mut self) -> Result<(), ClientError> {
        if !self.producers.is_empty() || self.transaction.may_be_open.load(Ordering::Acquire) {
            self.abort().await?;
        }
        let Some(mut request) = self.last_end_request.take() else {
            return Ok(());
        };
        request.wait_for_markers = true;
        self.client.transactions().end(request).await.map(drop)
    }

    async fn flush(&mut self) -> Result<(), ClientError> {
        let flushes: Vec<_> = self.producers.iter().map(Producer::flush).collect();
        join_all(flushes).await;
        // The buffer's semaphore is closed when a partition's sender task dies with unacknowledged messages.
        let is_lost = self
            .producers
            .iter()
            .any(|producer| producer.shared.budget.is_closed());
        match self
            .producers
            .iter()
            .find_map(Producer::first_failure)
            .or(is_lost.then_some(ProduceError::Closed))
        {
            None => Ok(()),
            Some(ProduceError::Call(error)) => Err(self.fail(error)),
            Some(other) => Err(self.fail(invalid_state_error(&format!(
                "a message of the transaction failed: {other}"
            )))),
        }
    }

    async fn end_transaction(&mut self, commit: bool) -> Result<(), ClientError> {
        let request = v1::EndTransactionRequest {
            producer: Some(self.transaction.identity.clone()),
            commit,
            wait_for_markers: false,
        };
        self.transaction = Transaction::new(self.client.transactions().end(request.clone()).await?);
        (self.state, self.last_end_request) = (State::Writing, Some(request));
        self.producers.clear();
        Ok(())
    }

    /// Marks the transaction as failed. The outcome becomes `Refused`: it is not committed, even if a message is in doubt.
    fn fail(&mut self, error: ClientError) -> ClientError {
        let attempts = error.attempts();
        let error = error.about(attempts, Outcome::Refused);
        self.state = State::Failed(error.clone());
        error
    }

    fn check_writing(&self) -> Result<(), ClientError> {
        match &self.state {
            State::Writing => Ok(()),
            State::Failed(error) => Err(error.clone()),
            State::InDoubt => Err(invalid_state_error(
                "the outcome of the last commit is unknown: commit again",
            )),
        }
    }
}

fn invalid_state_error(message: &str) -> ClientError {
    ClientError::local(
        Code::FailedPrecondition,
        "INVALID_TRANSACTION_STATE",
        message.to_owned(),
        Outcome::NotSent,
        "",
    )
}
