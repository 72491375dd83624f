//! The rules of the consumer protocol, on the state machine alone.

mod random;

use super::*;
use crate::{
    consumer_groups::{
        BOUNDS, Bounds, Command, FollowTopics, GroupsState, Refusal, TopicFacts,
        classic::{ClassicCommand, ClassicCommit, ClassicOffset, ClassicOffsets, Identity},
    },
    failure::Reason,
    replicated::StateMachine,
};
use bytes::Bytes;
use std::collections::BTreeSet;

const GROUP: &str = "g";

fn topic(name: &str, topic_id: u64, partitions: u32) -> TopicFacts {
    TopicFacts {
        name: name.to_owned(),
        topic_id,
        partitions,
    }
}

fn beat(id: &str, epoch: i32) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        group: GROUP.to_owned(),
        member_id: id.to_owned(),
        epoch,
        session_timeout_ms: 45_000,
        ..ConsumerHeartbeat::default()
    }
}

fn join(id: &str, topics: &[TopicFacts]) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        topics: Some(topics.iter().map(|topic| topic.name.clone()).collect()),
        facts: topics.to_vec(),
        owned: Some(BTreeSet::new()),
        ..beat(id, JOIN)
    }
}

fn identity(id: &str, generation: i32) -> Identity {
    Identity {
        member_id: id.to_owned(),
        instance_id: String::new(),
        generation,
    }
}

/// Applies a command as it is read from the log.
fn apply(state: &mut GroupsState, command: Bytes) -> Result<(), Reason> {
    let (answer, _) = state.apply_command(command, 1).unwrap();
    answer.done.map_err(|refusal: Refusal| refusal.reason)
}

fn follow(state: &mut GroupsState, topics: &[TopicFacts], gone: &[u64]) -> Result<(), Reason> {
    let follow = Command::Follow(FollowTopics {
        group: GROUP.to_owned(),
        topics: topics.to_vec(),
        gone: gone.to_vec(),
    });
    apply(state, follow.encode())
}

fn commit(
    state: &mut GroupsState,
    by: Identity,
    topic: &TopicFacts,
    partition: u32,
) -> Result<(), Reason> {
    let offsets = vec![ClassicOffset::new(partition, 1, -1, "")];
    let topic = topic.clone();
    let commit = ClassicCommand::Commit(ClassicCommit {
        group: GROUP.to_owned(),
        member: by,
        topics: vec![ClassicOffsets { topic, offsets }],
    });
    apply(state, commit.encode())
}

fn member(state: &GroupsState, id: &str) -> ConsumerMember {
    state.consumer_member(GROUP, id).unwrap().clone()
}

/// A heartbeat that reports exactly the member's assignment.
fn acknowledge(state: &mut GroupsState, id: &str) {
    let member = member(state, id);
    let beat = ConsumerHeartbeat {
        owned: Some(member.assigned.into_keys().collect()),
        ..beat(id, member.epoch)
    };
    apply(state, beat.encode()).unwrap();
}

#[test]
fn range_gives_a_member_the_same_indexes_of_each_topic() {
    let (mut state, topics) = (GroupsState::default(), [topic("x", 1, 5), topic("y", 2, 5)]);
    for (id, instance_id) in [("a", "second"), ("b", "first")] {
        let mut join = join(id, &topics);
        (join.assignor, join.instance_id) = (Some("range".into()), instance_id.into());
        apply(&mut state, join.encode()).unwrap();
    }
    let target = |id| Vec::from_iter(member(&state, id).target);
    assert_eq!(target("a"), [(1, 3), (1, 4), (2, 3), (2, 4)]);
    assert_eq!(target("b").len(), 6);
}

#[test]
fn uniform_moves_only_what_a_new_member_gets_and_spreads_the_topics() {
    let (mut state, topics) = (GroupsState::default(), [topic("x", 1, 6), topic("y", 2, 6)]);
    for id in ["b", "c"] {
        apply(&mut state, join(id, &topics).encode()).unwrap();
    }
    let before = ["b", "c"].map(|id| member(&state, id).target);
    assert_eq!(before[1].iter().filter(|(topic, _)| *topic == 1).count(), 3);
    apply(&mut state, join("a", &topics).encode()).unwrap();
    for (id, before) in ["b", "c"].into_iter().zip(before) {
        let after = member(&state, id).target;
        assert!(after.len() == 4 && after.is_subset(&before), "{after:?}");
    }
}

#[test]
fn a_commit_with_an_earlier_epoch_counts_only_for_partitions_owned_since_then() {
    let (mut state, x) = (GroupsState::default(), topic("x", 1, 2));
    apply(&mut state, join("a", std::slice::from_ref(&x)).encode()).unwrap();
    let first = member(&state, "a").epoch;
    apply(&mut state, join("b", std::slice::from_ref(&x)).encode()).unwrap();
    acknowledge(&mut state, "a");
    assert_eq!(commit(&mut state, identity("a", first), &x, 1), Ok(()));
    acknowledge(&mut state, "a");
    apply(&mut state, beat("b", LEAVE).encode()).unwrap();
    acknowledge(&mut state, "a");
    assert_eq!(member(&state, "a").assigned.len(), 2);
    let mut at = |epoch, partition| commit(&mut state, identity("a", epoch), &x, partition);
    assert_eq!(at(first, 0), Ok(()));
    assert_eq!(at(first, 1), Err(Reason::NotOwner));
    assert_eq!(at(first + 9, 0), Err(Reason::NotOwner));
}

#[test]
fn a_member_that_runs_through_a_restore_is_told_to_rejoin() {
    let mut state = GroupsState::with_kafka_parity();
    let heartbeat = beat("a", 5).encode();
    assert_eq!(
        apply(&mut state, heartbeat.clone()),
        Err(Reason::GroupNotFound)
    );
    commit(&mut state, Identity::ANONYMOUS, &topic("x", 1, 1), 0).unwrap();
    assert_eq!(apply(&mut state, heartbeat), Err(Reason::UnknownMember));
}

#[test]
fn only_under_the_old_rules_does_a_stopped_static_member_lose_partitions() {
    for (mut state, kept) in [
        (GroupsState::default(), 1),
        (GroupsState::with_kafka_parity(), 2),
    ] {
        let topics = [topic("x", 1, 2)];
        let mut first = join("a", &topics);
        first.instance_id = "instance".into();
        for beat in [first, beat("a", STATIC_LEAVE), join("b", &topics)] {
            apply(&mut state, beat.encode()).unwrap();
        }
        assert_eq!(
            ["a", "b"].map(|id| member(&state, id).assigned.len()),
            [kept, 2 - kept]
        );
    }
}

#[test]
fn a_full_state_refuses_growth_and_keeps_its_members() {
    let mut state = GroupsState::within(Bounds {
        members: 2,
        bytes: 8_000,
        ..BOUNDS
    });
    let (x, late) = (topic("x", 1, 4), topic("late", 2, 100));
    let mut first = join("a", std::slice::from_ref(&x));
    first.topics.as_mut().unwrap().insert(late.name.clone());
    apply(&mut state, first.encode()).unwrap();
    let before = state.clone();
    let large = join("b", std::slice::from_ref(&late));
    assert_eq!(apply(&mut state, large.encode()), Err(Reason::GroupLimit));
    assert_eq!(follow(&mut state, &[late], &[]), Err(Reason::GroupLimit));
    assert_eq!(state, before);
    apply(&mut state, join("b", std::slice::from_ref(&x)).encode()).unwrap();
    let third = join("c", &[x]);
    assert_eq!(apply(&mut state, third.encode()), Err(Reason::GroupLimit));
    acknowledge(&mut state, "a");
    for id in ["a", "b"] {
        apply(&mut state, beat(id, LEAVE).encode()).unwrap();
    }
    assert_eq!(state.bytes(), 0);
}
