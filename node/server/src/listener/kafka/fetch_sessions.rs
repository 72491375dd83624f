//! Fetch sessions (KIP-227): the node remembers a consumer's partitions, so that requests and responses name only those that changed.
//!
//! A session holds positions and no rights. Losing one costs its client a full fetch and nothing else. A fetch takes its session out
//! of the cache and puts it back with the response, so one that is cancelled leaves nothing behind.

use super::{
    Call,
    fetch_partitions::{Key, Partitions, Position},
    topic_ids::TopicRef,
};
use crate::{
    config::keys,
    metrics::scrape::single,
    permits::{Budget, Permit},
};
use imprint_node_core::Core;
use imprint_proto::kafka::requests::MAX_ELEMENTS;
use kafka_protocol::{ResponseError, messages::FetchRequest};
use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::DescriptorEncoder,
    metrics::{counter::Counter, gauge::ConstGauge},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// The first version that names topics by id.
const TOPIC_IDS: i16 = 13;
/// The epochs of a full fetch: one opens a session, and the other has none.
const OPEN: i32 = 0;
const NONE: i32 = -1;
/// A session that was unused for this long gives way to a new one, as in Kafka.
const EVICTABLE_AFTER: Duration = Duration::from_secs(120);
/// Well within the reconciler's `RELEASE_MEMORY_AFTER`, after which a deleted topic's memory is returned to the system.
pub(super) const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// With the first node of each of its trees.
const SESSION_BYTES: usize = 2048;
/// No topic's name is longer, and a session compares names often.
const MAX_NAME_BYTES: usize = 255;

/// The partitions that a request names, in its order.
type Named = Vec<(Key, Position)>;

/// The partitions of one fetch.
pub(super) struct Fetching {
    pub partitions: Partitions,
    session: Option<Session>,
}

struct Session {
    id: i32,
    /// Of the next request.
    epoch: i32,
    user: Option<Arc<str>>,
    /// The one that opened it.
    connection: u64,
    has_topic_ids: bool,
    used: Instant,
    /// For its largest size: clients drop and add partitions all the time, and must not lose their room in between.
    room: Permit,
    room_bytes: u64,
}

pub(super) struct Sessions {
    cache: Mutex<Cache>,
    budget: Arc<Budget>,
    /// By then its connection is closed, and a client does not resume a session on another.
    expire_after: Duration,
    evicted: Counter,
    declined: Counter,
}

/// The sessions that are between two fetches.
#[derive(Default)]
struct Cache {
    sessions: BTreeMap<i32, (Session, Partitions)>,
    by_use: BTreeSet<(Instant, i32)>,
    /// By connection, the session that has had no incremental fetch yet.
    unconfirmed: BTreeMap<u64, i32>,
    last_id: Option<i32>,
}

impl Sessions {
    pub fn new(core: &Core) -> Arc<Self> {
        let settings = &core.node.settings;
        let sessions = Arc::new(Self {
            cache: Mutex::default(),
            budget: Budget::new(settings.get(keys::KAFKA_FETCH_SESSION_BYTES)),
            expire_after: settings.get(keys::KAFKA_IDLE_TIMEOUT),
            evicted: Counter::default(),
            declined: Counter::default(),
        });
        core.metrics()
            .add_collector(Box::new(Usage(Arc::clone(&sessions))));
        sessions
    }

    /// The partitions that a request stands for.
    pub fn begin(&self, call: &Call, request: &FetchRequest) -> Result<Fetching, ResponseError> {
        let (named, user) = (named_in(request, call.version), user_of(call));
        let mut cache = self.cache.lock();
        let own = cache
            .sessions
            .get(&request.session_id)
            .map(|(session, _)| session);
        let own = own.filter(|session| session.user == user);
        if let OPEN | NONE = request.session_epoch {
            if own.is_some() {
                cache.remove(request.session_id);
            }
            drop(cache);
            return Ok(match request.session_epoch {
                OPEN => self.open(call, user, named),
                _ => Fetching::without_session(named),
            });
        }
        match own {
            Some(session) if session.epoch != request.session_epoch => {
                Err(ResponseError::InvalidFetchSessionEpoch)
            }
            Some(session) if session.has_topic_ids != (call.version >= TOPIC_IDS) => {
                Err(ResponseError::FetchSessionTopicIdError)
            }
            _ => {
                let taken = own.is_some().then(|| cache.remove(request.session_id));
                drop(cache);
                let resumed = taken.flatten().and_then(|(session, partitions)| {
                    self.resume(session, partitions, named, request)
                });
                resumed.ok_or(ResponseError::FetchSessionIdNotFound)
            }
        }
    }

    /// Keeps the session for the next fetch, and returns its id; 0 if there is none.
    pub fn end(&self, fetching: Fetching) -> i32 {
        let (Some(mut session), mut partitions) = (fetching.session, fetching.partitions) else {
            return 0;
        };
        let is_new = session.epoch == OPEN;
        partitions.collect_changes();
        (session.epoch, session.used) = (successor(session.epoch), Instant::now());
        let (id, mut cache) = (session.id, self.cache.lock());
        if is_new {
            cache.unconfirmed.insert(session.connection, id);
        }
        cache.by_use.insert((session.used, id));
        cache.sessions.insert(id, (session, partitions));
        id
    }

    /// Frees what unused sessions no longer need. They keep their positions.
    pub fn sweep(&self) {
        for (_, partitions) in self.cache.lock().sessions.values_mut() {
            partitions.drop_expired_watches();
        }
    }

    fn open(&self, call: &Call, user: Option<Arc<str>>, named: Named) -> Fetching {
        let (connection, mut cache) = (call.connection.id, self.cache.lock());
        // A client that ignores sessions may ask for one with every fetch.
        if let Some(id) = cache.unconfirmed.get(&connection).copied() {
            cache.remove(id);
        }
        let id = cache.next_id(&call.core);
        drop(cache);
        let mut session = Session {
            id,
            epoch: OPEN,
            user,
            connection,
            has_topic_ids: call.version >= TOPIC_IDS,
            used: Instant::now(),
            room: self.budget.take_anyway(0),
            room_bytes: 0,
        };
        if !has_short_names(&named) {
            return Fetching::without_session(named);
        }
        let mut partitions = Partitions::new();
        for (key, position) in named {
            partitions.set(key, position);
        }
        let session = self.make_room(&mut session, &partitions).then_some(session);
        Fetching {
            partitions,
            session,
        }
    }

    /// Applies an incremental request. `None` ends the session.
    fn resume(
        &self,
        mut session: Session,
        mut partitions: Partitions,
        named: Named,
        request: &FetchRequest,
    ) -> Option<Fetching> {
        has_short_names(&named).then_some(())?;
        for (key, position) in named {
            partitions.set(key, position);
        }
        for topic in &request.forgotten_topics_data {
            let named = TopicRef::new(session.has_topic_ids, &topic.topic, topic.topic_id);
            for index in &topic.partitions {
                partitions.forget(&(named.clone(), *index));
            }
        }
        if partitions.count() == 0 {
            return Some(Fetching::without_session(Named::new()));
        }
        self.make_room(&mut session, &partitions)
            .then_some(Fetching {
                partitions,
                session: Some(session),
            })
    }

    /// Whether the session may hold these partitions. Only idle sessions give way to it.
    fn make_room(&self, session: &mut Session, partitions: &Partitions) -> bool {
        let bytes = (SESSION_BYTES + partitions.bytes()) as u64;
        let more = bytes.saturating_sub(session.room_bytes);
        let is_possible = partitions.count() <= MAX_ELEMENTS && bytes <= self.budget.limit();
        let fits = || self.budget.used() + more <= self.budget.limit();
        let mut cache = self.cache.lock();
        while let Some(&(used, id)) = cache.by_use.first() {
            let idle = used.elapsed();
            let gives_way = is_possible && !fits() && idle >= EVICTABLE_AFTER;
            if !gives_way && idle < self.expire_after {
                break;
            }
            cache.remove(id);
            self.evicted.inc();
        }
        if !is_possible || !fits() {
            self.declined.inc();
            return false;
        }
        session.room_bytes += more;
        session.room.settle(session.room_bytes);
        true
    }
}

impl Fetching {
    /// Whether it continues a session.
    pub fn is_incremental(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.epoch != OPEN)
    }

    pub fn has_session(&self) -> bool {
        self.session.is_some()
    }

    fn without_session(named: Named) -> Self {
        let mut partitions = Partitions::new();
        for (key, position) in named {
            partitions.push(key, position);
        }
        Self {
            partitions,
            session: None,
        }
    }
}

impl Cache {
    fn remove(&mut self, id: i32) -> Option<(Session, Partitions)> {
        let (session, partitions) = self.sessions.remove(&id)?;
        self.by_use.remove(&(session.used, id));
        if self.unconfirmed.get(&session.connection) == Some(&id) {
            self.unconfirmed.remove(&session.connection);
        }
        Some((session, partitions))
    }

    /// Ids start at random, so that one from before a restart names no session.
    fn next_id(&mut self, core: &Core) -> i32 {
        let id = self
            .last_id
            .get_or_insert_with(|| (core.parts.entropy.next_u64() >> 33) as i32);
        loop {
            *id = successor(*id);
            if !self.sessions.contains_key(id) {
                return *id;
            }
        }
    }
}

/// Ids and epochs wrap to 1.
pub(super) fn successor(number: i32) -> i32 {
    number.checked_add(1).unwrap_or(1)
}

pub(super) fn user_of(call: &Call) -> Option<Arc<str>> {
    Some(call.connection.caller.lock().principal().login?.user)
}

fn named_in(request: &FetchRequest, version: i16) -> Named {
    let mut all = Vec::new();
    for topic in &request.topics {
        let named = TopicRef::new(version >= TOPIC_IDS, &topic.topic, topic.topic_id);
        all.extend(topic.partitions.iter().map(|wanted| {
            let position = Position {
                offset: wanted.fetch_offset,
                leader_epoch: wanted.current_leader_epoch,
                max_bytes: wanted.partition_max_bytes,
            };
            ((named.clone(), wanted.partition), position)
        }));
    }
    all
}

fn has_short_names(named: &Named) -> bool {
    named
        .iter()
        .all(|((topic, _), _)| topic.as_bytes().len() <= MAX_NAME_BYTES)
}

struct Usage(Arc<Sessions>);

impl fmt::Debug for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("fetch sessions")
    }
}

impl Collector for Usage {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Sessions {
            budget,
            evicted,
            declined,
            ..
        } = &*self.0;
        // Each session's permit refers to the budget.
        let count = ConstGauge::new(Arc::strong_count(budget) as i64 - 1);
        let bytes = ConstGauge::new(budget.used() as i64);
        let out = &mut encoder;
        single(out, "kafka_fetch_sessions", "Open fetch sessions", &count)?;
        single(
            out,
            "kafka_fetch_session_bytes",
            "Memory reserved for fetch sessions",
            &bytes,
        )?;
        single(
            out,
            "kafka_fetch_sessions_evicted",
            "Idle fetch sessions that were dropped",
            evicted,
        )?;
        single(
            out,
            "kafka_fetch_sessions_declined",
            "Fetch sessions that found no room to start or grow",
            declined,
        )
    }
}
