//! One request's acknowledgements and fetch, as one call of the core.

use super::{
    PartitionId, Refusal,
    acks::Acks,
    sessions::{self, Member},
};
use crate::{
    access::Right,
    failure::Failure,
    listener::kafka::{
        Call,
        api::Frame,
        errors,
        fetch::{Records, read_error, sibling_of},
        leaders::Leader,
        topic_ids::{self, TopicRef},
    },
    queues::Ack,
};
use imprint_node_core::{
    Form, Found,
    queues::{Delivery, QueueFetch, QueueRequest},
};
use kafka_protocol::{ResponseError, messages::share_fetch_response::AcquiredRecords};
use std::{collections::BTreeMap, time::Duration};

/// Share consumers read all that the latest version of Fetch carries.
const FETCH_VERSION: i16 = i16::MAX;
/// Clients repeat a failed fetch at once, so the node waits this long for them.
const BACKOFF: Duration = Duration::from_millis(100);
/// For finding all the leaders that a response names. Without one, the client asks for metadata.
const FIND_LEADERS_WITHIN: Duration = Duration::from_millis(500);

/// The limits of a fetch.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub max_records: u32,
    pub min_bytes: usize,
    pub max_bytes: usize,
    pub max_wait: Duration,
    pub whole_batches: bool,
    /// The preferred number of offsets in a range of acquired records.
    pub batch_size: Option<u64>,
}

/// The partitions that a response names.
#[derive(Default)]
pub(super) struct Answers {
    pub partitions: BTreeMap<PartitionId, Answer>,
    pub lock: Duration,
}

#[derive(Default)]
pub(super) struct Answer {
    /// `None` if the lookup failed.
    pub found: Option<Found>,
    /// Of a partition that has no replica on this node.
    pub remote_leader: Option<Leader>,
    pub ack_error: Option<Refusal>,
    pub fetch_error: Option<Refusal>,
    pub acquired: Vec<AcquiredRecords>,
    pub records: Frame,
    is_acknowledged: bool,
}

struct Exchange<'a> {
    call: &'a Call,
    member: &'a Member,
    answers: BTreeMap<PartitionId, Answer>,
    /// A run of partitions of one topic needs one lookup and one check of the right.
    last_found: Option<(PartitionId, Found)>,
}

/// Acknowledges, and then fetches from the partitions `in_session`.
pub(super) async fn exchange(
    call: &Call,
    member: &Member,
    acks: Acks,
    wanted: Option<Wanted>,
    in_session: &[PartitionId],
) -> Result<Answers, Refusal> {
    let mut exchange = Exchange {
        call,
        member,
        answers: BTreeMap::new(),
        last_found: None,
    };
    let has_acks = !acks.is_empty();
    let acks = exchange.check_acks(acks).await;
    let in_session = if wanted.is_some() { in_session } else { &[] };
    let led = exchange.check_fetch(in_session).await;
    Box::pin(exchange.find_remote_leaders()).await;
    let lock = exchange.run(acks, wanted, led).await?;
    let mut partitions = exchange.answers;
    let all = || partitions.values();
    if let Some(wanted) = wanted
        && !has_acks
        && all().all(|one| one.acquired.is_empty())
        && all().any(|one| one.fetch_error.is_some())
    {
        pause(wanted.max_wait).await;
    }
    let sessions = &call.server().share_sessions;
    partitions.retain(|id, one| {
        let has_failed = one.fetch_error.is_some();
        let is_news = wanted.is_some() && sessions.tell(member, *id, has_failed);
        is_news || has_failed || one.is_acknowledged || !one.acquired.is_empty()
    });
    Ok(Answers { partitions, lock })
}

pub(super) async fn pause(max_wait: Duration) {
    tokio::time::sleep(max_wait.min(BACKOFF)).await;
}

impl Exchange<'_> {
    fn answer(&mut self, id: PartitionId) -> &mut Answer {
        self.answers.entry(id).or_default()
    }

    async fn find(&mut self, id @ (topic, index): PartitionId) -> Result<Found, Refusal> {
        let last = self.last_found.as_ref().filter(|(last, _)| last.0 == topic);
        let found = match last.and_then(|(_, found)| sibling_of(found, index)) {
            Some(found) => found,
            None => TopicRef::Id(topic)
                .partition(self.call, Right::Read, index, &self.call.context())
                .await
                .map_err(|failure| fetch_refusal(id, &failure))?,
        };
        self.last_found = Some((id, found.clone()));
        self.answer(id).found = Some(found.clone());
        Ok(found)
    }

    fn id_of(&self, found: &Found) -> PartitionId {
        let topic = topic_ids::uuid(&self.call.core, found.topic.topic_id);
        (topic, found.index as i32)
    }

    /// Returns the acknowledgements that are left to the core.
    async fn check_acks(&mut self, all: Acks) -> Vec<(Found, Vec<Ack>)> {
        let mut valid = Vec::new();
        for (id, acks) in all {
            self.answer(id).is_acknowledged = true;
            match (self.find(id).await, acks) {
                (Err(refusal), _) | (_, Err(refusal)) => self.answer(id).ack_error = Some(refusal),
                (Ok(_), Ok(acks)) if acks.is_empty() => {}
                (Ok(found), Ok(acks)) => valid.push((found, acks)),
            }
        }
        valid
    }

    /// Returns the partitions that this node leads, after releasing what the member got from their earlier leaders.
    async fn check_fetch(&mut self, in_session: &[PartitionId]) -> Vec<Found> {
        let (call, member) = (self.call, self.member);
        let (mut led, mut given_up) = (Vec::new(), Vec::new());
        for &id in in_session {
            let leading = self.find(id).await.and_then(|found| {
                let term = sessions::leader_term(&call.core, &found);
                Ok((term.ok_or(ResponseError::NotLeaderOrFollower)?, found))
            });
            match leading {
                Ok((term, found)) => {
                    let is_first = call.server().share_sessions.serve(member, id, &found, term);
                    if is_first && !self.answer(id).is_acknowledged {
                        given_up.push(found.clone());
                    }
                    led.push(found);
                }
                Err(refusal) => self.answer(id).fetch_error = Some(refusal),
            }
        }
        sessions::release(&call.core, member, &given_up).await;
        led
    }

    async fn find_remote_leaders(&mut self) {
        let (call, core) = (self.call, &self.call.core);
        let context = call.context_for(FIND_LEADERS_WITHIN);
        for answer in self.answers.values_mut() {
            if let (Some(found), Some(_)) = (&answer.found, &answer.fetch_error)
                && core.node.replica(found.group()).is_none()
                && !context.left().is_zero()
            {
                let leader = call.server().leaders.of(core, found, &context).await;
                answer.remote_leader =
                    leader.filter(|one| one.node != core.node_id() && core.node.reaches(one.node));
            }
        }
    }

    /// Calls the core. Returns the duration of a lock.
    async fn run(
        &mut self,
        acks: Vec<(Found, Vec<Ack>)>,
        wanted: Option<Wanted>,
        led: Vec<Found>,
    ) -> Result<Duration, Refusal> {
        let (call, core) = (self.call, &self.call.core);
        let acknowledged: Vec<_> = acks.iter().map(|(found, _)| self.id_of(found)).collect();
        let fetch = wanted.filter(|_| !led.is_empty()).map(|wanted| QueueFetch {
            partitions: led.clone(),
            max_records: wanted.max_records,
            min_bytes: wanted.min_bytes,
            max_bytes: wanted.max_bytes,
            whole_batches: wanted.whole_batches,
            max_wait: match self.has_moved_partition() {
                true => Duration::ZERO,
                false => wanted.max_wait.min(core.limits().max_wait),
            },
            looks_once: false,
            asks_in_turn: call.connection.is_librdkafka(),
            native_defaults: false,
            form: Form::Kafka {
                fetch_version: FETCH_VERSION,
            },
        });
        let max_wait = fetch.as_ref().map_or(Duration::ZERO, |one| one.max_wait);
        let context = call.context_for(max_wait + core.limits().default_deadline);
        let request = QueueRequest {
            group: self.member.group.to_string(),
            member: self.member.id.to_string(),
            acks,
            pause_ms: None,
            is_native: false,
            fetch,
        };
        let (acks, fetched, lock) = match core.queues.exchange(request, &context).await {
            Ok(reply) => (reply.acks, reply.fetched, reply.lock),
            Err(failure) if !errors::error(&failure).is_retriable() => {
                return Err((&failure).into());
            }
            // Clients retry by the codes of the partitions.
            Err(failure) => {
                let failed = led.into_iter().map(|found| (found, Err(failure.clone())));
                let acks = vec![Err(failure.clone()); acknowledged.len()];
                (acks, failed.collect(), Duration::ZERO)
            }
        };
        for (id, result) in acknowledged.into_iter().zip(acks) {
            self.answer(id).ack_error = result.err().map(|failure| ack_refusal(id, &failure));
        }
        let batch_size = wanted.and_then(|wanted| wanted.batch_size);
        for (found, delivery) in fetched {
            let id = self.id_of(&found);
            let answer = self.answer(id);
            if let Err(failure) =
                delivery.and_then(|one| answer.deliver(call, &found, one, batch_size))
            {
                answer.fetch_error = Some(fetch_refusal(id, &failure));
            }
        }
        Ok(lock)
    }

    /// Whether the client should hear at once that it must ask another node.
    fn has_moved_partition(&self) -> bool {
        let mut errors = self.answers.values().flat_map(|one| &one.fetch_error);
        errors.any(|one| one.error == ResponseError::NotLeaderOrFollower)
    }
}

impl Answer {
    fn deliver(
        &mut self,
        call: &Call,
        found: &Found,
        delivery: Delivery,
        batch_size: Option<u64>,
    ) -> Result<(), Failure> {
        let mut records = Records::new(call, found, FETCH_VERSION);
        for part in &delivery.parts {
            records.push_part(part, &delivery.epochs, &delivery.held)?;
        }
        self.records = records.finish();
        self.acquired = acquired_ranges(&delivery, batch_size.unwrap_or(u64::MAX));
        Ok(())
    }
}

/// A range ends before the first stored batch that begins at least `batch_size` offsets into it.
fn acquired_ranges(delivery: &Delivery, batch_size: u64) -> Vec<AcquiredRecords> {
    let mut bases = delivery
        .parts
        .iter()
        .map(|part| part.offsets().start)
        .peekable();
    let mut ranges = Vec::new();
    for one in &delivery.acquired {
        let range = |start: u64, end: u64| {
            AcquiredRecords::default()
                .with_first_offset(start as i64)
                .with_last_offset(end as i64 - 1)
                .with_delivery_count(one.deliveries as i16)
        };
        let mut start = one.offsets.start;
        while let Some(base) = bases.next_if(|base| *base < one.offsets.end) {
            if base.saturating_sub(start) >= batch_size.max(1) {
                ranges.push(range(start, base));
                start = base;
            }
        }
        ranges.push(range(start, one.offsets.end));
    }
    ranges
}

fn fetch_refusal((topic, _): PartitionId, failure: &Failure) -> Refusal {
    Refusal {
        error: read_error(&TopicRef::Id(topic), failure),
        message: errors::message(failure),
    }
}

fn ack_refusal(id @ (topic, _): PartitionId, failure: &Failure) -> Refusal {
    match TopicRef::Id(topic).is_unknown_id(failure) {
        true => fetch_refusal(id, failure),
        false => failure.into(),
    }
}
