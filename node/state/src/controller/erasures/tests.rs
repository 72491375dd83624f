use super::*;
use crate::{
    controller::{
        Command,
        command::MoveVersion,
        mutation::Mutation,
        tests::{create, with_topic},
    },
    version::{FEATURES, LATEST},
};
use std::sync::Arc;

fn record(state: &ControllerState, topic: &str, token: u64) -> ErasureRecord {
    ErasureRecord {
        topic: topic.into(),
        topic_id: state.topics[topic].topic_id,
        token,
        begun_us: token,
        recoveries: state.sections.recoveries.count,
        ends: vec![5; 100],
        key: Some(ErasedKey::new(1, [&b"k"[..]])),
        ..ErasureRecord::default()
    }
}

fn start(state: &mut ControllerState, topic: &str, token: u64) -> Result<u64, Failure> {
    let erasure = record(state, topic, token);
    let id = StartErasure { erasure, parent: 0 }.apply(state)?;
    Ok(u64::from_be_bytes(id[..].try_into().expect("an id")))
}

fn finish(state: &ControllerState, id: u64) -> FinishErasure {
    FinishErasure {
        id,
        now_us: id,
        replicas_revision: state.replicas_revision(),
        quarantined: BTreeMap::new(),
        has_lost_tombstone: false,
    }
}

fn phase(state: &ControllerState, id: u64) -> ErasurePhase {
    state.erasure_phase(&state.sections.erasures.get(id).expect("it is known"))
}

#[test]
fn confirmations_from_before_a_new_replica_do_not_count() {
    let mut state = with_topic(1, 2);
    assert_eq!(start(&mut state, "t", 9), Ok(1));
    assert_eq!(start(&mut state, "t", 9), Ok(1), "a second try");
    let early = finish(&state, 1);
    state.apply(create("other", 1, 1, 1));
    assert!(early.apply(&mut state).is_err());
    assert_eq!(phase(&state, 1), ErasurePhase::Running);
    finish(&state, 1).apply(&mut state).expect("applied");
    assert_eq!(phase(&state, 1), ErasurePhase::Done);
}

#[test]
fn an_erasure_is_never_done_after_a_recovery_or_in_a_new_topic_of_its_name() {
    let recover: fn(&mut ControllerState) =
        |state| Arc::make_mut(&mut state.sections.recoveries).count += 1;
    let create_again: fn(&mut ControllerState) = |state| {
        state.apply(Command::DeleteTopic { name: "t".into() });
        state.apply(create("t", 1, 2, 1));
    };
    for change in [recover, create_again] {
        let mut state = with_topic(1, 2);
        start(&mut state, "t", 1).expect("begun");
        change(&mut state);
        assert!(finish(&state, 1).apply(&mut state).is_err());
        assert_eq!(start(&mut state, "t", 2), Ok(2));
        assert!(matches!(phase(&state, 1), ErasurePhase::Stopped(_)));
        assert_eq!(phase(&state, 2), ErasurePhase::Running);
    }
}

#[test]
fn an_erasure_of_version_9_stops_with_the_upgrade() {
    let mut state = with_topic(1, 2);
    let erasure = ErasureRecord {
        key: None,
        ..record(&state, "t", 1)
    };
    BeginErasure { erasure }.apply(&mut state).expect("begun");
    assert_eq!(phase(&state, 1), ErasurePhase::Running);
    for from in state.versions.active()..LATEST {
        let features = FEATURES.iter().filter(|one| one.since == from + 1);
        state.apply(Command::ActivateVersion(MoveVersion {
            from,
            to: from + 1,
            features: features.map(|one| one.name.to_owned()).collect(),
        }));
    }
    assert!(matches!(phase(&state, 1), ErasurePhase::Stopped(_)));
}

#[test]
fn one_topic_at_its_limit_blocks_no_other_and_displaces_no_record() {
    let mut state = with_topic(1, 2);
    state.apply(create("other", 1, 1, 1));
    start(&mut state, "other", 1).expect("begun");
    finish(&state, 1).apply(&mut state).expect("applied");
    let refusal =
        (2..=MAX_RUNNING as u64 + 2).find_map(|token| start(&mut state, "t", token).err());
    assert_eq!(
        refusal.and_then(|it| it.subreason()),
        Some(Subreason::ErasureLimit)
    );
    start(&mut state, "other", 0).expect("begun");
    assert_eq!(phase(&state, 1), ErasurePhase::Done);
}

#[test]
fn the_oldest_record_is_forgotten_and_leaves_its_time() {
    let mut state = with_topic(1, 2);
    let mut id = 0;
    while state.sections.erasures.forgotten_us == 0 {
        id = start(&mut state, "t", id + 1).expect("begun");
        finish(&state, id).apply(&mut state).expect("applied");
    }
    let erasures = &state.sections.erasures;
    assert!(id > 1_000 && erasures.get(1).is_none() && erasures.get(2).is_some());
    assert_eq!(erasures.forgotten_us, 1);
}

#[test]
fn spaces_and_the_order_of_fields_count_only_without_a_schema() {
    let digests = |key: &[u8]| ErasedKey::new(7, [key]).digests;
    let (compact, spaced) = (&br#"{"a":1,"b":2}"#[..], &br#"{"b": 2, "a": 1}"#[..]);
    let framed = |id, json: &[u8]| digests(&[&[0, 0, 0, 0, id], json].concat());
    assert_eq!(framed(1, compact), framed(1, spaced));
    assert_ne!(framed(1, compact), framed(2, compact));
    assert_ne!(digests(compact), digests(spaced));
    assert_eq!(
        hex::encode(digests(b"k")[0]),
        "b0b81bdac0a4da5b4f3b05f750f861a1"
    );
}
