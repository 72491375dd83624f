//! The configurable limits, and the packed form of groups without members.

use super::*;
use imprint_proto::envelope;
use rand::{RngExt, SeedableRng, rngs::StdRng};

fn limited() -> GroupsState {
    let mut state = GroupsState::default();
    state.set_limits(GroupLimits::of(&crate::config::Settings::default()));
    state
}

fn commit(group: &str, partitions: u32, partition: u32, next_offset: u64) -> Command {
    Command::Commit(CommitOffsets {
        group: group.into(),
        member_id: String::new(),
        generation: 0,
        seek: false,
        topics: vec![TopicOffsets {
            topic: facts(partitions),
            offsets: vec![NewOffset {
                partition,
                next_offset,
                metadata: String::new(),
            }],
        }],
    })
}

fn join(group: &str, partitions: u32) -> Command {
    Command::Join(JoinGroup {
        group: group.into(),
        member_id: "a".into(),
        static_name: String::new(),
        client: String::new(),
        session_timeout_ms: 10_000,
        topics: vec![facts(partitions)],
        host: String::new(),
    })
}

/// Adds groups that commit one offset of 100 partitions, and returns how many fit.
fn fill(state: &mut GroupsState, numbers: std::ops::Range<usize>) -> usize {
    let mut fits = |number: &usize| {
        let command = commit(&format!("throwaway-{number}"), 100, 7, 1);
        state.apply(&command, 1).done.is_ok()
    };
    numbers.take_while(&mut fits).count()
}

#[test]
fn a_state_that_was_full_takes_its_share_of_100_000_groups_once_limits_are_set() {
    let mut state = GroupsState::default();
    assert_eq!(fill(&mut state, 0..4000), 3317, "the old rule");
    assert!(state.apply(&join("new", 100), 1).done.is_err());

    state.set_limits(limited().limits().unwrap());
    let share = 100_000 / GROUPS_PARTITIONS as usize;
    assert_eq!(fill(&mut state, 3317..share), share - 3317);
    assert!(state.bytes() < state.new_group_limit() / 2);
    let snapshot = envelope::encode(&state.to_record());
    assert!(snapshot.len() as u64 <= state.bytes());
    assert!(GroupsState::from_record(envelope::decode(snapshot).unwrap()) == state);
}

/// Commits offset 1 in each of 30 partitions.
fn commit_all(state: &mut GroupsState, group: &str, stamp_us: u64) {
    let mut command = commit(group, 30, 0, 1);
    if let Command::Commit(commit) = &mut command {
        let offsets = &mut commit.topics[0].offsets;
        let first = offsets[0].clone();
        offsets.extend((1..30).map(|partition| NewOffset {
            partition,
            ..first.clone()
        }));
    }
    assert_eq!(state.apply(&command, stamp_us).done, Ok(()), "{group}");
}

/// What would give way if all groups were abandoned.
fn evictions(state: &GroupsState, starts: &LogStarts) -> Vec<String> {
    let chosen = state.choose_evictions(state.groups().iter().collect(), starts);
    chosen.into_iter().map(|(name, _)| name.clone()).collect()
}

fn percent_full(state: &GroupsState) -> u64 {
    state.bytes() * 100 / state.new_group_limit()
}

/// Adds a partition's share of 100,000 groups, which does not fit, after some named ones.
fn flood(name: impl Fn(u64) -> String) {
    let named = [
        "billing",
        "prod-billing",
        "tenant-1",
        "tenant-2",
        "reader-7",
    ];
    let mut state = limited();
    for group in named {
        commit_all(&mut state, group, 0);
    }
    let share = 100_000 / u64::from(GROUPS_PARTITIONS);
    for number in 1..=share {
        commit_all(&mut state, &name(number), number);
        if number % 500 == 0 {
            for group in evictions(&state, &LogStarts::new()) {
                let idle_since_us = None;
                let delete = DeleteGroup {
                    group,
                    idle_since_us,
                };
                state.delete(&delete).unwrap();
            }
        }
    }
    assert!((89..=90).contains(&percent_full(&state)));
    assert!(named.iter().all(|group| state.group(group).is_some()));
    assert!((share - 4000..=share).all(|number| state.group(&name(number)).is_some()));
}

#[test]
fn a_flood_of_100_000_abandoned_groups_evicts_only_its_own() {
    let scrambled = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let letters = |number| {
        let bytes = scrambled(number).to_be_bytes();
        String::from_iter(bytes.map(|byte| char::from(b'a' + byte % 26)))
    };
    flood(|number| format!("prod-{}", 1_000_000 + number));
    flood(|number| format!("{:016x}", scrambled(number)));
    flood(|number| format!("reader-{}", letters(number)));
}

#[test]
fn recent_groups_evict_no_abandoned_group_that_has_a_name_of_its_own() {
    let mut state = limited();
    let names = Vec::from_iter((1..=20).map(|length| "job".repeat(length)));
    for name in &names {
        commit_all(&mut state, name, 0);
    }
    commit_all(&mut state, "recent", 1);
    state.set_limits(GroupLimits {
        state_bytes: state.bytes(),
        ..state.limits().unwrap()
    });
    let abandoned = state.groups().iter().filter(|(name, _)| *name != "recent");
    let chosen = state.choose_evictions(abandoned.collect(), &LogStarts::new());
    assert_eq!(chosen.len(), 0);
}

#[test]
fn only_a_group_that_retention_has_passed_gives_way_before_health_warns() {
    let mut state = limited();
    for (group, next_offset) in [("old-1", 5), ("old-2", 5), ("passed", 4)] {
        state.apply(&commit(group, 1, 0, next_offset), 10 - next_offset);
    }
    state.set_limits(GroupLimits {
        state_bytes: state.bytes() * 5 / 4,
        ..state.limits().unwrap()
    });
    assert_eq!(evictions(&state, &[((1, 0), 5)].into()), ["passed"]);
    assert!(evictions(&state, &LogStarts::new()).is_empty());
}

#[test]
fn a_group_counts_the_partitions_that_it_has_yet_to_take_on() {
    let mut state = limited();
    state.apply(&join("g", 3), 1);
    let other = TopicFacts {
        name: "other".into(),
        topic_id: 2,
        partitions: 10,
    };
    let group = state.group("g").unwrap();
    assert_eq!(group.partitions_with(&[facts(5), other]), 15);
}

fn join_and_leave(state: &mut GroupsState, group: &str, stamp_us: u64) {
    assert_eq!(state.apply(&join(group, 1), stamp_us).done, Ok(()));
    let (group, member_ids) = (group.into(), vec!["a".into()]);
    state.apply(&Command::Leave(LeaveGroup { group, member_ids }), stamp_us);
}

#[test]
fn empty_groups_stay_in_free_space_and_give_it_up_oldest_first() {
    let mut state = limited();
    join_and_leave(&mut state, "g", 1);
    assert!(state.groups().is_empty(), "the old rule");

    let limits = GroupLimits {
        state_bytes: 50_000,
        kafka_parity: true,
        ..state.limits().unwrap()
    };
    state.set_limits(limits);
    let capacity = fill(&mut state.clone(), 0..1000);
    let total = |state: &GroupsState| state.groups().values().map(Group::bytes).sum::<u64>();
    for number in 0..1000 {
        join_and_leave(&mut state, &number.to_string(), number);
        assert!(total(&state) <= limits.state_bytes);
    }
    assert!(state.group("900").is_some() && state.group("99").is_none());
    assert_eq!(GroupsState::from_record(state.to_record()), state);
    assert_eq!(fill(&mut state, 0..1000), capacity);
    assert!(total(&state) <= limits.state_bytes);
    assert!(state.group("999").is_some());
    assert!(
        state.apply(&commit("999", 100, 7, 1), 1).done.is_err(),
        "an empty group grows like a new one"
    );
}

#[test]
fn packing_changes_no_answer_and_no_offset() {
    let mut random = StdRng::seed_from_u64(1);
    let (mut plain, mut packing) = (GroupsState::default(), limited());
    let (mut partitions, mut packed) = (2, 0);
    for step in 0..2000 {
        partitions += u32::from(random.random_ratio(1, 100));
        let group = "g".to_owned();
        let command = match random.random_range(0..10) {
            0 => join("g", partitions),
            1..4 => Command::Leave(LeaveGroup {
                group,
                member_ids: vec!["a".into()],
            }),
            4 => Command::Follow(FollowTopics {
                group,
                topics: vec![facts(partitions)],
                gone: Vec::from_iter(random.random_ratio(1, 5).then_some(1)),
            }),
            _ => {
                let partition = random.random_range(0..partitions);
                commit("g", partitions, partition, random.random_range(0..=step))
            }
        };
        assert_eq!(plain.apply(&command, step), packing.apply(&command, step));
        let view = |state: &GroupsState| -> Vec<_> {
            let slots = state.group("g").into_iter().flat_map(Group::slots);
            slots
                .map(|(.., at, slot)| (at, slot.owner, slot.committed.clone()))
                .collect()
        };
        assert_eq!(view(&plain), view(&packing));
        assert_eq!(GroupsState::from_record(packing.to_record()), packing);
        packed += usize::from(packing.bytes() < plain.bytes());
    }
    assert!(packed > 100, "{packed}");
}

/// The loads after a non-member commits to a re-created topic, before any `Follow` has announced the new topic.
fn loads_after_early_commit(mut state: GroupsState, gone: &[u64]) -> Vec<usize> {
    joined(&mut state, "a", "", 4);
    joined(&mut state, "b", "", 4);
    let_go(&mut state);
    let follow = FollowTopics {
        group: "g".into(),
        topics: Vec::new(),
        gone: gone.to_vec(),
    };
    state.apply(&Command::Follow(follow), 1);
    let mut early = commit("g", 4, 0, 1);
    if let Command::Commit(early) = &mut early {
        early.topics[0].topic.topic_id = 2;
    }
    assert_eq!(state.apply(&early, 1).done, Ok(()));
    assert_eq!(state.group("g").unwrap().topics["t"].topic_id, 2);
    loads(&state)
}

#[test]
fn a_commit_by_a_non_member_to_a_re_created_topic_rebalances() {
    // With and without a `Follow` for the deletion.
    for gone in [&[1][..], &[]] {
        assert_eq!(loads_after_early_commit(limited(), gone), [2, 2]);
        let replayed = loads_after_early_commit(GroupsState::default(), gone);
        assert_eq!(replayed, [0, 0], "the old rule");
    }
}

#[test]
fn a_group_knows_which_partitions_came_after_its_first_commit_once_the_limits_say_so() {
    let mut state = limited();
    state.apply(&commit("g", 2, 0, 1), 1);
    state.apply(&join("g", 3), 2);
    assert!(
        state.group("g").unwrap().known_partitions.is_empty(),
        "the old rule"
    );

    state.set_limits(GroupLimits {
        notes_partitions: true,
        ..state.limits().unwrap()
    });
    state.apply(&join("g", 4), 3);
    state.apply(&join("g", 5), 4);
    let state = GroupsState::from_record(state.to_record());
    let group = state.group("g").unwrap();
    let added = (0..5).filter(|partition| group.was_added(&facts(5).name, *partition));
    assert_eq!(Vec::from_iter(added), [3, 4]);
}
