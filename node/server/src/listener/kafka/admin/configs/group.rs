//! The configs of a group, which need not exist.

use super::{Config, Source};
use crate::{
    config::keys,
    controller::configs::{Definition, GROUP, SESSION_TIMEOUT, Values},
    failure::Failure,
};
use imprint_node_core::{Core, configs::GroupConfigs};
use std::time::Duration;

pub(super) use imprint_node_core::coordinator::any_group as check_name;

/// Refuses a number outside the range that this node allows for the config.
pub(super) fn check_range(core: &Core, config: &Definition, value: &str) -> Result<(), Failure> {
    let (name, ms) = (config.name, |key| {
        Duration::as_millis(&core.node.settings.get(key)) as i32
    });
    let (min, max) = match config.values {
        _ if name == SESSION_TIMEOUT.name => (
            ms(keys::KAFKA_CONSUMER_MIN_SESSION_TIMEOUT),
            ms(keys::KAFKA_CONSUMER_MAX_SESSION_TIMEOUT),
        ),
        Values::Int(min, max) => (min, max),
        _ => return Ok(()),
    };
    match value.trim().parse::<i32>() {
        Ok(number) if !(min..=max).contains(&number) => {
            let message = format!("{name} must be in the range {min} to {max} inclusive.");
            Err(Failure::invalid_verbatim("configs", message))
        }
        _ => Ok(()),
    }
}

pub(super) fn describe(core: &Core, name: &str) -> Vec<Config> {
    let (state, node) = (core.controller(), &core.node.settings);
    let configs = GroupConfigs::of(&state, node, name);
    // Imprint's own configs are listed only where they are set.
    let is_listed = |config: &&Definition| {
        !config.name.starts_with("imprint.") || configs.own(config).is_some()
    };
    let described = GROUP.iter().filter(is_listed).map(|definition| {
        let mut config = Config::of(definition);
        if let Some(own) = configs.own(definition) {
            config.add(definition.name, Some(own.to_owned()), Source::Group);
        }
        config.add(
            definition.synonym.unwrap_or(definition.name),
            Some(configs.own_default(definition)),
            Source::Default,
        );
        config
    });
    described.collect()
}
