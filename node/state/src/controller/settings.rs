//! Names and settings of topics: what is allowed, and how settings are written canonically.
//!
//! `table` declares the settings. A topic's record stores them as text, and `TopicSettings` is that text parsed.
//! They are checked by the service, so that the caller hears of it before anything is proposed, and again
//! when the command is applied, which is the authority. Only canonical names and plain numbers are
//! proposed, so replicas of older versions never see a spelling that they would reject.
//!
//! Names that begin with `kafka.` hold Kafka's configs: see the `configs` module.
//!
//! The settings that decide where segments end are always written out in a topic's record
//! ([`write_out_roll`]): a node's own default must not, since all replicas have to cut alike.

mod bare;
mod row;
mod table;

pub use bare::{check_units, spelled, with_units};
pub(crate) use row::LocalLimit;
pub use row::{Kind, Range, Row};
pub use table::*;
pub use values::NONE;

use super::RollSettings;
use super::configs::{self, Definition};
use super::setting_values as values;
use super::versions::Versions;
use crate::version::{KAFKA_CONFIGS, WIDE_TOPICS};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of a topic name: it becomes part of file and metric names.
pub const MAX_TOPIC_NAME_BYTES: usize = 249;
/// Each partition is a Raft group with tasks of its own on every replica.
pub const MAX_PARTITIONS_PER_TOPIC: u32 = imprint_proto::limits::MAX_PARTITIONS_PER_TOPIC;
/// The limit before the feature `wide-topics`. Older replicas of the controller refuse more.
pub const MAX_NARROW_PARTITIONS: u32 = 1000;

/// The age at which a compacted, compressed or tiered topic closes its active segment if it has no [`segment_span_us`]. It is
/// Kafka's default of `segment.ms`.
pub const IDLE_SEGMENT_SPAN_US: u64 = 7 * 24 * 3600 * 1_000_000;
/// Without `segment_ms`, a segment spans this fraction of the retention time: so long expired bytes may stay on disk.
const SEGMENTS_PER_RETENTION: u64 = 10;
const MIN_SEGMENT_SPAN_US: u64 = 1_000_000;

/// What a setting's number counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Milliseconds,
}

/// The range of the numeric setting of that name.
pub fn range_of(name: &str) -> Option<Range> {
    match ROWS.iter().find(|row| row.name == name)?.kind {
        Kind::Number(range) => Some(range),
        _ => None,
    }
}

/// A kept value for people: with its unit.
pub fn show(name: &str, value: &str) -> String {
    let number = value.parse().ok();
    match (range_of(name), number) {
        (Some(range), Some(number)) => values::show(range.unit, number),
        _ => value.to_string(),
    }
}

/// Something that can't be accepted, with the field that has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub field: String,
    pub problem: String,
}

fn refuse(field: impl Into<String>, problem: impl Into<String>) -> Refusal {
    Refusal {
        field: field.into(),
        problem: problem.into(),
    }
}

/// The row of a setting, from its name or Kafka's: `retention.ms`, `max.message.bytes`.
pub(super) fn known(field: &str, name: &str) -> Result<&'static Row, Refusal> {
    ROWS.iter().find(|row| row.is_named(name)).ok_or_else(|| {
        let known: Vec<_> = ROWS.iter().map(|row| row.name).collect();
        let problem = format!("unknown setting {name:?}; known: {}", known.join(", "));
        refuse(field, problem)
    })
}

/// The config that is stored under this name. Kafka's name of `protected` never is, and older replicas would reject it.
fn config(name: &str) -> Option<&'static Definition> {
    Definition::find(configs::TOPIC, name.strip_prefix(configs::PREFIX)?)
        .filter(|config| Some(config.name) != PROTECTED.kafka)
}

/// As [`config`], and also by Kafka's own name if the config is no setting.
fn given_config(name: &str) -> Option<&'static Definition> {
    let by_kafkas_name = || Definition::find(configs::TOPIC, name).filter(|it| it.row.is_none());
    config(name).or_else(by_kafkas_name)
}

/// The settings that a backup holds. A list of throttled replicas names this cluster's nodes, and may be too long for a restore.
pub fn for_backup(settings: &Settings) -> impl Iterator<Item = (String, String)> {
    let lists_replicas = |config: &Definition| matches!(config.values, configs::Values::Replicas);
    let all = settings.clone().into_iter();
    all.filter(move |(name, _)| !config(name).is_some_and(lists_replicas))
}

/// The feature that must be active before a command has this canonical name, since older replicas would reject it.
pub fn feature_of(name: &str) -> Option<&'static str> {
    match ROWS.iter().find(|row| row.name == name) {
        Some(row) => row.feature,
        None => config(name).map(|_| KAFKA_CONFIGS),
    }
}

/// The features that a command with these canonical settings needs.
pub fn features(set: &Settings, unset: &[String]) -> BTreeSet<&'static str> {
    let of_names = set.keys().chain(unset).filter_map(|name| feature_of(name));
    let of_values = (CLEANUP_POLICY.of(set) == NONE).then_some(KAFKA_CONFIGS);
    let of_hash = (PARTITIONER.of(set) == "fnv1a").then_some(crate::version::FNV_PARTITIONER);
    of_names.chain(of_values).chain(of_hash).collect()
}

/// Accepts 1 to 249 of `[a-zA-Z0-9._-]`, but neither "." nor "..".
pub fn check_name(name: &str) -> Result<(), Refusal> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    if name.is_empty() || name.len() > MAX_TOPIC_NAME_BYTES {
        let problem = format!(
            "{} bytes long; allowed: 1 to {MAX_TOPIC_NAME_BYTES}",
            name.len()
        );
        return Err(refuse("name", problem));
    }
    if !name.bytes().all(allowed) || name == "." || name == ".." {
        let problem = format!(
            "{name:?} is not a topic name; allowed: letters, digits, '.', '_', '-', but not \".\" or \"..\""
        );
        return Err(refuse("name", problem));
    }
    Ok(())
}

pub fn check_partitions(partitions: u32) -> Result<(), Refusal> {
    if (1..=MAX_PARTITIONS_PER_TOPIC).contains(&partitions) {
        return Ok(());
    }
    let problem = format!("{partitions} is out of range; allowed: 1 to {MAX_PARTITIONS_PER_TOPIC}");
    Err(refuse("partitions", problem))
}

/// The most partitions of a topic at the cluster's logical version.
pub fn max_partitions(versions: &Versions) -> u32 {
    match versions.is_on(WIDE_TOPICS) {
        true => MAX_PARTITIONS_PER_TOPIC,
        false => MAX_NARROW_PARTITIONS,
    }
}

/// As [`check_partitions`], with the limit of the cluster's logical version.
pub(super) fn check_partitions_at(partitions: u32, versions: &Versions) -> Result<(), Refusal> {
    check_partitions(partitions)?;
    if partitions <= max_partitions(versions) {
        return Ok(());
    }
    let problem = format!(
        "{partitions} is out of range; allowed: 1 to {MAX_NARROW_PARTITIONS}, and up to {MAX_PARTITIONS_PER_TOPIC} with the feature \
         {WIDE_TOPICS} of logical version 4: see `imprint cluster features`"
    );
    Err(refuse("partitions", problem))
}

/// Settings by name, canonical text.
pub type Settings = BTreeMap<String, String>;

/// Checks names and ranges and gives the settings with plain numbers as values. `field` is the
/// request's field that has them.
pub fn canonical(field: &str, settings: &Settings) -> Result<Settings, Refusal> {
    canonical_with(field, settings, |_| false)
}

/// In place of a value, for a new topic or in a file: the topic lacks the setting, although its tenant has a default. Never stored.
pub const UNSET: &str = "unset";

/// Whether the setting with this canonical name takes [`UNSET`]. Each of the others has a value that means the same.
pub fn takes_unset(name: &str) -> bool {
    name == MAX_BATCH_BYTES.name || config(name).is_some_and(|config| config.row.is_none())
}

/// As [`canonical`], but [`UNSET`] stays.
pub fn canonical_or_unset(field: &str, settings: &Settings) -> Result<Settings, Refusal> {
    canonical_with(field, settings, takes_unset)
}

fn canonical_with(
    field: &str,
    settings: &Settings,
    takes_unset: fn(&str) -> bool,
) -> Result<Settings, Refusal> {
    let mut canonical = BTreeMap::new();
    for (name, value) in settings {
        let is_unset = value == UNSET;
        let field = format!("{field}.{name}");
        let (name, value) = match given_config(name) {
            Some(config) => (config.key(), config.check(value)),
            None => {
                known(&field, name).map(|row| (row.name.to_owned(), row.kind.canonical(value)))?
            }
        };
        let value = match is_unset && takes_unset(&name) {
            true => UNSET.to_owned(),
            false => value.map_err(|problem| refuse(&field, problem))?,
        };
        if canonical.insert(name.clone(), value).is_some() {
            return Err(refuse(field, format!("{name} is set twice")));
        }
    }
    Ok(canonical)
}

/// What a call may ask for, beyond what is accepted when it is applied: no more than `node_bytes`, the largest batch of the node
/// that takes it, and no less than anybody can use.
pub fn check_batch_bytes(field: &str, settings: &Settings, node_bytes: u64) -> Result<(), Refusal> {
    let Some(bytes) = TopicSettings::of(settings).max_batch_bytes else {
        return Ok(());
    };
    let problem = if bytes < LEAST_BATCH_BYTES {
        format!("{bytes} is below {LEAST_BATCH_BYTES}, the minimum")
    } else if bytes > node_bytes {
        format!("{bytes} is above {node_bytes}, the node's limits.max_topic_batch_bytes")
    } else {
        return Ok(());
    };
    Err(refuse(format!("{field}.{}", MAX_BATCH_BYTES.name), problem))
}

/// A change of settings: what is set, canonical, and what goes back to its default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Change {
    pub set: Settings,
    pub unset: Vec<String>,
}

impl Change {
    /// Checks names, ranges, and that the two parts don't contradict each other.
    pub fn check(set: &Settings, unset: &[String]) -> Result<Self, Refusal> {
        if set.is_empty() && unset.is_empty() {
            return Err(refuse("set", "nothing is set or unset"));
        }
        let set = canonical("set", set)?;
        let names = unset.iter().map(|name| match given_config(name) {
            Some(config) => Ok(config.key()),
            None => Ok(known("unset", name)?.name.to_owned()),
        });
        let unset = names.collect::<Result<Vec<_>, Refusal>>()?;
        for name in &unset {
            if set.contains_key(name) {
                let problem = format!("{name:?} is set and unset in one call");
                return Err(refuse("unset", problem));
            }
        }
        Ok(Self { set, unset })
    }

    /// Makes an unset of what is always written out a set to the default.
    pub fn write_out_roll(mut self, default_segment_bytes: u64) -> Self {
        let mut defaults = Settings::new();
        write_out_roll(&mut defaults, default_segment_bytes);
        for name in std::mem::take(&mut self.unset) {
            match defaults.get(&name) {
                Some(value) => drop(self.set.insert(name, value.clone())),
                None => self.unset.push(name),
            }
        }
        self
    }

    /// Turns `compaction` on if this adds `compact` to the policy and the feature is `available`, unless it names that setting.
    /// Makes an unset of `compaction` false: the setting also marks a topic that may have gaps.
    pub fn follow_cleanup_policy(mut self, before: &Settings, available: bool) -> Self {
        let compacts = |settings| TopicSettings::of(settings).cleanup_policy.compacts();
        let value = if self.unset.iter().any(|name| name == COMPACTION.name) {
            before.contains_key(COMPACTION.name).then_some(false)
        } else {
            (available && compacts(&self.set) && !compacts(before)).then_some(true)
        };
        if let Some(value) = value {
            let entry = self.set.entry(COMPACTION.name.to_owned());
            entry.or_insert(value.to_string());
        }
        self
    }

    /// The settings after the change. A setting that it names loses the spelling that a Kafka client gave it.
    pub fn apply(self, settings: &Settings) -> Settings {
        // These also mark a topic that may have objects, or history files.
        let marks = [TIERED.name, COMPRESS_HISTORY.name]
            .map(|name| settings.contains_key(name).then_some(name));
        let mut settings = settings.clone();
        let is_named = |row: &Row| {
            self.set
                .keys()
                .chain(&self.unset)
                .any(|name| name == row.name)
        };
        settings.retain(|name, _| {
            !config(name)
                .and_then(|config| config.row)
                .is_some_and(is_named)
        });
        for name in &self.unset {
            settings.remove(name);
        }
        settings.extend(self.set);
        for name in marks.into_iter().flatten() {
            let entry = settings.entry(name.to_owned());
            entry.or_insert_with(|| false.to_string());
        }
        drop_false_protection(&mut settings);
        settings
    }
}

/// So that a cluster of an older release can restore every topic that is not protected.
fn drop_false_protection(settings: &mut Settings) {
    if !super::protection::is_protected(settings) {
        settings.remove(PROTECTED.name);
    }
}

/// Adds the settings that decide where segments end, where they aren't set.
pub fn write_out_roll(settings: &mut Settings, default_segment_bytes: u64) {
    for (name, value) in [
        (SEGMENT_BYTES.name, default_segment_bytes.to_string()),
        (SEGMENT_MS.name, values::NONE.to_owned()),
    ] {
        settings.entry(name.to_owned()).or_insert(value);
    }
}

/// Adds what a new topic's record holds for the settings that it was not given. `is_on` tells whether a feature is active.
pub fn write_out_initial(settings: &mut Settings, is_on: impl Fn(&'static str) -> bool) {
    for row in ROWS.iter().filter(|row| row.feature.is_none_or(&is_on)) {
        if let Some(value) = row.initial {
            let entry = settings.entry(row.name.to_owned());
            entry.or_insert_with(|| value.to_owned());
        }
    }
    let created = Change {
        set: std::mem::take(settings),
        unset: Vec::new(),
    };
    let available = COMPACTION.feature.is_some_and(&is_on);
    *settings = created
        .follow_cleanup_policy(&Settings::new(), available)
        .set;
    drop_false_protection(settings);
    let topic = TopicSettings::of(settings);
    if (topic.is_compacted() || topic.tiered) && COMPRESS_HISTORY.feature.is_some_and(is_on) {
        let entry = settings.entry(COMPRESS_HISTORY.name.to_owned());
        entry.or_insert_with(|| true.to_string());
    }
}

/// Whether the topic is or was compacted, compressed or tiered, so that its partitions may have history files.
pub fn may_have_history(settings: &Settings) -> bool {
    [COMPACTION.name, COMPRESS_HISTORY.name, TIERED.name]
        .iter()
        .any(|name| settings.contains_key(*name))
}

/// A setting's number, if the topic has that setting and it is not `none`.
pub fn number(settings: &Settings, name: &str) -> Option<u64> {
    settings.get(name).and_then(|value| value.parse().ok())
}

/// Where segments are to end; `None` for a topic from before that was written out.
pub fn roll(settings: &Settings) -> Option<RollSettings> {
    let topic = TopicSettings::of(settings);
    Some(RollSettings {
        segment_bytes: topic.segment_bytes?,
        segment_span_us: topic.segment_ms.map(|ms| ms.saturating_mul(1000)),
    })
}

/// How much newer than a segment's first batch a batch must be to begin the next segment.
pub(crate) fn segment_span_us(settings: &Settings) -> Option<u64> {
    let topic = TopicSettings::of(settings);
    let age_ms = topic
        .retention_ms
        .filter(|_| topic.cleanup_policy.deletes());
    let derived = age_ms
        .map(|ms| (ms.saturating_mul(1000) / SEGMENTS_PER_RETENTION).max(MIN_SEGMENT_SPAN_US));
    roll(settings)
        .and_then(|set| set.segment_span_us)
        .or(derived)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(name: &str, value: &str) -> Settings {
        BTreeMap::from([(name.to_string(), value.to_string())])
    }

    #[test]
    fn names_at_the_limit_and_past_it() {
        assert!(check_name(&"a".repeat(MAX_TOPIC_NAME_BYTES)).is_ok());
        assert!(check_name("Orders.eu-1_x").is_ok());
        for name in [
            "",
            ".",
            "..",
            "a b",
            "a/b",
            "é",
            &"a".repeat(MAX_TOPIC_NAME_BYTES + 1),
        ] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn settings_become_plain_numbers() {
        for (name, value, kept) in [
            ("segment_bytes", "1MiB", "1048576"),
            ("segment_ms", "1h", "3600000"),
            ("segment_ms", "none", "none"),
            ("retention_ms", "7d", "604800000"),
            ("retention_ms", "-1", "none"),
            ("retention_ms", "1500", "1500"),
            ("retention_ms", "1h30m", "5400000"),
            ("retention_ms", "1.5s", "1500"),
            ("retention_bytes", "NONE", "none"),
            ("retention_bytes", "1.5Gi", "1610612736"),
            ("retention_bytes", "0", "0"),
            ("retention_bytes", "1GB", "1000000000"),
        ] {
            let canonical = canonical("settings", &one(name, value)).expect(value);
            assert_eq!(canonical[name], kept, "{name}={value}");
            let shown = show(name, kept);
            assert_eq!(
                self::canonical("settings", &one(name, &shown)).expect("reads back"),
                canonical
            );
        }
    }

    #[test]
    fn a_refusal_names_field_value_and_range() {
        for (name, value, says) in [
            (
                "segment_bytes",
                "1",
                "\"1\" is out of range; allowed: 64KiB to 16GiB",
            ),
            (
                "segment_bytes",
                "none",
                "\"none\" is out of range; allowed: 64KiB to 16GiB",
            ),
            ("segment_bytes", "x", "\"x\" is not a size"),
            (
                "segment_ms",
                "1ms",
                "\"1ms\" is out of range; allowed: 100ms to 36500d or none",
            ),
            (
                "retention_ms",
                "0",
                "\"0\" is out of range; allowed: 1ms to 36500d or none",
            ),
            ("retention_ms", "1y", "\"1y\" is not a duration"),
            (
                "retention_ms",
                "99999999999999999d",
                "is out of range; allowed:",
            ),
            ("retention_bytes", "-2", "is not a size"),
            (
                "color",
                "red",
                "unknown setting \"color\"; known: delete_retention_ms, local_retention_bytes",
            ),
        ] {
            let refusal = canonical("settings", &one(name, value)).expect_err("refused");
            assert_eq!(refusal.field, format!("settings.{name}"));
            assert!(refusal.problem.contains(says), "{}", refusal.problem);
        }
    }

    #[test]
    fn a_change_sets_and_unsets() {
        let mut before = one("retention_ms", "5");
        write_out_roll(&mut before, 70_000);
        let unset = ["retention_ms".to_string(), "segment_bytes".to_string()];
        let change = Change::check(&one("segment_ms", "2s"), &unset).expect("fine");
        let after = change.write_out_roll(80_000).apply(&before);
        let roll = roll(&after).expect("written out");
        assert_eq!(
            (roll.segment_bytes, roll.segment_span_us),
            (80_000, Some(2_000_000))
        );
        assert_eq!(number(&after, "retention_ms"), None);
        assert_eq!(after.len(), 2);
        for (set, unset, field) in [
            (Settings::new(), vec![], "set"),
            (one("x", "1"), vec![], "set.x"),
            (Settings::new(), vec!["x".to_string()], "unset"),
            (
                one("segment_ms", "2s"),
                vec!["segment_ms".to_string()],
                "unset",
            ),
        ] {
            let refusal = Change::check(&set, &unset).expect_err("refused");
            assert_eq!(refusal.field, field);
        }
    }

    #[test]
    fn rows_are_consistent() {
        for row in ROWS {
            assert!(row.meaning.ends_with('.'), "{}", row.name);
            for name in [row.name].into_iter().chain(row.kafka) {
                assert_eq!(known("", name).expect("known").name, row.name);
            }
            // A number's default may be in words.
            let default = (!matches!(row.kind, Kind::Number(_))).then_some(row.default);
            let values = [default, row.initial, row.kafka_initial]
                .into_iter()
                .flatten();
            for value in values.chain(row.kind.choices().iter().copied()) {
                assert_eq!(row.kind.canonical(value).as_deref(), Ok(value));
            }
        }
    }

    #[test]
    fn stored_text_is_parsed_with_defaults() {
        let parsed = |name, value| {
            TopicSettings::of(&canonical("settings", &one(name, value)).expect("valid"))
        };
        let plain = parsed("retention.ms", "1s");
        assert_eq!(
            (plain.retention_ms, plain.retention_bytes),
            (Some(1000), None)
        );
        assert_eq!((plain.max_batch_bytes, plain.transactions), (None, false));
        assert_eq!(plain.cleanup_policy, CleanupPolicy::Delete);
        assert_eq!(plain.timestamp_type, TimestampType::CreateTime);
        for (value, deletes, compacts) in [
            ("delete", true, false),
            ("compact", false, true),
            ("Delete, compact", true, true),
        ] {
            let policy = parsed("cleanup.policy", value).cleanup_policy;
            assert_eq!((policy.deletes(), policy.compacts()), (deletes, compacts));
        }
        let stamped = parsed("message.timestamp.type", "LogAppendTime");
        assert_eq!(stamped.timestamp_type, TimestampType::LogAppendTime);
        assert!(parsed("transactions", "TRUE").transactions);
        assert_eq!(
            parsed("max.message.bytes", "256").max_batch_bytes,
            Some(256)
        );
    }

    #[test]
    fn initial_values_replace_none_that_was_given() {
        let (mut given, mut blank) = (one("segment_ms", "500"), Settings::new());
        write_out_initial(&mut given, |_| false);
        write_out_initial(&mut blank, |_| false);
        assert_eq!(
            (given, blank),
            (one("segment_ms", "500"), one("segment_ms", "none"))
        );
    }

    #[test]
    fn compaction_starts_when_compact_is_added_and_is_never_absent_again() {
        let parse = |text: &str| -> Settings {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs
                .map(|(name, value)| (name.into(), value.into()))
                .collect()
        };
        let (compact, on) = ("cleanup_policy=compact", "compaction=true");
        for (before, set, unset, available, expected) in [
            ("", compact, None, true, Some("true")),
            ("", compact, None, false, None),
            (
                "",
                "cleanup_policy=compact compaction=false",
                None,
                true,
                Some("false"),
            ),
            ("", "retention_ms=5", None, true, None),
            // A topic from before the upgrade keeps its records.
            (compact, compact, None, true, None),
            (compact, "cleanup_policy=compact,delete", None, true, None),
            (compact, on, None, true, Some("true")),
            (on, "cleanup_policy=delete", None, true, Some("true")),
            (on, "", Some("compaction"), true, Some("false")),
            ("", "", Some("compaction"), true, None),
        ] {
            let unset = Vec::from_iter(unset.map(str::to_owned));
            let change = Change::check(&parse(set), &unset).expect("valid");
            let before = parse(before);
            let after = change
                .follow_cleanup_policy(&before, available)
                .apply(&before);
            let found = after.get("compaction").map(String::as_str);
            assert_eq!(found, expected, "{before:?} {set} {unset:?}");
        }
        let mut created = parse(compact);
        write_out_initial(&mut created, |_| true);
        assert!(TopicSettings::of(&created).is_compacted());
    }

    #[test]
    fn new_compacted_and_tiered_topics_compress_their_history_and_the_setting_stays() {
        let created = |mut given: Settings, is_available: bool| {
            write_out_initial(&mut given, |feature| {
                is_available || Some(feature) != COMPRESS_HISTORY.feature
            });
            given
        };
        let compresses =
            |given, is_available| created(given, is_available).remove(COMPRESS_HISTORY.name);
        for given in [one("cleanup_policy", "compact"), one("tiered", "true")] {
            assert_eq!(compresses(given.clone(), true).as_deref(), Some("true"));
            assert_eq!(compresses(given.clone(), false), None);
            let refused = given
                .into_iter()
                .chain(one("compress_history", "false"))
                .collect();
            assert_eq!(compresses(refused, true).as_deref(), Some("false"));
        }
        assert_eq!(compresses(one("retention_ms", "5"), true), None);
        let unset =
            Change::check(&Settings::new(), &["compress_history".to_owned()]).expect("valid");
        assert!(may_have_history(
            &unset.apply(&one("compress_history", "true"))
        ));
    }

    #[test]
    fn a_ratio_is_from_0_to_1() {
        for (value, stored) in [(".50", "0.5"), ("1.0", "1"), ("-0", "0")] {
            assert_eq!(Kind::Ratio.canonical(value).as_deref(), Ok(stored));
        }
        for value in ["1.01", "-0.1", "NaN", "inf", "half", ""] {
            let problem = Kind::Ratio.canonical(value).expect_err(value);
            assert!(problem.ends_with("; allowed: 0 to 1"), "{problem}");
        }
    }

    #[test]
    fn kafka_names_are_made_canonical_before_they_are_proposed() {
        let unset = ["max.message.bytes".to_string()];
        let mut set = one("retention.ms", "1w");
        let change = Change::check(&set, &unset).expect("aliases");
        assert_eq!(change.set, one("retention_ms", "604800000"));
        assert_eq!(change.unset, ["max_batch_bytes"]);
        assert!(Change::check(&set, &["retention-ms".to_string()]).is_err());
        set.extend(one("retention_ms", "1"));
        let refusal = canonical("set", &set).expect_err("two spellings");
        assert_eq!(refusal.problem, "retention_ms is set twice");
    }
}
