//! Fetches for many partitions in one request per broker and pace.
//!
//! Partitions that wait for new records share a long poll. Those with a backlog have a separate queue, or each of their fetches
//! would wait for that poll to end.
//!
//! A broker may withhold records that it has: the response is full, or they are in tiered storage, of which it may read only one
//! partition per fetch, within a time limit. It favours a request's first partition, so the oldest fetch goes first.

use super::{
    Cluster, KafkaSource, Pool, check,
    connection::SOCKET_TIMEOUT,
    failed, id_of, survey,
    throttle::{self, MAX_RESPONSE_BYTES, Throttle},
};
use crate::{
    fetched::{Batches, Fetched},
    source::{Pace, ReadError, Reader, SourceError, SourcePartition},
};
use async_trait::async_trait;
use bytes::Buf;
use imprint_raft::planted::Bug;
use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest, FetchResponse, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
        fetch_response::PartitionData,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

const PARTITION_BYTES: i32 = 2 << 20;
/// Limit per queue on the responses that are not converted yet.
const MAX_BUFFERED_BYTES: u32 = 2 * MAX_RESPONSE_BYTES;
/// A partition that joins the long poll waits at most this long for its next round.
const MAX_WAIT_MS: i32 = 200;
/// Kafka 3.7 gives up a read from tiered storage after the fetch's wait. With `min_bytes` of 0, it waits for nothing else.
const REMOTE_WAIT_MS: i32 = 8_000;
const _: () = assert!((REMOTE_WAIT_MS as u128) < SOCKET_TIMEOUT.as_millis());
/// Reads fail once the broker has withheld a partition's records for this long.
const MAX_WITHHELD: Duration = Duration::from_secs(20);
/// Lets records accumulate, so that a busy source does not get one fetch per record.
const TAIL_PAUSE: Duration = Duration::from_millis(20);
/// A reader gets an empty reply after this long without new records.
const TAIL_WAIT: Duration = Duration::from_secs(1);
const QUOTA_EXHAUSTED: &str = "the consumer quota of the link's user admits no fetch";
const FIRST_VERSION_WITH_TOPIC_IDS: i16 = 13;
const READ_COMMITTED: i8 = 1;

struct PendingFetch {
    topic: TopicName,
    topic_id: Uuid,
    index: i32,
    epoch: i32,
    offset: u64,
    since: Instant,
    reply: oneshot::Sender<Result<Fetched, FetchError>>,
}

impl PendingFetch {
    fn fail(self, error: SourceError) {
        _ = self.reply.send(Err(FetchError::Failed(error)));
    }
}

enum FetchError {
    OutOfRange,
    Failed(SourceError),
}

pub(super) struct FetchQueues {
    tail: FetchQueue,
    backlog: FetchQueue,
}

/// Each reader has at most one request in the queue.
struct FetchQueue(
    mpsc::UnboundedSender<PendingFetch>,
    #[expect(dead_code, reason = "held for its drop")] AbortOnDropHandle<()>,
);

impl FetchQueue {
    fn new(pool: &Arc<Pool>, pace: Pace) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        Self(
            sender,
            AbortOnDropHandle::new(tokio::spawn(run(Arc::clone(pool), pace, queue))),
        )
    }
}

async fn run(pool: Arc<Pool>, pace: Pace, mut queue: mpsc::UnboundedReceiver<PendingFetch>) {
    let (budget, mut fetches) = (
        Arc::new(Semaphore::new(MAX_BUFFERED_BYTES as usize)),
        Vec::new(),
    );
    let mut throttle = Throttle::new();
    while !fetches.is_empty() || queue.recv_many(&mut fetches, usize::MAX).await > 0 {
        let mut permit = Arc::clone(&budget)
            .acquire_many_owned(MAX_RESPONSE_BYTES)
            .await
            .expect("it is never closed");
        fetches.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        fetches.retain(|fetch| !fetch.reply.is_closed());
        fetches.sort_by_key(|fetch| fetch.since);
        let mut seen = BTreeSet::new();
        let (round, repeated): (Vec<_>, Vec<_>) = fetches
            .into_iter()
            .partition(|fetch| seen.insert((fetch.topic.clone(), fetch.index)));
        fetches = repeated;
        if round.is_empty() {
            continue;
        }
        let has_ids = round.iter().all(|fetch| !fetch.topic_id.is_nil());
        let (asked, opened) = (Instant::now(), pool.opened());
        let version = FIRST_VERSION_WITH_TOPIC_IDS - i16::from(!has_ids);
        let response = pool
            .call_up_to(
                version,
                |_| request(&round, pace, throttle.max_bytes()),
                throttle::pause,
            )
            .await;
        let response = response.inspect(|response| throttle.record(response));
        match response.and_then(|response| check(response.error_code, None).map(|()| response)) {
            // The response may date from before or after a restart of the broker.
            Ok(_) if pool.opened() != opened => fetches.extend(round),
            Ok(response) if throttle::is_dropped(&response) => {
                for fetch in round {
                    match throttle.is_exhausted(fetch.since) {
                        true => fetch.fail(failed(QUOTA_EXHAUSTED)),
                        false => fetches.push(fetch),
                    }
                }
            }
            Ok(response) => {
                let unused = (MAX_RESPONSE_BYTES as usize).saturating_sub(record_bytes(&response));
                drop(permit.split(unused));
                let round = Round {
                    fetches: round,
                    pace,
                    asked,
                    opened,
                    is_throttled: throttle.is_active(),
                    permit: Arc::new(permit),
                };
                fetches.extend(round.answer(response));
            }
            Err(error) => round
                .into_iter()
                .for_each(|fetch| fetch.fail(error.clone())),
        }
        if pace == Pace::Tail {
            tokio::time::sleep_until(asked + TAIL_PAUSE).await;
        }
    }
}

fn records(data: &PartitionData) -> &[u8] {
    data.records.as_deref().unwrap_or_default()
}

fn record_bytes(response: &FetchResponse) -> usize {
    let topics = response.responses.iter();
    let partitions = topics.flat_map(|topic| &topic.partitions);
    partitions.map(|data| records(data).len()).sum()
}

/// Keeps the order of the partitions: only the first with records may exceed the size limits.
fn request(fetches: &[PendingFetch], pace: Pace, max_bytes: u32) -> FetchRequest {
    let topics = fetches.chunk_by(|a, b| a.topic == b.topic).map(|fetches| {
        let partition = |fetch: &PendingFetch| {
            FetchPartition::default()
                .with_partition(fetch.index)
                .with_current_leader_epoch(fetch.epoch)
                .with_fetch_offset(fetch.offset.cast_signed())
                .with_partition_max_bytes(PARTITION_BYTES)
        };
        FetchTopic::default()
            .with_topic(fetches[0].topic.clone())
            .with_topic_id(fetches[0].topic_id)
            .with_partitions(fetches.iter().map(partition).collect())
    });
    let (max_wait_ms, min_bytes) = match pace {
        Pace::Tail => (MAX_WAIT_MS, 1),
        Pace::Backlog => (REMOTE_WAIT_MS, 0),
    };
    FetchRequest::default()
        .with_max_wait_ms(max_wait_ms)
        .with_min_bytes(min_bytes)
        .with_max_bytes(max_bytes.cast_signed())
        .with_isolation_level(READ_COMMITTED)
        .with_topics(topics.collect())
}

struct Round {
    fetches: Vec<PendingFetch>,
    pace: Pace,
    asked: Instant,
    opened: u64,
    is_throttled: bool,
    permit: Arc<OwnedSemaphorePermit>,
}

fn is_withheld(fetched: &Fetched, offset: u64) -> bool {
    offset < fetched.stable
        && matches!(&fetched.batches, Batches::Kafka(records, _) if !has_whole_batch(records))
}

fn has_whole_batch(records: &[u8]) -> bool {
    records
        .split_at_checked(12)
        .is_some_and(|(prefix, rest)| (&prefix[8..]).get_u32() as usize <= rest.len())
}

impl Round {
    /// Replies to the readers, and returns the fetches that keep waiting.
    fn answer(mut self, response: FetchResponse) -> Vec<PendingFetch> {
        let mut partitions = BTreeMap::new();
        for topic in response.responses {
            let key =
                |data: &PartitionData| (topic.topic.clone(), topic.topic_id, data.partition_index);
            partitions.extend(topic.partitions.into_iter().map(|data| (key(&data), data)));
        }
        let mut waiting = Vec::new();
        for (position, fetch) in std::mem::take(&mut self.fetches).into_iter().enumerate() {
            // A response has either names or ids.
            let data = partitions.remove(&(fetch.topic.clone(), Uuid::nil(), fetch.index));
            let data = data.or_else(|| {
                partitions.remove(&(TopicName::default(), fetch.topic_id, fetch.index))
            });
            let keeps_waiting = data.as_ref().is_some_and(|data| {
                let is_behind = fetch.offset.cast_signed() < data.last_stable_offset;
                let may_wait = match self.pace {
                    Pace::Tail => !is_behind && fetch.since.elapsed() < TAIL_WAIT,
                    Pace::Backlog => is_behind && position > 0,
                };
                data.error_code == 0 && !has_whole_batch(records(data)) && may_wait
            });
            if keeps_waiting {
                waiting.push(fetch);
            } else {
                let result = self.fetched(data, fetch.epoch);
                _ = fetch.reply.send(result);
            }
        }
        waiting
    }

    fn fetched(&self, data: Option<PartitionData>, epoch: i32) -> Result<Fetched, FetchError> {
        let malformed = |problem| {
            FetchError::Failed(failed(format_args!(
                "the Fetch response is malformed: {problem}"
            )))
        };
        let data = data.ok_or_else(|| malformed("it leaves out the partition"))?;
        if data.error_code == ResponseError::OffsetOutOfRange.code() {
            return Err(FetchError::OutOfRange);
        }
        check(data.error_code, None).map_err(FetchError::Failed)?;
        let offset =
            |offset: i64| u64::try_from(offset).map_err(|_| malformed("it has a negative offset"));
        let aborted = data.aborted_transactions.unwrap_or_default().into_iter();
        let aborted = aborted.map(|one| Ok((offset(one.first_offset)?, one.producer_id.0)));
        let mut session = DefaultHasher::new();
        (self.opened, epoch).hash(&mut session);
        Ok(Fetched {
            batches: Batches::Kafka(
                data.records.unwrap_or_default(),
                aborted.collect::<Result<_, _>>()?,
            ),
            start: offset(data.log_start_offset)?,
            stable: offset(data.last_stable_offset.min(data.high_watermark))?,
            end: offset(data.high_watermark)?,
            session: session.finish(),
            as_of: self.asked,
            is_throttled: self.is_throttled,
            _permit: Some(Arc::clone(&self.permit)),
        })
    }
}

pub(super) struct KafkaReader {
    source: KafkaSource,
    partition: SourcePartition,
    /// Metadata from before this time has led to an error.
    failed_at: Option<Instant>,
    /// The broker of the last fetch.
    leader: Option<Arc<Pool>>,
    leader_changes: u64,
    withheld_since: Option<Instant>,
}

/// A partition's leader.
struct Route<'a> {
    address: &'a str,
    topic_id: Uuid,
    epoch: i32,
}

impl KafkaReader {
    pub fn new(source: KafkaSource, partition: SourcePartition) -> Self {
        Self {
            source,
            partition,
            failed_at: None,
            leader: None,
            leader_changes: 0,
            withheld_since: None,
        }
    }

    fn route<'a>(&self, cluster: &'a Cluster) -> Result<Route<'a>, SourceError> {
        let topic = cluster.topics.get(&self.partition.topic);
        self.partition
            .check_ids(&cluster.id, &topic.map(id_of).unwrap_or_default())?;
        let topic = topic.ok_or_else(|| {
            failed("the source has no such topic, or does not let the link's user describe it")
        })?;
        let partition = topic.partitions.get(self.partition.index as usize);
        let partition = partition.ok_or_else(|| failed("the source has no such partition"))?;
        let address = cluster.brokers.get(&partition.leader_id.0);
        let address = address.ok_or_else(|| failed("the partition has no leader at the source"))?;
        Ok(Route {
            address,
            topic_id: topic.topic_id,
            epoch: partition.leader_epoch,
        })
    }

    /// Asks the backlog queue for records that the long poll does not get.
    async fn fetch_from_any_tier(&mut self, offset: u64, pace: Pace) -> Result<Fetched, ReadError> {
        let mut fetched = self.fetch(offset, pace).await?;
        if pace == Pace::Tail && is_withheld(&fetched, offset) {
            // It holds a part of the tail queue's budget.
            drop(fetched);
            fetched = self.fetch(offset, Pace::Backlog).await?;
        }
        let since = self.withheld_since.unwrap_or_else(Instant::now);
        self.withheld_since = is_withheld(&fetched, offset).then_some(since);
        if self.withheld_since.is_some() && since.elapsed() >= MAX_WITHHELD {
            let hint = "if that is in tiered storage, check the broker's bucket and remote.fetch.max.wait.ms";
            return Err(failed(format_args!(
                "it sends no records from offset {offset}; {hint}"
            ))
            .into());
        }
        Ok(fetched)
    }

    async fn fetch(&mut self, offset: u64, pace: Pace) -> Result<Fetched, ReadError> {
        let cluster = self.source.cluster(self.failed_at).await?;
        let Route {
            address,
            topic_id,
            epoch,
        } = self.route(&cluster)?;
        let (broker, (reply, replied)) = (self.source.broker(address), oneshot::channel());
        if !self
            .leader
            .replace(Arc::clone(&broker.pool))
            .is_some_and(|known| Arc::ptr_eq(&known, &broker.pool))
        {
            self.leader_changes += 1;
        }
        let fetch_queues = broker.fetch_queues.get_or_init(|| FetchQueues {
            tail: FetchQueue::new(&broker.pool, Pace::Tail),
            backlog: FetchQueue::new(&broker.pool, Pace::Backlog),
        });
        let (topic, index) = (
            TopicName(self.partition.topic.clone().into()),
            self.partition.index.cast_signed(),
        );
        let queue = if pace == Pace::Tail {
            &fetch_queues.tail
        } else {
            &fetch_queues.backlog
        };
        _ = queue.0.send(PendingFetch {
            topic,
            topic_id,
            index,
            epoch,
            offset,
            since: Instant::now(),
            reply,
        });
        match replied.await.map_err(failed)? {
            Ok(fetched) => Ok(Fetched {
                session: fetched.session.wrapping_add(self.leader_changes),
                ..fetched
            }),
            Err(FetchError::Failed(error)) => Err(error.into()),
            Err(FetchError::OutOfRange) => {
                let wanted = [(self.partition.topic.as_str(), index, epoch)];
                let starts = survey::list_offsets(&broker.pool, &wanted, survey::EARLIEST).await?;
                // Without topic ids in the requests, the answers may have been about another topic of that name.
                self.route(&*self.source.cluster(Some(Instant::now())).await?)?;
                Err(match starts.into_values().next() {
                    Some(start) if offset < start => ReadError::Trimmed { start },
                    Some(_) => ReadError::Shorter,
                    None => failed("the partition's leader has changed").into(),
                })
            }
        }
    }
}

#[async_trait]
impl Reader for KafkaReader {
    async fn read(&mut self, offset: u64, pace: Pace) -> Result<Fetched, ReadError> {
        let result = self.fetch_from_any_tier(offset, pace).await;
        self.failed_at =
            (result.is_err() && !Bug::MirrorKeepsStaleLeader.is_planted()).then(Instant::now);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::messages::fetch_response::FetchableTopicResponse;

    /// The partitions that keep waiting if all end at offset 10, and the response has no records.
    fn waiting(pace: Pace, offsets: [u64; 3]) -> Vec<i32> {
        let fetches = (0..).zip(offsets).map(|(index, offset)| PendingFetch {
            topic: TopicName::default(),
            topic_id: Uuid::nil(),
            index,
            epoch: 0,
            offset,
            since: Instant::now(),
            reply: oneshot::channel().0,
        });
        let round = Round {
            fetches: fetches.collect(),
            pace,
            asked: Instant::now(),
            opened: 1,
            is_throttled: false,
            permit: Arc::new(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap()),
        };
        let empty = PartitionData::default().with_last_stable_offset(10);
        let partitions = (0..3).map(|index| empty.clone().with_partition_index(index));
        let topic = FetchableTopicResponse::default().with_partitions(partitions.collect());
        let waiting = round.answer(FetchResponse::default().with_responses(vec![topic]));
        waiting.iter().map(|fetch| fetch.index).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_withheld_partition_leaves_the_long_poll_and_waits_until_it_was_first() {
        assert_eq!(waiting(Pace::Tail, [0, 0, 10]), [2]);
        assert_eq!(waiting(Pace::Backlog, [0, 0, 10]), [1]);
    }

    #[test]
    fn a_backlog_fetch_waits_for_tiered_storage_but_not_for_new_records() {
        let request = request(&[], Pace::Backlog, MAX_RESPONSE_BYTES);
        assert!(request.min_bytes == 0 && request.max_wait_ms > MAX_WAIT_MS);
    }
}
