//! Kafka's topic configs as topic settings, in both directions.

use super::invalid;
use crate::{
    controller::settings::{self, CLEANUP_POLICY, MAX_BATCH_BYTES, Settings, TIMESTAMP_TYPE},
    core::Core,
    failure::Failure,
};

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
    List = 7,
}

/// Topic config, topic setting, the broker config with its default, and type.
pub(super) const MAPPED: [(&str, &str, &str, Type); 7] = [
    (
        "cleanup.policy",
        CLEANUP_POLICY.name,
        "log.cleanup.policy",
        Type::List,
    ),
    (
        "max.message.bytes",
        "max_batch_bytes",
        "message.max.bytes",
        Type::Int,
    ),
    (
        "message.timestamp.type",
        TIMESTAMP_TYPE.name,
        "log.message.timestamp.type",
        Type::String,
    ),
    (
        "retention.bytes",
        "retention_bytes",
        "log.retention.bytes",
        Type::Long,
    ),
    (
        "retention.ms",
        "retention_ms",
        "log.retention.ms",
        Type::Long,
    ),
    (
        "segment.bytes",
        "segment_bytes",
        "log.segment.bytes",
        Type::Long,
    ),
    ("segment.ms", "segment_ms", "log.roll.ms", Type::Long),
];

/// Accepted and dropped: they tune mechanisms that Imprint lacks, or that Raft replaces.
const IGNORED: &[&str] = &[
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.type",
    "compression.zstd.level",
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "follower.replication.throttled.replicas",
    "index.interval.bytes",
    "leader.replication.throttled.replicas",
    "max.compaction.lag.ms",
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.difference.max.ms",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    "preallocate",
    "segment.index.bytes",
    "segment.jitter.ms",
    "unclean.leader.election.enable",
];

/// The setting that a config maps to, or `None` if it is ignored.
pub(super) fn setting_for(config: &str) -> Result<Option<&'static str>, Failure> {
    let mapped = MAPPED.iter().find(|(name, ..)| *name == config);
    if mapped.is_none() && !IGNORED.contains(&config) {
        let supported = MAPPED.map(|(name, ..)| name).join(", ");
        return Err(invalid(
            "configs",
            format!("{config:?} is not supported; supported: {supported}"),
        ));
    }
    Ok(mapped.map(|(_, setting, ..)| *setting))
}

/// Adds a config to `settings`. The native call validates the value.
pub(super) fn insert(
    settings: &mut Settings,
    config: &str,
    value: Option<&str>,
) -> Result<(), Failure> {
    let Some(name) = setting_for(config)? else {
        return Ok(());
    };
    let value = value
        .ok_or_else(|| invalid("configs", format!("{config} has no value")))?
        .trim();
    // Kafka users write Long.MAX_VALUE for "never", and 0 or 1 for "at once".
    let limit = settings::find(name).filter(|setting| setting.may_be_none);
    let value = match (limit, value.parse::<u64>()) {
        (Some(limit), Ok(number)) if number > limit.max => "none".to_owned(),
        (Some(limit), Ok(number)) => number.max(limit.min).to_string(),
        _ => value.to_owned(),
    };
    settings.insert(name.to_owned(), value);
    Ok(())
}

/// Kafka accepts any `max.message.bytes`, and applications ask for far more than they send. The node's ceiling takes its place.
pub(super) fn lower_to_ceiling(core: &Core, settings: &mut Settings) {
    let ceiling = core.node.batch_sizes.ceiling.bytes;
    if settings::number(settings, MAX_BATCH_BYTES).is_some_and(|bytes| bytes > ceiling) {
        settings.insert(MAX_BATCH_BYTES.to_owned(), ceiling.to_string());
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
fn value(core: &Core, settings: &Settings, name: &str) -> String {
    let number = settings::number(settings, name);
    match name {
        "cleanup_policy" => CLEANUP_POLICY.of(settings).to_owned(),
        "timestamp_type" if TIMESTAMP_TYPE.of(settings) == "create_time" => "CreateTime".to_owned(),
        "timestamp_type" => "LogAppendTime".to_owned(),
        MAX_BATCH_BYTES => core.node.batch_sizes.of_topic(settings).bytes.to_string(),
        "segment_bytes" => number.unwrap_or(core.parts.segment_bytes).to_string(),
        "segment_ms" => number.map_or(i64::MAX, u64::cast_signed).to_string(),
        _ => number.map_or(-1, u64::cast_signed).to_string(),
    }
}

pub(super) fn topic_configs(core: &Core, settings: &Settings, replication: u32) -> Vec<Config> {
    // These are stored even when the user has not set them.
    let mut implicit = Settings::new();
    settings::write_out_roll(&mut implicit, core.parts.segment_bytes);
    let mapped = MAPPED.map(|(name, setting, _, kind)| Config {
        name,
        value: value(core, settings, setting),
        kind,
        source: match settings.get(setting) {
            Some(own) if implicit.get(setting) != Some(own) => SOURCE_TOPIC,
            _ => SOURCE_DEFAULT,
        },
        read_only: false,
    });
    let facts = [
        fixed("compression.type", "uncompressed", Type::String),
        fixed("min.insync.replicas", replication / 2 + 1, Type::Int),
        fixed("unclean.leader.election.enable", false, Type::Boolean),
    ];
    mapped.into_iter().chain(facts).collect()
}

pub(super) fn broker_configs(core: &Core) -> Vec<Config> {
    let defaults = MAPPED
        .map(|(_, setting, name, kind)| fixed(name, value(core, &Settings::new(), setting), kind));
    let facts = [
        fixed(
            "auto.create.topics.enable",
            core.node.settings.flag("kafka.auto_create_topics"),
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
            core.node.settings.integer("kafka.default_partitions"),
            Type::Int,
        ),
    ];
    defaults.into_iter().chain(facts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_accepted_config_is_documented() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kafka.md"));
        let page = page.expect("docs/kafka.md");
        for name in MAPPED.map(|(name, ..)| name).iter().chain(IGNORED) {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
