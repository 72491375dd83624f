//! Reads the configs of groups, and says which rights a change of group or broker configs needs.

use super::{
    access::{
        Need, Rule,
        rules::{about, whole},
    },
    local::LocalNode,
};
use imprint_node_base::finding::Code;
use imprint_node_base::{
    access::{Principal, Resource, Right, rights::kind_name},
    config::{Settings, keys},
    failure::{Failure, Subreason},
    version::{COUNTED_JOBS, KEPT_JOBS},
};
use imprint_node_state::controller::{
    ControllerState,
    configs::{
        ChangeConfigs, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, DELIVERY_LIMIT, Definition, GROUP,
        HEARTBEAT_INTERVAL, ISOLATION_LEVEL, LOCK_DURATION, MAX_IN_FLIGHT, RENEW, SESSION_TIMEOUT,
        SHARE_BACKOFF, SHARE_DELAY, SHARE_EXHAUSTED, SHARE_HEARTBEAT_INTERVAL, SHARE_ORDER,
        SHARE_SESSION_TIMEOUT, SHARE_START, SHARE_TOPICS, ShareStart, is_key_order, items,
    },
};
use imprint_proto::v1::AclResource;
use std::{collections::BTreeMap, time::Duration};

/// The default with key order, where blocked messages count too.
const ORDERED_IN_FLIGHT: u64 = 10_000;
/// With the default limit of five deliveries, a message outlasts an outage of 81 seconds.
const DEFAULT_BACKOFF_MS: &[u32] = &[1_000, 5_000, 15_000, 60_000];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShareConfigs {
    pub session_timeout: Duration,
    pub heartbeat_interval: Duration,
    pub lock_duration: Duration,
    pub delivery_limit: u16,
    /// Per partition.
    pub max_in_flight: u32,
    pub start: ShareStart,
    pub read_committed: bool,
    pub renew: bool,
    /// The topic may not exist.
    pub dead_letter_topic: Option<String>,
    /// False: a dead letter has only headers.
    pub dead_letter_copies: bool,
    /// The only topics that the group may read; empty: any.
    pub topics: Vec<String>,
    /// The pauses after failed deliveries; the last one repeats.
    pub backoff_ms: Vec<u32>,
    /// For the releases of native workers, unless a backoff was set. Kafka's consumers expect a released message at once.
    pub default_backoff_ms: &'static [u32],
    /// Whether an exhausted message is kept if it gets no dead letter.
    pub keeps_exhausted: bool,
    /// Logical version 10 is in force.
    pub counts_jobs: bool,
    pub delay: Duration,
}

/// One group's own configs, and the node's defaults for the others.
#[derive(Clone, Copy)]
pub struct GroupConfigs<'a> {
    own: Option<&'a BTreeMap<String, String>>,
    node: &'a Settings,
}

impl<'a> GroupConfigs<'a> {
    pub fn of(state: &'a ControllerState, node: &'a Settings, group: &str) -> Self {
        let own = state.sections.configs.groups.get(group);
        Self { own, node }
    }

    pub fn known(name: &str) -> Result<&'static Definition, Failure> {
        Definition::find(GROUP, name).ok_or_else(|| {
            let allowed = Vec::from_iter(GROUP.iter().map(|config| config.name)).join(", ");
            let problem = format!("{name:?} cannot be set on a group; allowed: {allowed}");
            Failure::invalid("configs", problem)
        })
    }

    pub fn own(self, config: &Definition) -> Option<&'a str> {
        self.own?.get(config.name).map(String::as_str)
    }

    pub fn default_of(node: &Settings, config: &Definition) -> String {
        GroupConfigs { own: None, node }.own_default(config)
    }

    /// As [`GroupConfigs::default_of`], with what this group's other configs change.
    pub fn own_default(self, config: &Definition) -> String {
        let number = || self.default_number(config).to_string();
        config.default.map_or_else(number, str::to_owned)
    }

    fn default_number(self, config: &Definition) -> u64 {
        match config.name == MAX_IN_FLIGHT.name && self.is_ordered() {
            true => ORDERED_IN_FLIGHT,
            false => node_default(self.node, config),
        }
    }

    /// The session timeout and the heartbeat interval, by their configs.
    pub fn timeouts(self, session: &Definition, interval: &Definition) -> (Duration, Duration) {
        let session = self.duration(session);
        (session, self.duration(interval).min(session / 2))
    }

    fn text(self, config: &Definition) -> &'a str {
        self.own(config).or(config.default).unwrap_or_default()
    }

    fn number(self, config: &Definition) -> u64 {
        let own = self.own(config).and_then(|text| text.parse().ok());
        own.unwrap_or_else(|| self.default_number(config))
    }

    pub fn duration(self, config: &Definition) -> Duration {
        Duration::from_millis(self.number(config))
    }

    pub fn is_ordered(self) -> bool {
        is_key_order(self.own(&SHARE_ORDER))
    }

    /// Checks the configs against each other.
    pub fn check(self) -> Result<(), Failure> {
        for (session, interval) in [
            (&SESSION_TIMEOUT, &HEARTBEAT_INTERVAL),
            (&SHARE_SESSION_TIMEOUT, &SHARE_HEARTBEAT_INTERVAL),
        ] {
            let (session_ms, interval_ms) = (self.number(session), self.number(interval));
            if interval_ms >= session_ms && self.own(session).or(self.own(interval)).is_some() {
                let problem = format!(
                    "{} is {interval_ms}, which is not below {}, {session_ms}",
                    interval.name, session.name
                );
                return Err(Failure::invalid("configs", problem));
            }
        }
        Ok(())
    }
}

/// The node setting for a config that has no default of its own.
fn node_default(node: &Settings, config: &Definition) -> u64 {
    let key = match config.name {
        name if name == DELIVERY_LIMIT.name => return node.get(keys::QUEUES_DELIVERY_LIMIT),
        name if name == MAX_IN_FLIGHT.name => return node.get(keys::QUEUES_MAX_IN_FLIGHT),
        name if name == LOCK_DURATION.name => keys::QUEUES_LOCK_DURATION,
        name if name == SHARE_SESSION_TIMEOUT.name => keys::QUEUES_SESSION_TIMEOUT,
        name if name == SHARE_HEARTBEAT_INTERVAL.name => keys::QUEUES_HEARTBEAT_INTERVAL,
        name if name == SESSION_TIMEOUT.name => keys::KAFKA_CONSUMER_SESSION_TIMEOUT,
        name if name == HEARTBEAT_INTERVAL.name => keys::KAFKA_CONSUMER_HEARTBEAT_INTERVAL,
        _ => return 0,
    };
    node.get(key).as_millis() as u64
}

impl LocalNode {
    pub(crate) fn share_configs(&self, group: &str) -> ShareConfigs {
        ShareConfigs::of(&self.controller(), &self.settings, group)
    }
}

impl ShareConfigs {
    pub fn of(state: &ControllerState, node: &Settings, group: &str) -> Self {
        let configs = GroupConfigs::of(state, node, group);
        let (session_timeout, heartbeat_interval) =
            configs.timeouts(&SHARE_SESSION_TIMEOUT, &SHARE_HEARTBEAT_INTERVAL);
        let topic = configs.text(&DEAD_LETTER_TOPIC);
        let may_keep = state.versions.is_on(KEPT_JOBS);
        Self {
            keeps_exhausted: may_keep && configs.text(&SHARE_EXHAUSTED) != "drop",
            default_backoff_ms: match configs.own(&SHARE_BACKOFF) {
                None if may_keep => DEFAULT_BACKOFF_MS,
                _ => &[],
            },
            counts_jobs: state.versions.is_on(COUNTED_JOBS),
            delay: configs.duration(&SHARE_DELAY),
            session_timeout,
            heartbeat_interval,
            lock_duration: configs.duration(&LOCK_DURATION),
            delivery_limit: configs.number(&DELIVERY_LIMIT) as u16,
            max_in_flight: configs.number(&MAX_IN_FLIGHT) as u32,
            start: ShareStart::parse(configs.text(&SHARE_START)).unwrap_or(ShareStart::Latest),
            read_committed: configs.text(&ISOLATION_LEVEL) == "read_committed",
            renew: configs.text(&RENEW) == "true",
            dead_letter_topic: (!topic.is_empty()).then(|| topic.to_owned()),
            dead_letter_copies: configs.text(&DEAD_LETTER_COPIES) == "true",
            topics: Vec::from_iter(items(configs.text(&SHARE_TOPICS)).map(str::to_owned)),
            backoff_ms: Vec::from_iter(
                items(configs.text(&SHARE_BACKOFF)).flat_map(str::parse::<u32>),
            ),
        }
    }

    /// Refuses a topic that the group is not to read.
    pub fn check_topic(&self, topic: &str) -> Result<(), Failure> {
        if self.topics.is_empty() || self.topics.iter().any(|allowed| allowed == topic) {
            return Ok(());
        }
        let config = SHARE_TOPICS.name;
        let message = format!("topic {topic:?} is not among the queue's topics ({config})");
        let failure = Subreason::PermissionDenied.failure(message);
        Err(failure.with_fact("resource", kind_name(AclResource::Topic)))
    }
}

impl Rule for ChangeConfigs {
    fn needs(&self, _: &Principal) -> Vec<Need<'_>> {
        let brokers = self.brokers.keys().map(|_| Resource::Cluster);
        let resources = brokers.chain(self.groups.keys().map(|name| Resource::Group(name)));
        let written = self.dead_letter_topics();
        let written = written.map(|topic| (Right::Write, Resource::Topic(topic)));
        let altered = resources.map(|resource| (Right::AlterConfigs, resource));
        altered.chain(written).collect()
    }

    fn actions(&self) -> Vec<String> {
        whole(self).into()
    }

    fn accepts(&self) -> Option<Vec<Code>> {
        Some(vec![Code::LosesDeadLetters])
    }

    fn subject(&self) -> Option<String> {
        (!self.groups.is_empty()).then(|| about("group", self.groups.keys()))
    }
}
