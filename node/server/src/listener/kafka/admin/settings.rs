//! Kafka's topic configs as topic settings, in both directions.

use super::{
    configs::{Config, Edits, Source},
    leniency::excuse,
    wording,
};
use crate::{
    config::keys,
    controller::{
        TopicRecord,
        configs::{self, Definition, MAX_RECORD_BYTES, MIN_INSYNC_REPLICAS, TOPIC},
        protection::is_protected,
        settings::{
            self, COMPACTION, Change, Kind, MAX_BATCH_BYTES, MAX_COMPACTION_LAG_MS,
            MIN_COMPACTION_LAG_MS, PROTECTED, ROWS, Row, SEGMENT_BYTES, Settings, TIERED,
            TopicSettings,
        },
    },
    failure::Failure,
    version::{self},
};
use imprint_node_core::Core;
use kafka_protocol::messages::{
    create_topics_request::CreatableTopicConfig, create_topics_response::CreatableTopicConfigs,
};

/// Kafka refuses the names of these settings, so they must not look like overrides to a tool that copies configs.
const IMPRINTS_OWN: [&str; 2] = [COMPACTION.name, PROTECTED.name];

/// The settings of every topic that a Kafka client creates.
pub(crate) fn initial_settings() -> Settings {
    let initial = |row: &Row| Some((row.name.to_owned(), row.kafka_initial?.to_owned()));
    ROWS.iter().filter_map(initial).collect()
}

/// The settings for a topic of a CreateTopics request.
pub(super) fn of_new_topic(
    core: &Core,
    configs: &[CreatableTopicConfig],
) -> Result<Settings, Failure> {
    let mut edits = Edits::new();
    for config in configs {
        let name = config.name.as_str();
        let Some(value) = &config.value else {
            let failure = Failure::invalid_verbatim(
                "configs",
                format!("Null value not supported for topic configs: {name}"),
            );
            excuse(core, name, failure)?;
            continue;
        };
        edits.insert(known(name)?.name, Some(value.to_string()));
    }
    let change = Translation::new(core).change(&Settings::new(), &edits)?;
    Ok(change.apply(&initial_settings()))
}

/// The configs for a CreateTopics response.
pub(super) fn of_created(core: &Core, topic: &TopicRecord) -> Vec<CreatableTopicConfigs> {
    let configs = Translation::new(core).describe(&topic.settings, topic.replication);
    let entry = |config: Config| {
        let (value, source) = config.in_force();
        CreatableTopicConfigs::default()
            .with_name(config.name.into())
            .with_value(value)
            .with_config_source(source as i8)
    };
    configs.into_iter().map(entry).collect()
}

pub(super) fn known(name: &str) -> Result<&'static Definition, Failure> {
    let unknown =
        || Failure::invalid_verbatim("configs", format!("Unknown topic config name: {name}"));
    Definition::find(TOPIC, name).ok_or_else(unknown)
}

/// Translates for this node, whose limits and defaults matter.
pub(super) struct Translation<'a> {
    core: &'a Core,
    /// What a topic stores even when the user has set nothing.
    implicit: Settings,
}

impl<'a> Translation<'a> {
    pub fn new(core: &'a Core) -> Self {
        let mut implicit = Settings::new();
        settings::write_out_roll(&mut implicit, core.node.segment_bytes());
        settings::write_out_initial(&mut implicit, |feature| {
            core.controller().versions.is_on(feature)
        });
        implicit.extend(IMPRINTS_OWN.map(|name| (name.to_owned(), true.to_string())));
        // This stays behind when the config is deleted, to mark a topic that may have objects.
        implicit.insert(TIERED.name.to_owned(), false.to_string());
        Self { core, implicit }
    }

    /// Checks the edits of a topic with these settings.
    pub fn change(&self, current: &Settings, edits: &Edits) -> Result<Change, Failure> {
        let mut change = Change::default();
        for (name, value) in edits {
            let config = known(name)?;
            match (value, config.row) {
                (Some(value), _) => self
                    .set(&mut change.set, config, value)
                    .map_err(|problem| wording::invalid_value(config, value, problem))
                    .or_else(|failure| excuse(self.core, name, failure))?,
                (None, None) => change.unset.push(config.key()),
                // MirrorMaker deletes what reads as a default, which must not end compaction, protection or uploads.
                (None, Some(row)) if row.name == PROTECTED.name && edits.len() > 1 => {}
                (None, Some(row)) if row.name == COMPACTION.name => {}
                (None, Some(row))
                    if row.name == TIERED.name && TopicSettings::of(current).tiered => {}
                // Kafka's default is what a new topic gets.
                (None, Some(row)) => match row.initial {
                    Some(initial) => _ = change.set.insert(row.name.to_owned(), initial.to_owned()),
                    None => change.unset.push(row.name.to_owned()),
                },
            }
        }
        self.check_lags(&change.clone().apply(current), edits)?;
        change.unset.retain(|name| self.may_exist(name));
        Ok(change)
    }

    fn set(&self, set: &mut Settings, config: &Definition, value: &str) -> Result<(), String> {
        let checked = config.check(value);
        let Some(row) = config.row else {
            set.insert(config.key(), checked?);
            return Ok(());
        };
        let given = checked.or_else(|problem| released_spelling(row, value).ok_or(problem))?;
        let stored = self.stored_for(row, &given);
        let is_implicit = self.implicit.get(row.name) == Some(&stored);
        set.insert(row.name.to_owned(), stored);
        let reads_back = !is_implicit && self.in_force(set, config, row) == given;
        if !reads_back && !IMPRINTS_OWN.contains(&row.name) && config.check(&given).is_ok() {
            set.insert(config.key(), given);
        }
        Ok(())
    }

    fn stored_for(&self, row: &Row, value: &str) -> String {
        row.nearest_to_kafka(value, self.core.node.batch_sizes().ceiling.bytes)
    }

    /// A native call may have made them conflict, which must not block other changes.
    fn check_lags(&self, settings: &Settings, edits: &Edits) -> Result<(), Failure> {
        let (min, max) = (MIN_COMPACTION_LAG_MS.kafka, MAX_COMPACTION_LAG_MS.kafka);
        let (min, max) = (min.unwrap_or_default(), max.unwrap_or_default());
        if !edits.contains_key(min) && !edits.contains_key(max) {
            return Ok(());
        }
        let lag = |name| self.value(settings, name).parse::<i64>().unwrap_or(0);
        let (min_ms, max_ms) = (lag(min), lag(max));
        match min_ms <= max_ms {
            true => Ok(()),
            false => {
                let problem = format!("{min} is {min_ms}, which is above {max}, {max_ms}");
                excuse(self.core, min, Failure::invalid("configs", problem))
            }
        }
    }

    fn may_exist(&self, setting: &str) -> bool {
        let feature = settings::feature_of(setting);
        feature.is_none_or(|feature| self.core.controller().versions.is_on(feature))
    }

    /// The effective value of a setting, in Kafka's notation.
    fn in_force(&self, settings: &Settings, config: &Definition, row: &Row) -> String {
        let stored = row.of(settings);
        match row.kafka_values.iter().find(|(own, _)| *own == stored) {
            Some((_, kafkas)) => kafkas.to_string(),
            None if row.name == MAX_BATCH_BYTES.name => {
                let limit = self
                    .core
                    .node
                    .batch_sizes()
                    .of_topic(&TopicSettings::of(settings));
                limit.bytes.to_string()
            }
            None if row.name == SEGMENT_BYTES.name => {
                let own = TopicSettings::of(settings).segment_bytes;
                own.unwrap_or(self.core.node.segment_bytes()).to_string()
            }
            None if matches!(row.kind, Kind::Number(_)) => {
                stored.parse().unwrap_or(-1_i64).to_string()
            }
            None => config.check(stored).unwrap_or_else(|_| stored.to_owned()),
        }
    }

    /// The value that the topic has of its own, as it was set.
    fn own(&self, settings: &Settings, config: &Definition) -> Option<String> {
        let as_set = config.stored(settings).map(str::to_owned);
        let Some(row) = config.row else {
            return as_set;
        };
        let stored = settings.get(row.name)?;
        let is_implicit = self.implicit.get(row.name) == Some(stored);
        // A native call or a restore can store the one without the other.
        as_set
            .filter(|value| self.stored_for(row, value) == *stored)
            .or_else(|| (!is_implicit).then(|| self.in_force(settings, config, row)))
    }

    pub fn default_of(&self, config: &Definition, replication: u32) -> Option<String> {
        match config.row {
            Some(row) => Some(self.in_force(&self.implicit, config, row)),
            None if config.name == MIN_INSYNC_REPLICAS.name => {
                Some((replication / 2 + 1).to_string())
            }
            None if config.name == MAX_RECORD_BYTES.name => {
                let node = &self.core.node.settings;
                Some(
                    node.get(keys::KAFKA_MAX_DECOMPRESSED_RECORD_BYTES)
                        .to_string(),
                )
            }
            None => config.default.map(str::to_owned),
        }
    }

    /// What a config with a fixed default reads as.
    pub fn value(&self, settings: &Settings, name: &str) -> String {
        let value = |config| {
            self.own(settings, config)
                .or_else(|| self.default_of(config, 1))
        };
        known(name).ok().and_then(value).unwrap_or_default()
    }

    pub fn describe(&self, settings: &Settings, replication: u32) -> Vec<Config> {
        let compacts = TopicSettings::of(settings).cleanup_policy.compacts();
        // Tools write back what they have read, which must not need a disabled feature.
        let is_on = |feature| self.core.controller().versions.is_on(feature);
        let is_listed = |config: &&Definition| match config.name {
            name if Some(name) == COMPACTION.kafka => compacts && is_on(version::COMPACTION),
            name if Some(name) == PROTECTED.kafka => is_protected(settings),
            _ => true,
        };
        let described = |config| self.describe_one(settings, config, replication);
        configs::TOPIC
            .iter()
            .filter(is_listed)
            .filter_map(described)
            .collect()
    }

    fn describe_one(
        &self,
        settings: &Settings,
        config: &Definition,
        replication: u32,
    ) -> Option<Config> {
        let mut own = self
            .own(settings, config)
            .map(|value| (value, Source::Topic));
        let mut described = Config::of(config);
        if let Some(row) = config.row {
            let in_force = self.in_force(settings, config, row);
            let default = self.default_of(config, replication);
            match &own {
                Some((value, _)) if *value != in_force && matches!(row.kind, Kind::Number(_)) => {
                    let documentation =
                        format!("{} Here {value} acts as {in_force}.", config.documentation);
                    described.documentation = documentation.into();
                }
                // A topic from before the setting existed has another default than new ones.
                None if default.as_ref() != Some(&in_force) => {
                    own = Some((in_force, Source::Default))
                }
                _ => {}
            }
        }
        if let Some((value, source)) = own {
            described.add(config.name, Some(value), source);
        }
        let state = self.core.controller();
        let of_brokers = state.broker_config(self.core.node_id(), config.name);
        for (value, source) in of_brokers
            .into_iter()
            .zip([Source::Broker, Source::AllBrokers])
        {
            if value.is_some() {
                described.add(config.name, value.cloned(), source);
            }
        }
        if let Some(default) = self.default_of(config, replication) {
            described.add(
                config.synonym.unwrap_or(config.name),
                Some(default),
                Source::Default,
            );
        }
        described.is_listed().then_some(described)
    }
}

/// The settings that earlier releases applied also take their native values, such as `7d`, which Kafka would refuse.
fn released_spelling(row: &Row, value: &str) -> Option<String> {
    let (value, is_released) = (
        value.trim(),
        row.feature.is_none_or(|feature| feature == version::KAFKA),
    );
    match row.kind {
        _ if !is_released => None,
        Kind::Number(range) if range.may_be_none && value.parse::<u64>().is_ok() => {
            Some(value.to_owned())
        }
        Kind::Number(_) => row.kind.canonical(value).ok(),
        _ => row
            .kind
            .canonical(value)
            .ok()
            .filter(|value| value != settings::NONE),
    }
}
