//! The one list of the changes of settings that can delete records. Protection, confirmations, `topic apply` and mirrors follow it.
//!
//! The controller's replicas evaluate some rules when they apply a command. Those rules and [`Waits`] must never change, or a
//! replay would give another state. The node that proposes a change enforces the others.

use super::{
    ControllerState, TopicRecord,
    settings::{
        self, CLEANUP_POLICY, COMPACTION, COMPRESS_HISTORY, DELETE_RETENTION_MS,
        IDLE_SEGMENT_SPAN_US, LOCAL_RETENTION_MS, MAX_COMPACTION_LAG_MS, MIN_CLEANABLE_DIRTY_RATIO,
        MIN_COMPACTION_LAG_MS, RETENTION_BYTES, RETENTION_IN_KAFKA_BYTES, RETENTION_MS, Row,
        SEGMENT_BYTES, SEGMENT_MS, Settings, TIERED, TopicSettings,
    },
};
use Cause::{Age, Compaction, Size};
use Waits::{Always, Never, WhenLower};

#[rustfmt::skip]
const RULES: &[Rule] = &[
    applied(&CLEANUP_POLICY, Age, Always, |it| !it.old.cleanup_policy.deletes()),
    applied(&CLEANUP_POLICY, Size, Always, |it| !it.old.cleanup_policy.deletes()),
    applied(&CLEANUP_POLICY, Compaction, Always, |it| !it.old.cleanup_policy.compacts()),
    applied(&COMPACTION, Compaction, Always, |it| !it.old.compaction),
    applied(&RETENTION_MS, Age, WhenLower, |it| it.lowers(|topic| topic.retention_ms)),
    applied(&RETENTION_BYTES, Size, WhenLower, |it| it.lowers(|topic| topic.retention_bytes)),
    applied(&RETENTION_IN_KAFKA_BYTES, Size, Never, |it| it.old.retention_in_kafka_bytes && !it.new.retention_in_kafka_bytes),
    applied(&DELETE_RETENTION_MS, Compaction, WhenLower, |it| it.new.delete_retention_ms < it.old.delete_retention_ms),
    applied(&MIN_COMPACTION_LAG_MS, Compaction, WhenLower, |it| it.new.min_compaction_lag_ms < it.old.min_compaction_lag_ms),
    applied(&MAX_COMPACTION_LAG_MS, Compaction, WhenLower, |it| it.lowers(|topic| topic.max_compaction_lag_ms)),
    applied(&MIN_CLEANABLE_DIRTY_RATIO, Compaction, Never, |it| it.new.min_cleanable_dirty_ratio < it.old.min_cleanable_dirty_ratio),
    // The size limit of a promoted mirror may count Kafka's bytes without that setting, and is one segment higher.
    applied(&RETENTION_IN_KAFKA_BYTES, Size, Never, |it| it.is_promoted && it.first_says_false(&RETENTION_IN_KAFKA_BYTES)),
    applied(&SEGMENT_BYTES, Size, Never, |it| it.is_promoted && it.new.segment_bytes < it.old.segment_bytes),
    // The size limit and compaction spare the active segment, so whatever closes it sooner deletes. The age limit does not spare it.
    proposed(&SEGMENT_BYTES, Size, |it| it.lowers(|topic| topic.segment_bytes)),
    proposed(&SEGMENT_BYTES, Compaction, |it| it.lowers(|topic| topic.segment_bytes)),
    proposed(&SEGMENT_MS, Size, |it| it.shortens_segments(&SEGMENT_MS)),
    proposed(&SEGMENT_MS, Compaction, |it| it.shortens_segments(&SEGMENT_MS)),
    // Without `segment_ms`, the span follows from these.
    proposed(&RETENTION_MS, Size, |it| it.shortens_segments(&RETENTION_MS)),
    proposed(&RETENTION_MS, Compaction, |it| it.shortens_segments(&RETENTION_MS)),
    proposed(&CLEANUP_POLICY, Compaction, |it| it.shortens_segments(&CLEANUP_POLICY)),
    proposed(&COMPRESS_HISTORY, Size, |it| it.shortens_segments(&COMPRESS_HISTORY)),
    proposed(&TIERED, Size, |it| it.shortens_segments(&TIERED) || it.closes_idle_sooner(&TIERED)),
    proposed(&LOCAL_RETENTION_MS, Size, |it| it.closes_idle_sooner(&LOCAL_RETENTION_MS)),
];

/// One way in which a change of one setting deletes.
pub struct Rule {
    pub row: &'static Row,
    pub cause: Cause,
    /// Whether the controller's replicas enforce it for a protected topic.
    pub(super) is_applied: bool,
    waits: Waits,
    /// Asked only if the cause is in force after the change.
    is_stricter: fn(&Comparison<'_>) -> bool,
}

/// What would delete the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Age,
    Size,
    Compaction,
}

/// When the controller's replicas hold a source's change back from a mirror, whatever its other settings are.
#[derive(Clone, Copy)]
enum Waits {
    Never,
    WhenLower,
    Always,
}

const fn applied(
    row: &'static Row,
    cause: Cause,
    waits: Waits,
    is_stricter: fn(&Comparison<'_>) -> bool,
) -> Rule {
    Rule {
        row,
        cause,
        is_applied: true,
        waits,
        is_stricter,
    }
}

const fn proposed(
    row: &'static Row,
    cause: Cause,
    is_stricter: fn(&Comparison<'_>) -> bool,
) -> Rule {
    Rule {
        is_applied: false,
        ..applied(row, cause, Never, is_stricter)
    }
}

impl ControllerState {
    /// The rules by which `topic` may keep fewer records with the settings `after`.
    ///
    /// Only limits in force count, so a limit that the cleanup policy ignores counts once the policy changes.
    pub fn deleting_rules(&self, topic: &TopicRecord, after: &Settings) -> Vec<&'static Rule> {
        let mirror = self.sections.mirrors.of(topic);
        let is_promoted = mirror.is_some_and(|mirror| mirror.is_promoted());
        let (before, old) = (&topic.settings, TopicSettings::of(&topic.settings));
        let comparison = Comparison {
            before,
            after,
            old,
            new: TopicSettings::of(after),
            is_promoted,
        };
        let holds = |rule: &&Rule| comparison.has(rule.cause) && (rule.is_stricter)(&comparison);
        RULES.iter().filter(holds).collect()
    }
}

/// Whether a change of the setting with this canonical name can ever delete records.
pub fn can_delete(name: &str) -> bool {
    rules_of(name).next().is_some()
}

/// Whether the setting has a rule that the controller's replicas do not enforce.
pub(super) fn is_checked_by_proposer(name: &str) -> bool {
    rules_of(name).any(|rule| !rule.is_applied)
}

/// Whether the controller's replicas keep this change of a source's setting pending.
pub(super) fn waits_in_mirror(name: &str, before: &Settings, after: &Settings) -> bool {
    rules_of(name).any(|rule| {
        let limit = |settings| rule.row.of(settings).parse().unwrap_or(u64::MAX);
        match rule.waits {
            Never => false,
            WhenLower => limit(after) < limit(before),
            Always => true,
        }
    })
}

fn rules_of(name: &str) -> impl Iterator<Item = &'static Rule> {
    RULES.iter().filter(move |rule| rule.row.name == name)
}

/// A topic's settings before and after a change.
struct Comparison<'a> {
    before: &'a Settings,
    after: &'a Settings,
    old: TopicSettings,
    new: TopicSettings,
    is_promoted: bool,
}

impl Comparison<'_> {
    fn has(&self, cause: Cause) -> bool {
        let deletes = self.new.cleanup_policy.deletes();
        match cause {
            Age => deletes && self.new.retention_ms.is_some(),
            Size => deletes && self.new.retention_bytes.is_some(),
            Compaction => self.new.is_compacted(),
        }
    }

    fn lowers(&self, limit: fn(&TopicSettings) -> Option<u64>) -> bool {
        is_lower(limit(&self.new), limit(&self.old))
    }

    fn changes(&self, row: &Row) -> bool {
        row.of(self.before) != row.of(self.after)
    }

    /// Whether the topic's record had no value of this boolean, and now has `false`.
    fn first_says_false(&self, row: &Row) -> bool {
        !self.before.contains_key(row.name)
            && self.after.get(row.name).is_some_and(|it| it != "true")
    }

    fn shortens_segments(&self, row: &Row) -> bool {
        self.changes(row) && is_lower(span_us(self.after), span_us(self.before))
    }

    fn closes_idle_sooner(&self, row: &Row) -> bool {
        let idle_us = |topic: &TopicSettings| {
            let ms = topic.local_retention_ms.own().filter(|_| topic.tiered);
            ms.map(|ms| ms.saturating_mul(1000))
        };
        let new = idle_us(&self.new);
        self.changes(row)
            && is_lower(new, idle_us(&self.old))
            && is_lower(new, span_us(self.before))
    }
}

/// `None` is no limit.
fn is_lower(new: Option<u64>, old: Option<u64>) -> bool {
    new.is_some() && (old.is_none() || new < old)
}

/// The age at which the active segment is closed.
fn span_us(settings: &Settings) -> Option<u64> {
    let topic = TopicSettings::of(settings);
    let has_history = topic.is_compacted() || topic.tiered || topic.compress_history;
    settings::segment_span_us(settings).or(has_history.then_some(IDLE_SEGMENT_SPAN_US))
}
