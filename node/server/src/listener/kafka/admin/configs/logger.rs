//! Broker loggers: the log levels of this node's process, until it restarts.

use super::{
    Config, Source, Type,
    alter::{DELETE, SET},
    broker,
};
use crate::{
    failure::{Failure, Reason},
    listener::kafka::{Call, admin::audit},
    logging::levels::{self, LOGGERS, Levels, ROOT},
};
use imprint_node_core::Core;
use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use std::collections::BTreeMap;
use tracing::level_filters::LevelFilter;

const LEVELS: [(&str, LevelFilter); 6] = [
    ("DEBUG", LevelFilter::DEBUG),
    ("ERROR", LevelFilter::ERROR),
    ("FATAL", LevelFilter::ERROR),
    ("INFO", LevelFilter::INFO),
    ("TRACE", LevelFilter::TRACE),
    ("WARN", LevelFilter::WARN),
];

fn levels_of(core: &Core, broker: &str) -> Result<&'static Levels, Failure> {
    broker::check_own(core, broker)?;
    let embedded = || {
        Failure::new(
            Reason::Unsupported,
            "the program that embeds this node does the logging",
        )
    };
    levels::of_process().ok_or_else(embedded)
}

pub(super) fn describe(core: &Core, broker: &str) -> Result<Vec<Config>, Failure> {
    let levels = levels_of(core, broker)?;
    let described = LOGGERS.map(|name| {
        let level = levels.get(name).to_string().to_uppercase();
        Config {
            name,
            documentation: "Overrides the node setting log_level until a restart.".into(),
            kind: Type::String,
            read_only: false,
            synonyms: vec![(name, Some(level.into()), Source::Logger)],
        }
    });
    Ok(described.into())
}

pub(super) fn alter(
    call: &Call,
    broker: &str,
    configs: &[AlterableConfig],
    validate_only: bool,
) -> Result<(), Failure> {
    let levels = levels_of(&call.core, broker)?;
    if configs
        .iter()
        .any(|one| ![SET, DELETE].contains(&one.config_operation))
    {
        return Err(Failure::invalid(
            "resources",
            "a log level can only be set or deleted",
        ));
    }
    let mut changes = BTreeMap::new();
    for config in configs {
        changes.insert(logger(&config.name)?, level(config)?);
    }
    if validate_only {
        return Ok(());
    }
    let action = audit(
        call,
        format!("IncrementalAlterConfigs log levels {changes:?}"),
    )?;
    let result = levels.change(changes).map_err(Failure::internal);
    action.ended(result.as_ref().err());
    result
}

fn logger(name: &str) -> Result<&'static str, Failure> {
    LOGGERS
        .into_iter()
        .find(|known| *known == name)
        .ok_or_else(|| {
            let message = format!(
                "Logger {name} does not exist! There are: {}",
                LOGGERS.join(", ")
            );
            Failure::invalid_verbatim("configs", message)
        })
}

fn level(config: &AlterableConfig) -> Result<Option<LevelFilter>, Failure> {
    let (name, value) = (
        config.name.as_str(),
        config.value.as_deref().unwrap_or_default(),
    );
    match (
        config.config_operation,
        LEVELS.iter().find(|(known, _)| *known == value),
    ) {
        (DELETE, _) if name == ROOT => Err(Failure::invalid(
            "resources",
            "the root logger needs a level",
        )),
        (DELETE, _) => Ok(None),
        (_, Some((_, level))) => Ok(Some(*level)),
        (_, None) => {
            let allowed = LEVELS.map(|(known, _)| known).join(", ");
            Err(Failure::invalid(
                "configs",
                format!("{value:?} is not a log level; allowed: {allowed}"),
            ))
        }
    }
}
