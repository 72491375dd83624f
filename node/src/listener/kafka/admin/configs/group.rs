//! The configs of a group, which need not exist.

use super::{Config, Source};
use crate::{
    controller::configs::{Definition, GROUP, SHARE_TOPICS},
    core::{Core, configs::GroupConfigs},
};

pub(super) use crate::core::coordinator::any_group as check_name;

pub(super) fn describe(core: &Core, name: &str) -> Vec<Config> {
    let (state, node) = (core.controller(), &core.node.settings);
    let configs = GroupConfigs::of(&state, node, name);
    let is_listed =
        |config: &&Definition| config.name != SHARE_TOPICS.name || configs.own(config).is_some();
    let described = GROUP.iter().filter(is_listed).map(|definition| {
        let mut config = Config::of(definition);
        if let Some(own) = configs.own(definition) {
            config.add(definition.name, Some(own.to_owned()), Source::Group);
        }
        config.add(
            definition.synonym.unwrap_or(definition.name),
            Some(GroupConfigs::default_of(node, definition)),
            Source::Default,
        );
        config
    });
    described.collect()
}
