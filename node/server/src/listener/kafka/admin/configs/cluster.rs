//! The cluster's settings that have a name in Kafka, as the defaults of all brokers.

use super::{Config, Source, Type};
use crate::{
    config::keys::{self, Key, Kind},
    controller::{
        cluster_settings,
        configs::{BROKER, Definition},
    },
    failure::Failure,
};
use imprint_node_core::Core;

/// Kafka's name of each, with its key.
pub(super) fn all() -> impl Iterator<Item = (&'static str, &'static Key)> {
    keys::shared().filter_map(|(key, shared)| Some((shared.kafka?, key)))
}

pub(super) fn has(name: &str) -> bool {
    all().any(|(known, _)| known == name)
}

/// Kafka deletes an unknown config without an error, which would pass for a change of Imprint's setting of that name.
pub(super) fn check_not_native(name: &str) -> Result<(), Failure> {
    match keys::find(name).is_some() && Definition::find(BROKER, name).is_none() && !has(name) {
        true => Err(Failure::invalid_verbatim(
            "configs",
            format!("{name} is no config of Kafka's: see `imprint cluster config`"),
        )),
        false => Ok(()),
    }
}

fn in_kafka(name: &str, key: &Key, value: &str) -> (Type, String) {
    match (key.kind, key.number(value)) {
        (Kind::Duration { .. }, Some(us)) if name.ends_with(".minutes") => {
            (Type::Int, (us / 60_000_000).to_string())
        }
        (Kind::Duration { .. }, None) if name.ends_with(".minutes") => {
            (Type::Int, i32::MAX.to_string())
        }
        (Kind::Duration { .. }, Some(us)) => (Type::Int, (us / 1000).to_string()),
        (Kind::Duration { .. } | Kind::Size { .. }, None) => (Type::Long, "-1".to_owned()),
        (_, Some(count)) => (Type::Int, count.to_string()),
        _ if value.parse::<bool>().is_ok() => (Type::Boolean, value.to_owned()),
        _ if name.ends_with("cleanup.policy") => (Type::List, value.to_owned()),
        _ => (Type::String, value.to_owned()),
    }
}

/// Those that a command has set; with `of_nodes` also those that the nodes' configuration changes.
pub(super) fn changed(core: &Core, of_nodes: bool) -> impl Iterator<Item = Config> {
    let settings = core.node.cluster_settings();
    all().filter_map(move |(name, key)| {
        let (value, source) = core.node.shared_value(&settings, key);
        let source = match source {
            cluster_settings::Source::Command => Source::AllBrokers,
            _ if of_nodes && value != key.canonical(key.default) => Source::Static,
            _ => return None,
        };
        let (mut kind, value) = in_kafka(name, key, &value);
        if name.starts_with("log.retention.") {
            kind = Type::Long;
        }
        let mut config = Config {
            name,
            documentation: key.doc.into(),
            kind,
            read_only: false,
            synonyms: Vec::new(),
        };
        config.add(name, Some(value), source);
        Some(config)
    })
}
