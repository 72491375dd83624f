//! What one client has done.

use imprint_proto::v1::ClientUsage;
use std::{net::IpAddr, sync::Arc};
use tokio::time::Instant;

/// Stands for the names beyond a limit.
pub const OTHER: &str = "(other)";
/// Beyond these, the topic or group that has been unused for longest is forgotten.
pub(super) const MAX_TOPICS: usize = 256;
pub(super) const MAX_GROUPS: usize = 20;
const MAX_TEXT_BYTES: usize = 256;

/// How far a client has come with its login.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Party {
    Anonymous,
    User(Arc<str>),
    /// Its login under this name failed, so it may be anyone.
    Refused(Arc<str>),
}

impl Party {
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User(name) => Some(name),
            Self::Anonymous | Self::Refused(_) => None,
        }
    }

    pub fn claimed_user(&self) -> Option<&str> {
        match self {
            Self::Refused(name) => Some(name),
            Self::Anonymous | Self::User(_) => None,
        }
    }

    pub(super) fn unnamed(&self) -> Self {
        match self {
            Self::Anonymous => Self::Anonymous,
            Self::User(_) => Self::User(OTHER.into()),
            Self::Refused(_) => Self::Refused(OTHER.into()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Who {
    pub party: Party,
    /// `None` for a sum over several.
    pub host: Option<IpAddr>,
    /// One of [`super::PROTOCOLS`].
    pub protocol: &'static str,
    pub client_id: Arc<str>,
    pub software: Arc<str>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct TopicUse {
    pub topic_id: u64,
    /// Bytes of batches. `None`: the client has never written, or never read.
    pub produced: Option<u64>,
    pub consumed: Option<u64>,
    /// The account's number of requests when the topic last carried a batch.
    used: u64,
}

#[derive(Debug, Clone)]
pub struct Account {
    pub who: Who,
    pub usage: ClientUsage,
    /// In the order of their ids.
    pub topics: Vec<TopicUse>,
    /// The most recently used is last.
    pub groups: Vec<Arc<str>>,
    /// Some were forgotten.
    pub lacks_topics: bool,
    pub lacks_groups: bool,
    pub began: Instant,
    pub last_request: Instant,
}

impl Account {
    pub(super) fn new(who: Who, began: Instant) -> Self {
        Self {
            who,
            usage: ClientUsage::default(),
            topics: Vec::new(),
            groups: Vec::new(),
            lacks_topics: false,
            lacks_groups: false,
            began,
            last_request: began,
        }
    }

    /// Adds bytes of batches. An idle topic displaces none, since a consumer names all its topics in every fetch.
    pub(super) fn use_topic(
        &mut self,
        topic_id: u64,
        produced: Option<u64>,
        consumed: Option<u64>,
    ) {
        let is_idle = produced.unwrap_or(0) == 0 && consumed.unwrap_or(0) == 0;
        let find = |topics: &[TopicUse]| topics.binary_search_by_key(&topic_id, |it| it.topic_id);
        let mut found = find(&self.topics);
        if found.is_err() && self.topics.len() >= MAX_TOPICS {
            self.lacks_topics = true;
            if is_idle {
                return;
            }
            let oldest = (0..self.topics.len()).min_by_key(|at| self.topics[*at].used);
            self.topics.remove(oldest.unwrap_or(0));
            found = find(&self.topics);
        }
        let (Ok(at) | Err(at)) = found;
        if found.is_err() {
            self.topics.insert(at, TopicUse::default());
        }
        let topic = &mut self.topics[at];
        topic.topic_id = topic_id;
        add_bytes(&mut topic.produced, produced);
        add_bytes(&mut topic.consumed, consumed);
        if !is_idle {
            topic.used = self.usage.requests;
        }
    }

    pub(super) fn use_group(&mut self, name: &str) {
        let name = clipped(name);
        let known = self.groups.iter().rposition(|group| **group == *name);
        let group = match known {
            Some(at) => self.groups.remove(at),
            None => name.into(),
        };
        if self.groups.len() >= MAX_GROUPS {
            self.groups.remove(0);
            self.lacks_groups = true;
        }
        self.groups.push(group);
    }

    pub(super) fn absorb(&mut self, other: &Self) {
        add(&mut self.usage, other.usage);
        for part in &other.topics {
            self.use_topic(part.topic_id, part.produced, part.consumed);
        }
        for group in &other.groups {
            self.use_group(group);
        }
        self.lacks_topics |= other.lacks_topics;
        self.lacks_groups |= other.lacks_groups;
        self.began = self.began.min(other.began);
        self.last_request = self.last_request.max(other.last_request);
    }

    /// Leaves what has happened since `earlier`.
    pub(super) fn subtract(&mut self, earlier: &Self) {
        self.usage = since(self.usage, earlier.usage);
        let less =
            |now: Option<u64>, then: Option<u64>| Some(now?.saturating_sub(then.unwrap_or(0)));
        for then in &earlier.topics {
            if let Ok(at) = self
                .topics
                .binary_search_by_key(&then.topic_id, |it| it.topic_id)
            {
                let now = &mut self.topics[at];
                now.produced = less(now.produced, then.produced);
                now.consumed = less(now.consumed, then.consumed);
            }
        }
    }
}

/// As much of a client's text as is kept.
pub fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

fn add_bytes(sum: &mut Option<u64>, part: Option<u64>) {
    if let Some(bytes) = part {
        *sum.get_or_insert(0) += bytes;
    }
}

/// Every field, with its name in JSON.
pub(super) fn fields(usage: &mut ClientUsage) -> [(&'static str, &mut u64); 10] {
    [
        ("connections", &mut usage.connections),
        ("opened", &mut usage.opened),
        ("requests", &mut usage.requests),
        ("errors", &mut usage.errors),
        ("failed_logins", &mut usage.failed_logins),
        ("throttled", &mut usage.throttled),
        ("bytes_in", &mut usage.bytes_in),
        ("bytes_out", &mut usage.bytes_out),
        ("produced_bytes", &mut usage.produced_bytes),
        ("consumed_bytes", &mut usage.consumed_bytes),
    ]
}

pub fn add(sum: &mut ClientUsage, mut part: ClientUsage) {
    for ((_, sum), (_, part)) in fields(sum).into_iter().zip(fields(&mut part)) {
        *sum = sum.saturating_add(*part);
    }
}

/// The growth of each counter, and the connections of `now`.
pub(super) fn since(mut now: ClientUsage, mut then: ClientUsage) -> ClientUsage {
    then.connections = 0;
    for ((_, now), (_, then)) in fields(&mut now).into_iter().zip(fields(&mut then)) {
        *now = now.saturating_sub(*then);
    }
    now
}
