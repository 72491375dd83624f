//! The configs of a consumer group, which need not exist.

use super::{Config, Source};
use crate::{
    config::keys,
    controller::{
        ControllerState,
        configs::{Definition, GROUP, HEARTBEAT_INTERVAL, SESSION_TIMEOUT},
    },
    core::Core,
    failure::Failure,
};
use std::time::Duration;

pub(super) use crate::core::coordinator::any_group as check_name;

pub(super) fn known(name: &str) -> Result<&'static Definition, Failure> {
    Definition::find(GROUP, name).ok_or_else(|| {
        let allowed = Vec::from_iter(GROUP.iter().map(|config| config.name)).join(", ");
        Failure::invalid(
            "configs",
            format!("{name:?} cannot be set on a group; allowed: {allowed}"),
        )
    })
}

/// The node's session timeout and heartbeat interval.
pub(super) fn defaults(core: &Core) -> (Duration, Duration) {
    let settings = &core.node.settings;
    (
        settings.get(keys::KAFKA_CONSUMER_SESSION_TIMEOUT),
        settings.get(keys::KAFKA_CONSUMER_HEARTBEAT_INTERVAL),
    )
}

/// Checks the configs that a group has in `state` against each other.
pub(super) fn check(core: &Core, state: &ControllerState, name: &str) -> Result<(), Failure> {
    let (own, defaults) = (state.sections.configs.timeouts_of(name), defaults(core));
    let (session, heartbeat) = (own.0.unwrap_or(defaults.0), own.1.unwrap_or(defaults.1));
    if heartbeat < session || own == (None, None) {
        return Ok(());
    }
    let problem = format!(
        "{} is {}, which is not below {}, {}",
        HEARTBEAT_INTERVAL.name,
        heartbeat.as_millis(),
        SESSION_TIMEOUT.name,
        session.as_millis()
    );
    Err(Failure::invalid("configs", problem))
}

pub(super) fn describe(core: &Core, name: &str) -> Vec<Config> {
    let (own, defaults) = (
        core.controller().sections.configs.timeouts_of(name),
        defaults(core),
    );
    let described = |definition: &Definition, own: Option<Duration>, default: Duration| {
        let (mut config, text) = (Config::of(definition), |time: Duration| {
            time.as_millis().to_string()
        });
        if let Some(own) = own {
            config.add(definition.name, Some(text(own)), Source::Group);
        }
        config.add(
            definition.synonym.unwrap_or(definition.name),
            Some(text(default)),
            Source::Default,
        );
        config
    };
    vec![
        described(&HEARTBEAT_INTERVAL, own.1, defaults.1),
        described(&SESSION_TIMEOUT, own.0, defaults.0),
    ]
}
