//! Protected topics, which refuse whatever would delete their records, except their own retention and compaction.
//!
//! Deletions and most [deleting changes](super::deleting) are refused when they are applied. A partition's leader refuses trims,
//! and the node that proposes a change refuses the remaining ones. [`super::moves`] refuses to lower the replication.

use super::{
    ControllerState, TopicRecord, UpdateTopic,
    deleting::{self, Rule},
    settings::{Change, PROTECTED, Refusal, Settings},
};
use crate::{
    failure::{Failure, Subreason},
    support::suggest::suggest,
};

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
            "topic {:?} has protected=true (imprint.protected in Kafka), which refuses {what}; `{}` ends the protection",
            topic.name,
            suggest("topic alter")
                .arg(&topic.name)
                .flag("--unset", PROTECTED.name)
        ),
    })
}

/// The error for a refusal of [`check`].
pub fn failure(refusal: Refusal) -> Failure {
    Subreason::TopicProtected.failure(refusal.problem)
}

/// Refuses the settings `after` if the topic is protected and they could delete records.
pub fn check_settings(
    state: &ControllerState,
    topic: &TopicRecord,
    after: &Settings,
) -> Result<(), Refusal> {
    check_rule(topic, state.deleting_rules(topic, after).first().copied())
}

fn check_rule(topic: &TopicRecord, broken: Option<&Rule>) -> Result<(), Refusal> {
    broken.map_or(Ok(()), |rule| {
        let name = rule.row.name;
        check(
            topic,
            &format!("this change of {name}, since it could delete records"),
        )
    })
}

/// Whether the controller's replicas could apply this to a protected topic although [`check_settings`] refuses it.
pub fn needs_check(update: &UpdateTopic) -> bool {
    let mut names = update.set.keys().chain(&update.unset);
    names.any(|name| deleting::is_checked_by_proposer(name))
}

/// The same change with a precondition: the controller refuses it if the topic is protected by then, since it refuses a change
/// that clears the protection and names other settings. `None` if it is protected already, or the change cannot carry that.
pub fn unless_protected(state: &ControllerState, update: &UpdateTopic) -> Option<UpdateTopic> {
    let topic = state.topics.get(&update.name)?;
    let mut names = update.set.keys().chain(&update.unset);
    let can_carry = !names.any(|it| it == PROTECTED.name);
    (can_carry && !is_protected(&topic.settings)).then(|| {
        let mut update = update.clone();
        update.unset.push(PROTECTED.name.to_owned());
        update
    })
}

/// What the controller's replicas check of a change that would leave the topic with the settings `after`.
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
    let mut rules = state.deleting_rules(topic, after).into_iter();
    check_rule(topic, rules.find(|rule| rule.is_applied))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{
        Command, MoveVersion, Verdict,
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
    fn closing_segments_sooner_deletes_under_a_size_limit_or_compaction() {
        let (size, tiered) = ("retention_bytes=1GiB", "retention_bytes=1GiB tiered=true");
        let compacted = "cleanup_policy=compact compaction=true";
        let hourly = "retention_bytes=1GiB segment_ms=1h";
        let monthly = "cleanup_policy=compact compaction=true segment_ms=30d";
        let both = "retention_bytes=1GiB retention_ms=10d segment_ms=none";
        let yearly =
            "cleanup_policy=compact,delete compaction=true retention_ms=365d segment_ms=none";
        for (settings, change, refused) in [
            (size, "segment_ms=30d", Some("segment_ms")),
            (size, "segment_bytes=64KiB", Some("segment_bytes")),
            (size, "compress_history=true", Some("compress_history")),
            (size, "tiered=true", Some("tiered")),
            (size, "segment_bytes=16GiB local_retention_ms=1h", None),
            (size, "retention_bytes segment_ms=1s", None),
            (tiered, "local_retention_ms=1h", Some("local_retention_ms")),
            (
                tiered,
                "local_retention_ms=8d local_retention_bytes=0",
                None,
            ),
            (hourly, "segment_ms=59m", Some("segment_ms")),
            (hourly, "segment_ms=none", None),
            (hourly, "compress_history=true", None),
            (both, "segment_ms=23h", Some("segment_ms")),
            (both, "segment_ms=1d", None),
            (both, "retention_ms=20d", None),
            (yearly, "retention_ms", Some("retention_ms")),
            (yearly, "cleanup_policy=compact", Some("cleanup_policy")),
            (compacted, "segment_ms=6d", Some("segment_ms")),
            (compacted, "segment_ms=7d", None),
            (compacted, "segment_bytes=64KiB", Some("segment_bytes")),
            (monthly, "segment_ms=none", Some("segment_ms")),
            ("retention_ms=7d", "segment_ms=1s segment_bytes=64KiB", None),
        ] {
            let changed = |settings: &Settings, words| {
                let Command::UpdateTopic(update) = update(words) else {
                    unreachable!()
                };
                let change = Change::check(&update.set, &update.unset).expect(words);
                (change.apply(settings), update)
            };
            let state = protected("segment_bytes=1GiB");
            let mut topic = TopicRecord::clone(&state.topics["t"]);
            topic.settings = changed(&topic.settings, settings).0;
            let (after, update) = changed(&topic.settings, change);
            let problem = check_settings(&state, &topic, &after).map_err(|it| it.problem);
            match refused {
                Some(name) => {
                    assert!(problem.unwrap_err().contains(&format!("change of {name},")));
                    assert!(needs_check(&update), "{change}");
                }
                None => assert_eq!(problem, Ok(()), "{settings}: {change}"),
            }
            // A log of an earlier release may hold the change, and must replay to the same state.
            let replayed = check_change(&state, &topic, &Change::default(), &after);
            assert_eq!(replayed, Ok(()), "{settings}: {change}");
        }
    }

    #[test]
    fn a_protection_that_overtakes_a_conditional_change_refuses_it() {
        let mut state = protected("retention_bytes=1GiB");
        let activation = MoveVersion {
            from: state.versions.active(),
            to: state.versions.active() + 1,
            features: vec![crate::version::TOPIC_PROTECTION.to_owned()],
        };
        state.apply(Command::ActivateVersion(activation));
        state.apply(update("protected"));
        let Command::UpdateTopic(change) = update("segment_ms=100") else {
            unreachable!()
        };
        let conditional = unless_protected(&state, &change).expect("it is not protected");
        let conditional = Command::UpdateTopic(conditional);

        let (mut plain, mut in_time) = (state.clone(), state.clone());
        plain.apply(Command::UpdateTopic(change));
        assert_eq!(in_time.apply(conditional.clone()).verdict, Verdict::Done);
        assert_eq!(in_time, plain);

        state.apply(update("protected=true"));
        let before = state.clone();
        assert!(state.apply(conditional).protection_failure().is_some());
        assert_eq!(state, before);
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
