//! The invariants of classic groups under random commands. The listener's tests cover the protocol, step by step.

use super::*;
use crate::consumer_groups::{
    BOUNDS, Command, GroupsState, JoinGroup, LeaveGroup, Sessions, TopicFacts, TopicSlots,
};
use bytes::Bytes;
use imprint_proto::envelope;
use rand::{RngExt, SeedableRng, rngs::StdRng};

fn topic() -> TopicFacts {
    TopicFacts {
        name: "t".into(),
        topic_id: 1,
        partitions: 2,
    }
}

fn join(member: Identity, is_new: bool, protocols: &[&str], metadata: Bytes) -> ClassicCommand {
    let protocols = protocols
        .iter()
        .map(|name| (name.to_string(), metadata.clone()));
    ClassicCommand::Join(ClassicJoin {
        group: "g".into(),
        member_id: member.member_id,
        is_new,
        protocol_type: "consumer".into(),
        member: ClassicMember {
            instance_id: member.instance_id,
            protocols: protocols.collect(),
            ..ClassicMember::default()
        },
    })
}

fn random_command(random: &mut StdRng, known: &ClassicGroup, step: u64) -> ClassicCommand {
    let chosen = known.members.iter().nth(random.random_range(0..3));
    let (member_id, instance_id) = match chosen {
        Some((id, member)) => (id.clone(), member.instance_id.clone()),
        None => (
            step.to_string(),
            ["", "", "static"][random.random_range(0..3)].into(),
        ),
    };
    let generation = known.generation - i32::from(random.random_bool(0.1));
    let member = Identity {
        member_id,
        instance_id,
        generation,
    };
    let group = "g".to_owned();
    match random.random_range(0..9) {
        0..3 => {
            let choices: [&[&str]; 3] = [&["a"], &["b", "a"], &["b"]];
            join(
                member,
                chosen.is_none(),
                choices[random.random_range(0..3)],
                Bytes::new(),
            )
        }
        3..5 => ClassicCommand::Sync(ClassicSync {
            group,
            assignments: [(member.member_id.clone(), step.to_string().into())].into(),
            leader: member,
            topics: vec![topic()],
        }),
        5 => ClassicCommand::Leave(ClassicLeave {
            group,
            members: vec![member],
        }),
        6 => ClassicCommand::Timeout(RebalanceTimeout {
            group,
            generation,
            preparing: random.random(),
        }),
        7 => {
            let is_negative = random.random_bool(0.3);
            let offsets = vec![ClassicOffset {
                partition: random.random_range(0..2),
                next_offset: (!is_negative).then_some(step),
                negative: is_negative.then_some(-2),
                leader_epoch: random.random_range(-1..3),
                metadata: step.to_string(),
            }];
            let topics = vec![ClassicOffsets {
                topic: topic(),
                offsets,
            }];
            ClassicCommand::Commit(ClassicCommit {
                group,
                member,
                topics,
            })
        }
        _ => {
            let topics = vec![TopicSlots {
                topic: "t".into(),
                partitions: vec![0, 1],
            }];
            ClassicCommand::DeleteOffsets(DeleteOffsets { group, topics })
        }
    }
}

fn native_command(random: &mut StdRng) -> Command {
    let (group, member_id) = ("g".to_owned(), "native".to_owned());
    match random.random_bool(0.2) {
        true => Command::Join(JoinGroup {
            group,
            member_id,
            static_name: String::new(),
            client: String::new(),
            session_timeout_ms: 1000,
            topics: vec![topic()],
            host: String::new(),
        }),
        false => Command::Leave(LeaveGroup {
            group,
            member_ids: vec![member_id],
        }),
    }
}

#[test]
fn invariants_hold_and_snapshots_are_exact_under_random_commands() {
    run_random_commands(GroupsState::default());
    run_random_commands(GroupsState::with_kafka_parity());
}

fn run_random_commands(mut state: GroupsState) {
    let mut random = StdRng::seed_from_u64(1);
    let mut phases = std::collections::BTreeSet::new();
    for step in 0..5000 {
        state.apply(&native_command(&mut random), step);
        let before = state.clone();
        let known = before.group("g").map(|group| group.classic.clone());
        let command = random_command(&mut random, &known.unwrap_or_default(), step);
        if state.apply_classic(&command, step).done.is_err() {
            assert_eq!(state, before, "{command:?}");
        }
        let snapshot = envelope::decode(envelope::encode(&state.to_record()));
        assert_eq!(
            GroupsState::from_record(snapshot.expect("a snapshot")),
            state
        );

        let Some(group) = state.group("g") else {
            continue;
        };
        let (classic, members) = (&group.classic, || group.classic.members.values());
        assert!(group.members.is_empty() || classic.members.is_empty());
        assert!(members().filter(|m| m.instance_id == "static").count() <= 1);
        phases.insert(classic.phase().name());
        match classic.phase() {
            Phase::Empty => assert!(classic.topics.is_empty()),
            Phase::Preparing => assert!(members().any(|member| !member.waiting)),
            Phase::Completing | Phase::Stable => {
                assert!(classic.members.contains_key(&classic.leader));
                assert!(members().all(|m| !m.waiting && m.metadata(&classic.protocol).is_some()));
            }
        }
    }
    assert_eq!(phases.len(), 4);
}

#[test]
fn member_metadata_counts_towards_the_byte_bound() {
    let mut state = GroupsState::default();
    let metadata = Bytes::from(vec![0; 1 << 20]);
    let mut joins = |id: u64| {
        let member = Identity {
            member_id: id.to_string(),
            instance_id: String::new(),
            generation: -1,
        };
        state
            .apply_classic(&join(member, true, &["a"], metadata.clone()), 1)
            .done
            .is_ok()
    };
    assert_eq!(
        (0..100).find(|id| !joins(*id)),
        Some((BOUNDS.bytes >> 20) - 1)
    );
    assert!(joins(0), "a member of a full group can rejoin");
}

#[test]
fn truncated_or_corrupt_assignments_read_safely() {
    let slots = TopicSlots {
        topic: "t".into(),
        partitions: vec![0, 2],
    };
    let bytes = consumer_protocol::encode_assignment(&[slots]);
    assert_eq!(
        consumer_protocol::assignment(&bytes),
        Some([("t", 0), ("t", 2)].into())
    );
    for at in 0..bytes.len() - 4 {
        assert_eq!(consumer_protocol::assignment(&bytes[..at]), None);
        for value in 0..=u8::MAX {
            let mut corrupt = bytes.to_vec();
            corrupt[at] = value;
            assert!(consumer_protocol::assignment(&corrupt).is_none_or(|read| read.len() <= 3));
            assert!(consumer_protocol::subscription(&corrupt).is_none_or(|read| read.len() <= 9));
        }
    }
}

/// When a static member with this session expires, if its coordinator changes every 20 s. `is_heard` gets the second.
fn expiry_under_changing_coordinators(
    session_ms: u32,
    is_heard: impl Fn(u64) -> bool,
) -> Option<u64> {
    let member = Identity {
        member_id: "m".into(),
        instance_id: "static".into(),
        generation: 0,
    };
    let mut command = join(member, true, &["a"], Bytes::new());
    if let ClassicCommand::Join(join) = &mut command {
        (
            join.member.session_timeout_ms,
            join.member.rebalance_timeout_ms,
        ) = (session_ms, 300_000);
    }
    let mut state = GroupsState::default();
    assert_eq!(state.apply_classic(&command, 1).done, Ok(()));
    let mut sessions = None;
    (0..900).find(|second| {
        if second % 20 == 0 {
            sessions = Some(Sessions::new(second / 20, tokio::time::Instant::now()));
        }
        let (sessions, now_ms) = (sessions.as_mut().expect("a coordinator"), second * 1000);
        if is_heard(*second) {
            sessions.hear("g", "m", now_ms);
        }
        let has_expired = !sessions.silent_members(&state, now_ms).is_empty();
        state.silences = sessions.silences(&state, now_ms);
        has_expired
    })
}

#[test]
fn a_silent_member_expires_although_its_coordinator_keeps_changing() {
    for session in [45, 300] {
        let expired =
            expiry_under_changing_coordinators(session as u32 * 1000, |second| second == 0);
        assert!(
            expired.is_some_and(|at| (session..session * 5 / 2).contains(&at)),
            "{expired:?}"
        );
    }
    // This one takes almost all of each coordinator's time to find it.
    assert_eq!(
        expiry_under_changing_coordinators(45_000, |second| second % 20 == 18),
        None
    );
}
