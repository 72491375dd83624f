//! A source topic's configs as the settings of its mirror.

use imprint_mirror::Configs;
use imprint_node_state::controller::{
    configs::{self, Definition, PREFIX},
    settings::{
        self, COMPACTION, MAX_BATCH_BYTES, PARTITIONER, RETENTION_IN_KAFKA_BYTES, RETENTION_MS,
        ROWS, SEGMENT_BYTES, SEGMENT_MS, Settings, TRANSACTIONS, TopicSettings,
    },
};

/// The limits and features of this node and its cluster.
pub(super) struct LocalLimits<'a> {
    pub segment_bytes: u64,
    pub max_batch_bytes: u64,
    pub is_on: &'a dyn Fn(&'static str) -> bool,
}

#[derive(Debug, Default)]
pub(super) struct Translated {
    pub settings: Settings,
    /// The source's `delete.retention.ms`, if it compacts the topic.
    pub tombstone_ms: Option<u64>,
    /// A note for each config that means something else here, or is not copied.
    pub notes: Vec<String>,
}

/// Replication, throttles and tiering are specific to each cluster.
fn why_not_copied(config: &str) -> Option<&'static str> {
    match config {
        "min.insync.replicas" | "unclean.leader.election.enable" => {
            Some("every write here needs a majority of the replicas")
        }
        _ if config.ends_with(".throttled.replicas") => Some("it names the source's brokers"),
        _ if config.starts_with("remote.") || config.starts_with("local.retention.") => {
            Some("see --tiered")
        }
        _ => None,
    }
}

pub(super) fn translate(configs: &Configs, local: &LocalLimits<'_>) -> Translated {
    let mut out = Translated::default();
    match configs {
        Configs::Kafka(configs) => {
            // Kafka keeps up to a segment more than its size limit, so then even a broker's default matters.
            let is_limited = configs
                .get("retention.bytes")
                .is_some_and(|(value, _)| !value.starts_with('-'));
            for (name, (value, is_override)) in configs {
                let is_own = *is_override || is_limited && SEGMENT_BYTES.kafka == Some(name);
                out.add_kafka(name, value, is_own, local);
            }
            out.settings
                .insert(RETENTION_IN_KAFKA_BYTES.name.to_owned(), true.to_string());
        }
        Configs::Imprint(settings) => settings
            .iter()
            .for_each(|(name, value)| out.add_setting(name, value, local)),
    }
    let source = TopicSettings::of(&out.settings);
    out.tombstone_ms = (source.cleanup_policy.compacts()
        || out.settings.contains_key(COMPACTION.name))
    .then_some(source.delete_retention_ms);
    if let (Configs::Kafka(_), Some(ms), true) = (
        configs,
        source.retention_ms,
        source.cleanup_policy.deletes(),
    ) {
        out.notes.push(format!(
            "{}={ms} counts from the promotion or a record's later arrival, not from its timestamp",
            RETENTION_MS.kafka.unwrap_or_default()
        ));
    }
    if !(local.is_on)(imprint_node_base::version::TOPIC_PARTITIONER)
        && let Some(name) = out.settings.remove(PARTITIONER.name)
    {
        let why = "before logical version 9, Imprint's clients place all keys by xxh3";
        out.note_not_copied(PARTITIONER.name, &name, why);
    }
    if PARTITIONER.of(&out.settings) == "fnv1a"
        && !(local.is_on)(imprint_node_base::version::FNV_PARTITIONER)
    {
        out.settings.remove(PARTITIONER.name);
        out.note_not_copied(PARTITIONER.name, "fnv1a", "it needs logical version 10");
    }
    if !(local.is_on)(imprint_node_base::version::COMPACTION) {
        out.settings.remove(COMPACTION.name);
        out.notes.extend(source.cleanup_policy.compacts().then(|| {
            "it is not compacted here until the feature compaction is enabled".to_owned()
        }));
    }
    out.settings
        .insert(TRANSACTIONS.name.to_owned(), true.to_string());
    settings::write_out_roll(&mut out.settings, local.segment_bytes);
    // An Imprint topic without the setting is an older one, whose clients go on with xxh3.
    let is_older =
        matches!(configs, Configs::Imprint(_)) && !out.settings.contains_key(PARTITIONER.name);
    settings::write_out_initial(&mut out.settings, local.is_on);
    if is_older {
        out.settings.remove(PARTITIONER.name);
    }
    out
}

impl Translated {
    fn note_not_copied(&mut self, name: &str, value: &str, why: &str) {
        let shown = |text: &str| {
            text[..text.floor_char_boundary(100)]
                .escape_debug()
                .to_string()
        };
        self.notes.push(format!(
            "{}={} is not copied: {why}",
            shown(name),
            shown(value)
        ));
    }

    fn set(&mut self, name: String, value: String) -> Result<(), String> {
        let canonical = settings::canonical("", &Settings::from([(name, value)]));
        self.settings
            .extend(canonical.map_err(|refusal| refusal.problem)?);
        Ok(())
    }

    fn add_kafka(&mut self, name: &str, value: &str, is_override: bool, local: &LocalLimits<'_>) {
        let config = Definition::find(configs::TOPIC, name);
        // A broker's default segment size suits its own files.
        let is_behaviour = config
            .and_then(|config| config.row)
            .is_some_and(|row| ![SEGMENT_BYTES.name, SEGMENT_MS.name].contains(&row.name));
        let copied = match (config, why_not_copied(name)) {
            (_, None) if !is_override && !is_behaviour => Ok(()),
            (_, Some(_)) if !is_override => Ok(()),
            (_, Some(why)) => Err(why.to_owned()),
            (None, None) => Err("Imprint has no such config".to_owned()),
            (Some(config), None) => config
                .check(value)
                .and_then(|value| self.add_config(config, &value, local)),
        };
        if let Err(why) = copied {
            self.note_not_copied(name, value, &why);
        }
    }

    fn add_config(
        &mut self,
        config: &Definition,
        value: &str,
        local: &LocalLimits<'_>,
    ) -> Result<(), String> {
        let Some(row) = config.row else {
            self.notes.extend(
                config
                    .documentation
                    .strip_prefix("No effect in Imprint")
                    .map(|why| format!("{}={value} has no effect here{why}", config.name)),
            );
            return self.set(config.key(), value.to_owned());
        };
        let stored = row.nearest_to_kafka(value, local.max_batch_bytes);
        if stored != value && stored.parse::<u64>().is_ok() {
            self.notes
                .push(format!("{}={value} acts as {stored} here", config.name));
        }
        self.set(row.name.to_owned(), stored)
    }

    fn add_setting(&mut self, name: &str, value: &str, local: &LocalLimits<'_>) {
        let config = name
            .strip_prefix(PREFIX)
            .or_else(|| ROWS.iter().find(|row| row.name == name)?.kafka);
        let is_spelling = name.starts_with(PREFIX)
            && config
                .and_then(|name| Definition::find(configs::TOPIC, name)?.row)
                .is_some();
        let copied = match config.and_then(why_not_copied) {
            _ if is_spelling => Ok(()),
            Some(why) => Err(why.to_owned()),
            None if name == MAX_BATCH_BYTES.name => self.set(
                name.to_owned(),
                MAX_BATCH_BYTES.nearest_to_kafka(value, local.max_batch_bytes),
            ),
            None => self.set(name.to_owned(), value.to_owned()),
        };
        if let Err(why) = copied {
            self.note_not_copied(name, value, &why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: LocalLimits<'_> = LocalLimits {
        segment_bytes: 1 << 20,
        max_batch_bytes: 4 << 20,
        is_on: &|_| true,
    };

    #[test]
    fn kafkas_effective_behaviour_is_copied_and_each_difference_is_noted() {
        let configs = [
            ("cleanup.policy", "delete,compact", false),
            ("retention.ms", "604800000", false),
            ("retention.bytes", "-1", false),
            ("segment.bytes", "1073741824", false),
            ("local.retention.ms", "-2", false),
            ("flush.ms", "9223372036854775807", false),
            ("delete.retention.ms", "5000", true),
            ("max.message.bytes", "99000000", true),
            ("min.insync.replicas", "2", true),
            ("flush.messages", "1", true),
            ("vendor.option", "\u{1b}", true),
        ];
        let configs = configs
            .map(|(name, value, is_override)| (name.to_owned(), (value.to_owned(), is_override)));
        let Translated {
            settings,
            tombstone_ms,
            notes,
        } = translate(&Configs::Kafka(configs.into()), &LOCAL);
        let settings = Vec::from_iter(
            settings
                .iter()
                .map(|(name, value)| format!("{name}={value}")),
        )
        .join(" ");
        assert_eq!(
            settings,
            "cleanup_policy=compact,delete compaction=true compress_history=true compression=producer delete_retention_ms=5000 kafka.flush.messages=1 \
             max_batch_bytes=4194304 partitioner=auto retention_bytes=none retention_in_kafka_bytes=true retention_ms=604800000 segment_bytes=1048576 segment_ms=none transactions=true"
        );
        let noted = Vec::from_iter(notes.iter().filter_map(|note| note.split('=').next()));
        assert_eq!(
            noted,
            [
                "flush.messages",
                "max.message.bytes",
                "min.insync.replicas",
                "vendor.option",
                "retention.ms"
            ]
        );
        assert!(tombstone_ms == Some(5000) && !notes.concat().contains('\u{1b}'));
    }

    #[test]
    fn a_mirror_takes_its_sources_partitioner_once_its_cluster_knows_the_setting() {
        let given = Configs::Imprint([("partitioner".to_owned(), "crc32".to_owned())].into());
        assert_eq!(translate(&given, &LOCAL).settings["partitioner"], "crc32");
        let older = LocalLimits {
            is_on: &|feature| feature != imprint_node_base::version::TOPIC_PARTITIONER,
            ..LOCAL
        };
        let Translated {
            settings, notes, ..
        } = translate(&given, &older);
        assert!(!settings.contains_key("partitioner"));
        assert!(notes[0].starts_with("partitioner=crc32 is not copied"));
    }

    #[test]
    fn an_imprints_bucket_settings_stay_behind() {
        let given = [
            ("tiered", "true"),
            ("local_retention_ms", "5"),
            ("retention_ms", "9"),
            ("kafka.retention.ms", "9"),
        ];
        let given = given.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let Translated {
            settings, notes, ..
        } = translate(&Configs::Imprint(given.into()), &LOCAL);
        assert_eq!(
            Vec::from_iter(settings.keys()),
            [
                "compression",
                "retention_ms",
                "segment_bytes",
                "segment_ms",
                "transactions"
            ]
        );
        assert_eq!(notes.len(), 2);
    }
}
