//! Kafka's topic configs as topic settings, in both directions.

use super::invalid;
use crate::{
    config::keys,
    controller::settings::{
        self, COMPACTION, Change, IGNORED_CONFIGS, Kind, MAX_BATCH_BYTES, ROWS, Row, SEGMENT_BYTES,
        Settings, TopicSettings, Unit,
    },
    core::Core,
    failure::Failure,
    version::{self, COMPACTION_SETTINGS, PACKED_BATCHES},
};
use std::collections::BTreeMap;

/// Kafka's `ConfigSource`.
pub(super) const SOURCE_TOPIC: i8 = 1;
pub(super) const SOURCE_DEFAULT: i8 = 5;

/// Kafka's `ConfigType`.
#[derive(Clone, Copy)]
pub(super) enum Type {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

impl Type {
    fn of(kind: Kind) -> Self {
        match kind {
            Kind::Number(range) if i32::try_from(range.max).is_ok() => Self::Int,
            Kind::Number(_) => Self::Long,
            Kind::Ratio => Self::Double,
            Kind::Boolean => Self::Boolean,
            Kind::Choice(_) => Self::String,
            Kind::List(_) => Self::List,
        }
    }
}

/// The topic configs that are settings, sorted, each with its row.
pub(super) fn mapped() -> impl Iterator<Item = (&'static str, &'static Row)> {
    let rows = ROWS.iter().filter_map(|row| Some((row.kafka?, row)));
    rows.collect::<BTreeMap<_, _>>().into_iter()
}

/// The setting that a config maps to, or `None` if it is ignored.
pub(super) fn setting_for(config: &str) -> Result<Option<&'static Row>, Failure> {
    let row = ROWS.iter().find(|row| row.kafka == Some(config));
    if row.is_none() && !IGNORED_CONFIGS.contains(&config) {
        let supported = Vec::from_iter(mapped().map(|(name, _)| name)).join(", ");
        return Err(invalid(
            "configs",
            format!("{config:?} is not supported; supported: {supported}"),
        ));
    }
    Ok(row)
}

/// The settings of every topic that a Kafka client creates.
pub(crate) fn initial_settings() -> Settings {
    let initial = |row: &Row| Some((row.name.to_owned(), row.kafka_initial?.to_owned()));
    ROWS.iter().filter_map(initial).collect()
}

/// Adds a config to `settings`. The native call validates the value.
pub(super) fn insert(
    settings: &mut Settings,
    config: &str,
    value: Option<&str>,
) -> Result<(), Failure> {
    let Some(row) = setting_for(config)? else {
        return Ok(());
    };
    let value = value
        .ok_or_else(|| invalid("configs", format!("{config} has no value")))?
        .trim();
    // Kafka users write Long.MAX_VALUE for "never", and 0 or 1 for "at once".
    let value = match (row.kind, value.parse::<u64>()) {
        (Kind::Number(limit), Ok(number)) if limit.may_be_none => match number > limit.max {
            true => "none".to_owned(),
            false => number.max(limit.min).to_string(),
        },
        (Kind::Number(limit), Ok(number)) if limit.unit == Unit::Milliseconds => {
            number.min(limit.max).to_string()
        }
        _ => value.to_owned(),
    };
    settings.insert(row.name.to_owned(), value);
    Ok(())
}

/// Adapts what Kafka accepts, and the native call would refuse.
///
/// Applications ask for a `max.message.bytes` far above what they send, so the node's ceiling takes its place. Configs that
/// earlier logical versions ignore are dropped while the cluster stays at one of those.
pub(super) fn fit_to_cluster(core: &Core, change: &mut Change) {
    let Change {
        set: settings,
        unset,
    } = change;
    for feature in [PACKED_BATCHES, COMPACTION_SETTINGS] {
        if !core.control.is_or_becomes_active(feature) {
            for row in ROWS.iter().filter(|row| row.feature == Some(feature)) {
                settings.remove(row.name);
                unset.retain(|name| name != row.name);
            }
        }
    }
    let ceiling = core.node.batch_sizes.ceiling.bytes;
    if TopicSettings::of(settings).max_batch_bytes > Some(ceiling) {
        settings.insert(MAX_BATCH_BYTES.name.to_owned(), ceiling.to_string());
    }
}

/// A config as Kafka clients see it.
pub(super) struct Config {
    pub name: &'static str,
    pub value: String,
    pub kind: Type,
    pub source: i8,
    pub read_only: bool,
}

fn fixed(name: &'static str, value: impl ToString, kind: Type) -> Config {
    Config {
        name,
        value: value.to_string(),
        kind,
        source: SOURCE_DEFAULT,
        read_only: true,
    }
}

/// The effective value of a setting, in Kafka's notation.
fn value(core: &Core, settings: &Settings, row: &Row) -> String {
    let stored = row.of(settings);
    match row.kafka_values.iter().find(|(own, _)| *own == stored) {
        Some((_, kafkas)) => kafkas.to_string(),
        None if row.name == MAX_BATCH_BYTES.name => {
            core.node.batch_sizes.of_topic(settings).bytes.to_string()
        }
        None if row.name == SEGMENT_BYTES.name => {
            let own = TopicSettings::of(settings).segment_bytes;
            own.unwrap_or(core.parts.segment_bytes).to_string()
        }
        None if matches!(row.kind, Kind::Number(_)) => stored.parse().unwrap_or(-1_i64).to_string(),
        None => stored.to_owned(),
    }
}

/// What a new topic stores even when the user has set nothing.
fn implicit(core: &Core) -> Settings {
    let mut implicit = Settings::new();
    settings::write_out_roll(&mut implicit, core.parts.segment_bytes);
    settings::write_out_initial(&mut implicit, |feature| {
        core.controller().versions.is_on(feature)
    });
    implicit
}

pub(super) fn topic_configs(core: &Core, settings: &Settings, replication: u32) -> Vec<Config> {
    let mut implicit = implicit(core);
    // Kafka refuses this name, so it must not look like an override to a tool that copies configs.
    implicit.insert(COMPACTION.name.to_owned(), true.to_string());
    let compacts = TopicSettings::of(settings).cleanup_policy.compacts();
    // Tools write back what they have read, which must not need a disabled feature.
    let can_be_set = core.controller().versions.is_on(version::COMPACTION);
    let shown = mapped().filter(|(_, row)| (compacts && can_be_set) || row.name != COMPACTION.name);
    let mapped = shown.map(|(name, row)| Config {
        name,
        value: value(core, settings, row),
        kind: Type::of(row.kind),
        source: match settings.get(row.name) {
            Some(own) if implicit.get(row.name) != Some(own) => SOURCE_TOPIC,
            _ => SOURCE_DEFAULT,
        },
        read_only: false,
    });
    let facts = [
        fixed("min.insync.replicas", replication / 2 + 1, Type::Int),
        fixed("unclean.leader.election.enable", false, Type::Boolean),
    ];
    mapped.chain(facts).collect()
}

pub(super) fn broker_configs(core: &Core) -> Vec<Config> {
    let implicit = implicit(core);
    let defaults = mapped().filter_map(|(_, row)| {
        let value = value(core, &implicit, row);
        Some(fixed(row.kafka_broker?, value, Type::of(row.kind)))
    });
    let facts = [
        fixed(
            "auto.create.topics.enable",
            core.node.settings.get(keys::KAFKA_AUTO_CREATE_TOPICS),
            Type::Boolean,
        ),
        fixed("broker.id", core.node_id().0, Type::Int),
        fixed(
            "default.replication.factor",
            core.controller().nodes.len().min(3),
            Type::Int,
        ),
        fixed("delete.topic.enable", true, Type::Boolean),
        fixed(
            "num.partitions",
            core.node.settings.get(keys::KAFKA_DEFAULT_PARTITIONS),
            Type::Int,
        ),
    ];
    defaults.chain(facts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configs_have_kafkas_types() {
        let types = mapped().map(|(name, row)| (name, Type::of(row.kind) as i8));
        let types: BTreeMap<_, _> = types.collect();
        for (name, kind) in [
            ("cleanup.policy", Type::List),
            ("max.message.bytes", Type::Int),
            ("message.timestamp.type", Type::String),
            ("retention.bytes", Type::Long),
            ("retention.ms", Type::Long),
            ("segment.bytes", Type::Long),
            ("segment.ms", Type::Long),
        ] {
            assert_eq!(types[name], kind as i8, "{name}");
        }
    }

    #[test]
    fn every_accepted_config_is_documented() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kafka.md"));
        let page = page.expect("docs/kafka.md");
        for name in mapped()
            .map(|(name, _)| name)
            .chain(IGNORED_CONFIGS.iter().copied())
        {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
