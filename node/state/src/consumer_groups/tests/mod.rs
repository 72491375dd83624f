//! What groups promise, rule by rule; `random` holds all of them under anything that happens.

mod limits;
mod random;

use super::*;
use crate::failure::Reason;
use std::collections::BTreeSet;

fn facts(partitions: u32) -> TopicFacts {
    TopicFacts {
        name: "t".into(),
        topic_id: 1,
        partitions,
    }
}

fn joined(state: &mut GroupsState, member: &str, static_name: &str, partitions: u32) {
    let join = Command::Join(JoinGroup {
        group: "g".into(),
        member_id: member.into(),
        static_name: static_name.into(),
        client: String::new(),
        session_timeout_ms: 10_000,
        topics: vec![facts(partitions)],
        host: String::new(),
    });
    assert_eq!(state.apply(&join, 1).done, Ok(()));
}

/// Everybody lets go of what they have to, until nobody has to any more.
fn let_go(state: &mut GroupsState) {
    loop {
        let group = state.group("g").expect("a group");
        let release = group.members.iter().find_map(|(number, member)| {
            let partitions = group.let_go(*number, member.generation, &BTreeSet::new());
            (!partitions.is_empty()).then(|| ReleasePartitions {
                group: "g".into(),
                member_id: member.id.clone(),
                generation: member.generation,
                partitions,
            })
        });
        match release {
            Some(release) => assert_eq!(state.apply(&Command::Release(release), 1).done, Ok(())),
            None => return,
        }
    }
}

fn loads(state: &GroupsState) -> Vec<usize> {
    let group = state.group("g").expect("a group");
    group
        .members
        .keys()
        .map(|number| group.share(*number).count())
        .collect()
}

#[test]
fn shares_are_equal_for_any_number_of_members_and_partitions() {
    for partitions in 1..=8 {
        let mut state = GroupsState::default();
        for members in 1..=5usize {
            joined(&mut state, &members.to_string(), "", partitions);
            let before = loads(&state);
            let_go(&mut state);
            let after = loads(&state);
            assert_eq!(after.iter().sum::<usize>(), partitions as usize);
            assert!(after.iter().max().expect("one") - after.iter().min().expect("one") <= 1);
            // Nobody got more but the one who came.
            let grown = before
                .iter()
                .zip(&after)
                .filter(|(before, after)| after > before);
            assert!(grown.count() <= 1, "{before:?} {after:?}");
        }
        // And away again, one by one.
        for member in 1..=4 {
            let member_ids = vec![member.to_string()];
            let group = "g".into();
            state.apply(&Command::Leave(LeaveGroup { group, member_ids }), 1);
            let_go(&mut state);
            let after = loads(&state);
            assert_eq!(after.iter().sum::<usize>(), partitions as usize);
            assert!(after.iter().max().expect("one") - after.iter().min().expect("one") <= 1);
        }
    }
}

#[test]
fn a_static_member_keeps_its_share_over_seven_restarts_and_fences_who_had_its_name() {
    let mut state = GroupsState::default();
    joined(&mut state, "a0", "a", 6);
    joined(&mut state, "b", "", 6);
    let_go(&mut state);
    let share = |state: &GroupsState, id: &str| {
        let group = state.group("g").expect("a group");
        let (number, _) = group.member(id).expect("a member");
        group.share(number).map(|(.., at)| at).collect::<Vec<_>>()
    };
    let (of_a, of_b) = (share(&state, "a0"), share(&state, "b"));
    for restart in 1..=7 {
        let generation = |state: &GroupsState| {
            let group = state.group("g").expect("a group");
            let own = group.slots().filter(|(.., at, _)| of_a.contains(at));
            own.map(|(.., slot)| slot.since).min()
        };
        let before = generation(&state);
        joined(&mut state, &format!("a{restart}"), "a", 6);
        // The one before may not know yet, and reads on.
        assert!(generation(&state) > before);
        assert_eq!(share(&state, &format!("a{restart}")), of_a);
        assert_eq!(share(&state, "b"), of_b);
    }
    let group = state.group("g").expect("a group");
    for before in ["a0", "a6"] {
        assert_eq!(
            group.member(before).expect_err("replaced").reason,
            Reason::MemberFenced
        );
    }
    assert_eq!(
        group.member("c").expect_err("never there").reason,
        Reason::UnknownMember
    );
    assert_eq!(group.members.len(), 2);
}

#[test]
fn a_group_made_anew_counts_on() {
    let mut state = GroupsState::default();
    joined(&mut state, "a", "", 2);
    joined(&mut state, "b", "", 2);
    let before = state.group("g").expect("a group").generation;
    let leave = Command::Leave(LeaveGroup {
        group: "g".into(),
        member_ids: vec!["a".into(), "b".into()],
    });
    state.apply(&leave, 1);
    assert!(state.group("g").is_none(), "nothing is left to keep");
    assert_eq!(state.bytes(), 0);
    joined(&mut state, "a", "", 2);
    assert!(state.group("g").expect("a group").generation > before);
}

#[test]
fn what_is_too_much_is_refused_and_changes_nothing() {
    let bounds = Bounds {
        groups: 2,
        members: 2,
        subscriptions: 2,
        partitions: 8,
        bytes: 20_000,
    };
    let join = |group: &str, member: &str, partitions| {
        Command::Join(JoinGroup {
            group: group.into(),
            member_id: member.into(),
            static_name: String::new(),
            client: String::new(),
            session_timeout_ms: 10_000,
            topics: vec![facts(partitions)],
            host: String::new(),
        })
    };
    let mut state = GroupsState::within(bounds);
    for (group, member, partitions, fits) in [
        ("g", "a", 9, false),
        ("g", "a", 8, true),
        ("g", "b", 8, true),
        ("g", "c", 8, false),
        ("h", "a", 8, true),
        ("i", "a", 8, false),
    ] {
        let before = state.clone();
        let done = state.apply(&join(group, member, partitions), 1).done;
        assert_eq!(
            done.is_ok(),
            fits,
            "{group} {member} {partitions}: {done:?}"
        );
        if let Err(refusal) = done {
            assert_eq!(refusal.reason, Reason::GroupLimit);
            assert_eq!(state, before);
        }
    }
    let commit = |bytes| {
        Command::Commit(CommitOffsets {
            group: "g".into(),
            member_id: "a".into(),
            generation: 100,
            seek: false,
            topics: vec![TopicOffsets {
                topic: facts(8),
                offsets: (0..8)
                    .map(|partition| NewOffset {
                        partition,
                        next_offset: 1,
                        metadata: "x".repeat(bytes),
                    })
                    .collect(),
            }],
        })
    };
    let answer = state.apply(&commit(4096), 1);
    let refused = answer.offsets.iter().filter(|offset| {
        offset
            .as_ref()
            .is_err_and(|refusal| refusal.reason == Reason::GroupLimit)
    });
    assert!(refused.count() > 0);
    assert!(state.bytes() <= bounds.bytes);
}

#[tokio::test(start_paused = true)]
async fn no_session_ends_because_the_process_stood_still() {
    let clock = SessionClock::default();
    clock.tick();
    for _ in 0..40 {
        tokio::time::advance(TICK).await;
        clock.tick();
    }
    assert_eq!(clock.now_ms(), 10_000);
    tokio::time::advance(std::time::Duration::from_secs(3600)).await;
    clock.tick();
    assert!(clock.now_ms() <= 11_000);
}

#[test]
fn a_group_that_is_in_use_again_is_not_forgotten_for_having_been_idle() {
    let mut state = GroupsState::default();
    let commit = Command::Commit(CommitOffsets {
        group: "g".into(),
        member_id: String::new(),
        generation: 0,
        seek: false,
        topics: vec![TopicOffsets {
            topic: facts(1),
            offsets: vec![NewOffset {
                partition: 0,
                next_offset: 1,
                metadata: String::new(),
            }],
        }],
    });
    let delete = |idle_since_us| {
        Command::Delete(DeleteGroup {
            group: "g".into(),
            idle_since_us,
        })
    };
    for stamp in [5, 9] {
        assert_eq!(state.apply(&commit, stamp).offsets, [Ok(())]);
    }
    let kept = state.apply(&delete(Some(5)), 10).done;
    assert_eq!(kept.expect_err("in use").reason, Reason::Stale);
    assert_eq!(state.apply(&delete(Some(9)), 10).done, Ok(()));
    assert_eq!(state.bytes(), 0);
}
