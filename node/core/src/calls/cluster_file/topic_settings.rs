//! Compares a topic's settings with those that a file lists, and chooses the ones that an export lists.

use crate::{Core, admin::Admin};
use imprint_node_state::controller::{
    ControllerState,
    configs::{self, Definition},
    settings::{
        self, CLEANUP_POLICY, COMPACTION, Change, PARTITIONER, PROTECTED, RETENTION_BYTES,
        RETENTION_MS, ROWS, SEGMENT_BYTES, Settings, TRANSACTIONS, UNSET,
    },
};
use std::collections::HashMap;

/// Their defaults come from the nodes' own configuration, which another cluster may not share.
const ALWAYS_EXPORTED: [&str; 4] = [
    CLEANUP_POLICY.name,
    RETENTION_BYTES.name,
    RETENTION_MS.name,
    SEGMENT_BYTES.name,
];

pub(super) fn cluster_defaults(core: &Core, state: &ControllerState) -> Settings {
    let cluster = core.node.settings_under(&state.sections.cluster_settings);
    let mut defaults = Settings::new();
    Admin::write_out_defaults(&cluster, &mut defaults);
    defaults
}

/// The settings to create a topic with. As on the command line, it starts with transactions.
pub(super) fn for_creation(listed: &Settings, defaults: &Settings) -> Settings {
    let mut given = listed.clone();
    if !defaults.contains_key(TRANSACTIONS.name) {
        let entry = given.entry(TRANSACTIONS.name.to_owned());
        entry.or_insert_with(|| true.to_string());
    }
    given
}

/// What a new topic would have.
pub(super) fn of_new(listed: &Settings, defaults: &Settings) -> Settings {
    let mut new = defaults.clone();
    new.extend(for_creation(listed, defaults));
    new.retain(|_, value| *value != UNSET);
    settings::write_out_initial(&mut new, |_| true);
    new
}

/// The value of a setting, or its default.
pub(super) fn value_of<'a>(all: &'a Settings, name: &str) -> Option<&'a str> {
    let default = || Some(ROWS.iter().find(|row| row.name == name)?.default);
    all.get(name).map(String::as_str).or_else(default)
}

/// The config that is stored under this name.
fn kafka_config(name: &str) -> Option<&'static Definition> {
    Definition::find(configs::TOPIC, name.strip_prefix(configs::PREFIX)?)
}

/// The partitioner follows the stored keys, and Kafka's spelling of a setting follows that setting.
fn is_derived(name: &str) -> bool {
    name == PARTITIONER.name || kafka_config(name).is_some_and(|config| config.row.is_some())
}

/// The settings from which a topic with the same values is created.
pub(super) fn exported(stored: &Settings, defaults: &Settings) -> HashMap<String, String> {
    let mut listed = Settings::new();
    // A value is left out only if a new topic gets it both without this cluster's defaults and with them.
    for defaults in [&Settings::new(), defaults, defaults] {
        let new = of_new(&listed, defaults);
        for row in ROWS {
            let value = row.of(stored);
            let is_needed = value != row.of(&new) || ALWAYS_EXPORTED.contains(&row.name);
            // Some defaults are words that say where the value comes from.
            if is_needed && row.kind.canonical(value).is_ok() {
                listed.insert(row.name.to_owned(), value.to_owned());
            }
        }
    }
    let own = listed.into_iter().map(|(name, value)| {
        let value = settings::spelled(&name, &settings::show(&name, &value));
        (name, value)
    });
    let kafkas = stored.iter().filter_map(|(name, value)| {
        let config = kafka_config(name).filter(|config| config.row.is_none())?;
        Some((config.name.to_owned(), value.clone()))
    });
    let lacking = defaults.keys().filter_map(|name| {
        let is_lacking = !stored.contains_key(name) && settings::takes_unset(name);
        let name = name.trim_start_matches(configs::PREFIX);
        is_lacking.then(|| (name.to_owned(), UNSET.to_owned()))
    });
    own.chain(kafkas).chain(lacking).collect()
}

pub(super) struct Compared {
    /// Its parts apply together or not at all, since one may be safe only with another.
    pub change: Change,
    /// Goes by itself, and last, so that a protection outlasts a failure.
    pub protection: Change,
    /// The settings that stay although they are not listed, and that a new topic would not have.
    pub unlisted: Settings,
}

/// With `prunes`, unlisted settings get the values of a new topic, all but a protection.
pub(super) fn compare(
    stored: &Settings,
    listed: &Settings,
    defaults: &Settings,
    prunes: bool,
) -> Compared {
    let new = of_new(listed, defaults);
    let (mut set, mut unset, mut unlisted) = (listed.clone(), Vec::new(), Settings::new());
    set.retain(|_, value| *value != UNSET);
    for (name, value) in stored {
        if listed.get(name).is_some_and(|value| value == UNSET) {
            unset.push(name.clone());
        }
        if listed.contains_key(name)
            || is_derived(name)
            || value_of(&new, name) == Some(value.as_str())
        {
            continue;
        }
        if !prunes || name == PROTECTED.name {
            unlisted.insert(name.clone(), value.clone());
        } else if let Some(of_new) = new.get(name) {
            set.insert(name.clone(), of_new.clone());
        } else {
            unset.push(name.clone());
        }
    }
    let differs = |name: &str, value: &str| {
        // An automatic partitioner becomes a hash when a client first needs it.
        let has_settled = name == PARTITIONER.name
            && value.starts_with("auto")
            && !PARTITIONER.of(stored).starts_with("auto");
        value_of(stored, name) != Some(value) && !has_settled
    };
    let policy = set.get(CLEANUP_POLICY.name);
    let has_new_policy = policy.is_some_and(|policy| differs(CLEANUP_POLICY.name, policy));
    // A new policy turns `compaction` on unless the same change names it.
    set.retain(|name, value| differs(name, value) || (name == COMPACTION.name && has_new_policy));
    let protection = Change {
        set: Settings::from_iter(set.remove_entry(PROTECTED.name)),
        unset: Vec::new(),
    };
    Compared {
        change: Change { set, unset },
        protection,
        unlisted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_node_base::support::btree;

    fn settings_of(words: &str) -> Settings {
        let pairs = words.split(' ').filter_map(|word| word.split_once('='));
        btree::map(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
    }

    #[test]
    fn an_export_gives_a_topic_its_values_whatever_the_defaults() {
        let plain = settings_of("segment_bytes=1048576");
        let strict = settings_of("segment_bytes=65536 retention_ms=1000 cleanup_policy=compact");
        for words in [
            "",
            "transactions=true compression=producer partitioner=auto",
            "cleanup_policy=compact",
            "cleanup_policy=compact compaction=true",
            "cleanup_policy=compact compaction=true compress_history=true",
            "retention_ms=7 retention_bytes=0 protected=true kafka.message.format.version=3.0",
        ] {
            let stored = settings_of(&format!("segment_bytes=70000 {words}"));
            let config = btree::map(exported(&stored, &plain));
            settings::check_units("config", &config).expect(words);
            let listed = settings::canonical("config", &config).expect(words);
            let created = of_new(&listed, &strict);
            for row in ROWS {
                assert_eq!(row.of(&created), row.of(&stored), "{words}: {}", row.name);
            }
            assert_eq!(btree::map(exported(&created, &plain)), config, "{words}");
            let same = compare(&stored, &listed, &strict, true);
            assert_eq!(same.change, Change::default(), "{words}");
        }
    }
}
