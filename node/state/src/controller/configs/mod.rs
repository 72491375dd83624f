//! The configs that Kafka clients set on topics, brokers and consumer groups.
//!
//! A topic's configs are among its settings, so they change, go and are backed up with it. One that stands for a setting is stored
//! as that. Any other is stored as `kafka.NAME`, and so is a value that its setting would not give back as it was set.
//!
//! Those of brokers and groups are a section of the controller's state.

mod dead_letters;
mod definition;
mod delay_start;
mod share_start;
mod table;

pub use dead_letters::{OPEN_LETTERS_KEY, directors, directs, directs_dead_letters};
pub use definition::{Definition, MAX_DELAY_MS, PREFIX, Values, items};
pub use delay_start::{DELAY_START_KEY, delay_start_us, record_delay_start};
pub use share_start::ShareStart;
pub use table::*;

use super::{ControllerState, mutation::Mutation, settings::Settings};
use crate::{failure::Failure, version::KAFKA_CONFIGS};
use bytes::Bytes;
use imprint_proto::{envelope, ids::NodeId};
use std::{collections::BTreeMap, sync::Arc};

/// Names and values of all groups' configs: some 20,000 groups. A restore needs them in one command.
const MAX_GROUPS_BYTES: usize = 2 << 20;

/// By resource and config, the new value or `None` to delete it.
pub type Changes = BTreeMap<String, BTreeMap<String, Option<String>>>;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ConfigsRecord: version 0, compat 0 {
        /// By node id. The empty name has the defaults of all brokers.
        brokers: BTreeMap<String, BTreeMap<String, String>>,
        groups: BTreeMap<String, BTreeMap<String, String>>,
    }
}

envelope! {
    /// Its values were checked by the proposer.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ChangeConfigs: version 0, compat 0 {
        brokers: BTreeMap<String, BTreeMap<String, Option<String>>>,
        groups: BTreeMap<String, BTreeMap<String, Option<String>>>,
    }
}

impl Mutation for ChangeConfigs {
    const KIND: u32 = 85;
    const FEATURE: &'static str = KAFKA_CONFIGS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let mut configs = ConfigsRecord::clone(&state.sections.configs);
        change(&mut configs.brokers, self.brokers);
        change(&mut configs.groups, self.groups);
        configs.brokers.retain(|name, _| state.has_broker(name));
        let values = configs.groups.values().flatten();
        let bytes = values.map(|(name, value)| name.len() + value.len());
        let bytes: usize = bytes.chain(configs.groups.keys().map(String::len)).sum();
        if bytes > MAX_GROUPS_BYTES {
            let problem = format!(
                "the configs of all consumer groups would take {bytes} bytes; allowed: {MAX_GROUPS_BYTES}"
            );
            return Err(Failure::invalid("configs", problem));
        }
        state.sections.configs = Arc::new(configs);
        Ok(Bytes::new())
    }
}

fn change(resources: &mut BTreeMap<String, Settings>, changes: Changes) {
    for (resource, changes) in changes {
        let mut configs = resources.remove(&resource).unwrap_or_default();
        for (name, value) in changes {
            match value {
                Some(value) => configs.insert(name, value),
                None => configs.remove(&name),
            };
        }
        if !configs.is_empty() {
            resources.insert(resource, configs);
        }
    }
}

impl ConfigsRecord {
    /// The command that restores the groups' configs, if there are any. Those of brokers belong to this cluster's nodes.
    pub fn for_backup(&self) -> Option<ChangeConfigs> {
        let set = |(name, value): (&String, &String)| (name.clone(), Some(value.clone()));
        let groups = self.groups.iter();
        let groups = groups.map(|(group, own)| (group.clone(), own.iter().map(set).collect()));
        (!self.groups.is_empty()).then(|| ChangeConfigs {
            brokers: Changes::new(),
            groups: groups.collect(),
        })
    }
}

impl ControllerState {
    /// Each queue with each topic that its settings name.
    pub fn named_topics(&self) -> impl Iterator<Item = (&str, &str)> {
        self.sections
            .configs
            .groups
            .iter()
            .flat_map(|(group, own)| {
                let named = items(own.get(SHARE_TOPICS.name).map_or("", String::as_str));
                named.map(move |topic| (group.as_str(), topic))
            })
    }

    /// Whether this is a registered node's id, or the empty name.
    pub fn has_broker(&self, name: &str) -> bool {
        name.is_empty() || self.nodes.keys().any(|NodeId(id)| id.to_string() == name)
    }

    /// The values that are set for a node, and for all brokers.
    pub fn broker_config(&self, node: NodeId, name: &str) -> [Option<&String>; 2] {
        let brokers = &self.sections.configs.brokers;
        let own = brokers.iter().find(|(id, _)| id.parse() == Ok(node.0));
        [own.map(|(_, set)| set), brokers.get("")].map(|set| set?.get(name))
    }

    /// The lowest rate to which Kafka's tools have throttled replication on any broker.
    pub(crate) fn kafka_throttle(&self) -> Option<u64> {
        let brokers = self.sections.configs.brokers.iter();
        let brokers = brokers.filter(|(name, _)| self.has_broker(name));
        let rates =
            brokers.flat_map(|(_, own)| [own.get(LEADER_RATE.name), own.get(FOLLOWER_RATE.name)]);
        rates.filter_map(|rate| rate?.parse().ok()).min()
    }

    /// A broker's own throttled rate, or that of all brokers. Kafka's 0 is the lowest rate, not "no limit".
    pub(super) fn kafka_rate(&self, node: NodeId, rate: &Definition) -> Option<u64> {
        let [own, all] = self.broker_config(node, rate.name);
        Some(own.or(all)?.parse::<u64>().ok()?.max(1))
    }

    pub(super) fn clear_kafka_throttle(&mut self) {
        let brokers = &mut Arc::make_mut(&mut self.sections.configs).brokers;
        brokers.retain(|_, own| {
            own.remove(LEADER_RATE.name);
            own.remove(FOLLOWER_RATE.name);
            !own.is_empty()
        });
    }
}

/// What a topic's configs demand of the records of Kafka producers.
#[derive(Debug, Default)]
pub struct RecordLimits {
    pub ms_before: Option<i64>,
    pub ms_after: Option<i64>,
    pub decompressed_bytes: Option<usize>,
}

impl RecordLimits {
    /// Allocates nothing, since it runs for every batch.
    pub fn of(settings: &Settings) -> Self {
        let (mut limits, mut ms_apart) = (Self::default(), None);
        for (key, value) in settings {
            match key.strip_prefix(PREFIX) {
                Some(name) if name == MAX_MS_BEFORE.name => limits.ms_before = value.parse().ok(),
                Some(name) if name == MAX_MS_AFTER.name => limits.ms_after = value.parse().ok(),
                Some(name) if name == MAX_MS_APART.name => ms_apart = value.parse().ok(),
                Some(name) if name == MAX_RECORD_BYTES.name => {
                    limits.decompressed_bytes = value.parse().ok();
                }
                _ => {}
            }
        }
        limits.ms_before = limits.ms_before.or(ms_apart);
        limits.ms_after = limits.ms_after.or(ms_apart);
        limits
    }
}
