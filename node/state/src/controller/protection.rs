//! Protected topics, which refuse whatever would delete their records, except their own retention and compaction.
//!
//! Deletions and changes of settings are refused when they are applied. A partition's leader refuses trims.

use super::{
    ControllerState, TopicRecord,
    settings::{
        CLEANUP_POLICY, COMPACTION, Change, DELETE_RETENTION_MS, MAX_COMPACTION_LAG_MS,
        MIN_CLEANABLE_DIRTY_RATIO, MIN_COMPACTION_LAG_MS, PROTECTED, RETENTION_BYTES,
        RETENTION_IN_KAFKA_BYTES, RETENTION_MS, Refusal, SEGMENT_BYTES, Settings, TopicSettings,
    },
};
use crate::failure::{Failure, Subreason};

/// The first setting by which a topic may keep fewer records after a change than before it.
///
/// Only limits in force count, so a limit that the cleanup policy ignores counts once the policy changes.
pub fn deleting_change(before: &Settings, after: &Settings) -> Option<&'static str> {
    let (old, new) = (TopicSettings::of(before), TopicSettings::of(after));
    let is_lower =
        |new: Option<u64>, old: Option<u64>| new.is_some() && (old.is_none() || new < old);
    let (deletes, compacts) = (new.cleanup_policy.deletes(), new.is_compacted());
    let is_limited = new.retention_ms.or(new.retention_bytes).is_some();
    let rules = [
        (
            &CLEANUP_POLICY,
            deletes && is_limited && !old.cleanup_policy.deletes(),
        ),
        (&CLEANUP_POLICY, compacts && !old.cleanup_policy.compacts()),
        (&COMPACTION, compacts && !old.compaction),
        (
            &RETENTION_MS,
            deletes && is_lower(new.retention_ms, old.retention_ms),
        ),
        (
            &RETENTION_BYTES,
            deletes && is_lower(new.retention_bytes, old.retention_bytes),
        ),
        (
            &RETENTION_IN_KAFKA_BYTES,
            deletes
                && new.retention_bytes.is_some()
                && old.retention_in_kafka_bytes
                && !new.retention_in_kafka_bytes,
        ),
        (
            &DELETE_RETENTION_MS,
            compacts && new.delete_retention_ms < old.delete_retention_ms,
        ),
        (
            &MIN_COMPACTION_LAG_MS,
            compacts && new.min_compaction_lag_ms < old.min_compaction_lag_ms,
        ),
        (
            &MAX_COMPACTION_LAG_MS,
            compacts && is_lower(new.max_compaction_lag_ms, old.max_compaction_lag_ms),
        ),
        (
            &MIN_CLEANABLE_DIRTY_RATIO,
            compacts && new.min_cleanable_dirty_ratio < old.min_cleanable_dirty_ratio,
        ),
    ];
    let mut rules = rules.into_iter();
    rules.find_map(|(row, deletes)| deletes.then_some(row.name))
}

/// Whether a change of the setting with this canonical name can ever delete records.
pub fn can_delete(name: &str) -> bool {
    let rows = [
        &CLEANUP_POLICY,
        &COMPACTION,
        &DELETE_RETENTION_MS,
        &MAX_COMPACTION_LAG_MS,
        &MIN_CLEANABLE_DIRTY_RATIO,
        &MIN_COMPACTION_LAG_MS,
        &PROTECTED,
        &RETENTION_BYTES,
        &RETENTION_IN_KAFKA_BYTES,
        &RETENTION_MS,
        &SEGMENT_BYTES,
    ];
    rows.iter().any(|row| row.name == name)
}

pub fn is_protected(settings: &Settings) -> bool {
    PROTECTED.of(settings) == "true"
}

/// Refuses `what`, such as "a trim", if the topic is protected.
pub fn check(topic: &TopicRecord, what: &str) -> Result<(), Refusal> {
    if !is_protected(&topic.settings) {
        return Ok(());
    }
    Err(Refusal {
        field: PROTECTED.name.to_owned(),
        problem: format!(
            "topic {0:?} has protected=true (imprint.protected in Kafka), which refuses {what}; `imprint topic alter {0} --unset protected` ends the protection",
            topic.name
        ),
    })
}

/// The error for a refusal of [`check`].
pub fn failure(refusal: Refusal) -> Failure {
    Subreason::TopicProtected.failure(refusal.problem)
}

/// The size limit of a promoted mirror is one segment higher, and may count Kafka's bytes without that setting.
fn lowers_promoted_limit(before: &Settings, after: &Settings) -> Option<&'static str> {
    let (old, new) = (TopicSettings::of(before), TopicSettings::of(after));
    new.retention_bytes
        .filter(|_| new.cleanup_policy.deletes())?;
    let counting = RETENTION_IN_KAFKA_BYTES.name;
    if !before.contains_key(counting)
        && after.contains_key(counting)
        && !new.retention_in_kafka_bytes
    {
        return Some(counting);
    }
    (new.segment_bytes < old.segment_bytes).then_some(SEGMENT_BYTES.name)
}

impl ControllerState {
    /// As [`deleting_change`], and with the wider limits of a promoted mirror.
    #[doc(hidden)]
    pub fn deleting_change(&self, topic: &TopicRecord, after: &Settings) -> Option<&'static str> {
        let mirror = self.sections.mirrors.of(topic);
        let promoted = mirror.filter(|mirror| mirror.is_promoted());
        let lowered = promoted.and_then(|_| lowers_promoted_limit(&topic.settings, after));
        deleting_change(&topic.settings, after).or(lowered)
    }
}

/// Checks a change that would leave the topic with the settings `after`.
pub(super) fn check_change(
    state: &ControllerState,
    topic: &TopicRecord,
    change: &Change,
    after: &Settings,
) -> Result<(), Refusal> {
    let mut names = change.set.keys().chain(&change.unset);
    if !is_protected(after) && names.any(|name| name != PROTECTED.name) {
        return check(
            topic,
            "a change that clears it and names other settings too",
        );
    }
    state.deleting_change(topic, after).map_or(Ok(()), |name| {
        check(
            topic,
            &format!("this change of {name}, since it could delete records"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{
        Command, UpdateTopic, Verdict,
        deletion::DeleteTopicById,
        mutation::Mutation,
        tests::{create, node},
    };

    /// From words such as `a=1`, which sets, and `b`, which unsets.
    fn update(words: &str) -> Command {
        let (set, unset): (Vec<_>, Vec<_>) = words.split(' ').partition(|word| word.contains('='));
        let set = set.into_iter().filter_map(|word| word.split_once('='));
        Command::UpdateTopic(UpdateTopic {
            name: "t".into(),
            set: set
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
            unset: unset.into_iter().map(Into::into).collect(),
        })
    }

    fn protected(settings: &str) -> ControllerState {
        let mut state = ControllerState::default();
        state.apply(node(1, 1));
        state.apply(create("t", 1, 1, 1));
        for words in [settings, "protected=true"] {
            assert_eq!(state.apply(update(words)).verdict, Verdict::Done, "{words}");
        }
        state
    }

    #[test]
    fn only_changes_that_could_delete_records_are_refused() {
        let (week, size) = (
            "retention_ms=7d",
            "retention_bytes=1GiB retention_in_kafka_bytes=true",
        );
        let compacted = "cleanup_policy=compact compaction=true min_compaction_lag_ms=1h";
        let dormant = "cleanup_policy=compact compaction=false retention_ms=1";
        for (settings, change, refused) in [
            (week, "retention_ms=7", Some("retention_ms")),
            (week, "retention_bytes=1TiB", Some("retention_bytes")),
            (
                week,
                "cleanup_policy=compact compaction=true",
                Some("cleanup_policy"),
            ),
            (
                week,
                "retention_ms=8d segment_bytes=1MiB delete_retention_ms=0",
                None,
            ),
            (week, "retention_ms", None),
            (week, "cleanup_policy=none", None),
            (
                size,
                "retention_in_kafka_bytes",
                Some("retention_in_kafka_bytes"),
            ),
            (size, "retention_ms=36500d", Some("retention_ms")),
            (size, "retention_bytes=2GiB", None),
            (
                compacted,
                "delete_retention_ms=1h",
                Some("delete_retention_ms"),
            ),
            (
                compacted,
                "min_compaction_lag_ms",
                Some("min_compaction_lag_ms"),
            ),
            (
                compacted,
                "max_compaction_lag_ms=1d",
                Some("max_compaction_lag_ms"),
            ),
            (
                compacted,
                "min_cleanable_dirty_ratio=0.1",
                Some("min_cleanable_dirty_ratio"),
            ),
            (compacted, "retention_ms=1", None),
            (compacted, "cleanup_policy", None),
            (dormant, "cleanup_policy", Some("cleanup_policy")),
            (
                dormant,
                "cleanup_policy=compact,delete",
                Some("cleanup_policy"),
            ),
            (dormant, "compaction=true", Some("compaction")),
        ] {
            let before = protected(settings);
            let mut state = before.clone();
            let answer = state.apply(update(change));
            let Some(name) = refused else {
                assert_eq!(answer.verdict, Verdict::Done, "{change}: {}", answer.reason);
                continue;
            };
            let says = format!(
                "protected=true (imprint.protected in Kafka), which refuses this change of {name},"
            );
            assert!(answer.reason.contains(&says), "{change}: {answer:?}");
            assert_eq!(state, before);
        }
    }

    #[test]
    fn only_a_change_that_names_nothing_else_ends_the_protection() {
        for clear in ["protected", "protected=false", "imprint.protected=FALSE"] {
            let before = protected("retention_ms=7d");
            let mut state = before.clone();
            let delete = || Command::DeleteTopic { name: "t".into() };
            for command in [
                delete(),
                update(&format!("{clear} retention_ms=7d")),
                update(&format!("{clear} segment_ms")),
                update("kafka.imprint.protected=false"),
            ] {
                assert_eq!(state.apply(command).verdict, Verdict::Invalid);
            }
            let (name, topic_id) = ("t".into(), state.topics["t"].topic_id);
            let refused = DeleteTopicById { name, topic_id }
                .apply(&mut state)
                .unwrap_err();
            assert_eq!(refused.subreason(), Some(Subreason::TopicProtected));
            assert_eq!(state, before);

            assert_eq!(state.apply(update(clear)).verdict, Verdict::Done);
            assert!(!state.topics["t"].settings.contains_key(PROTECTED.name));
            assert_eq!(state.apply(delete()).verdict, Verdict::Done);
        }
    }
}
