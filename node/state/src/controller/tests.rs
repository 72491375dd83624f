use super::command::CreateTopic;
use super::*;
use bytes::Bytes;
use imprint_proto::ids::{GroupId, NodeId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn node(id: u64, storage: u8) -> Command {
    Command::RegisterNode(NodeRecord {
        node_id: id,
        storage_id: [storage; 16],
        peer_address: format!("n{id}:7461"),
        listeners: BTreeMap::from([("default".to_string(), format!("n{id}:7460"))]),
        version: "0.1.0".into(),
    })
}

pub(super) fn create(name: &str, partitions: u32, replication: u32, token: u8) -> Command {
    Command::CreateTopic(CreateTopic {
        name: name.into(),
        partitions,
        replication,
        settings: BTreeMap::new(),
        token: [token; 16],
    })
}

fn delete(name: &str) -> Command {
    Command::DeleteTopic { name: name.into() }
}

fn update(name: &str, set: &[(&str, &str)], unset: &[&str]) -> Command {
    let set = set.iter().map(|(k, v)| (k.to_string(), v.to_string()));
    Command::UpdateTopic(UpdateTopic {
        name: name.into(),
        set: set.collect(),
        unset: unset.iter().map(ToString::to_string).collect(),
    })
}

fn three_nodes() -> ControllerState {
    let mut state = ControllerState::default();
    for id in 1..=3 {
        assert_eq!(state.apply(node(id, 7)).verdict, Verdict::Done);
    }
    state
}

/// Three nodes and the topic `t`, which has segments of 1 MiB.
pub(super) fn with_topic(partitions: u32, replication: u32) -> ControllerState {
    let mut state = three_nodes();
    let created = state.apply(Command::CreateTopic(CreateTopic {
        name: "t".into(),
        partitions,
        replication,
        settings: BTreeMap::from([("segment_bytes".into(), "1MiB".into())]),
        token: [0; 16],
    }));
    assert_eq!(created.verdict, Verdict::Done);
    state
}

#[test]
fn ids_are_given_out_once() {
    let mut state = three_nodes();
    state.apply(create("a", 2, 3, 1));
    let first: Vec<u64> = state.topics["a"]
        .partitions
        .iter()
        .map(|p| p.partition_id)
        .collect();
    assert_eq!(first, [1, 2]);
    assert_eq!(state.topics["a"].partitions[0].replicas[0].replica_id, 1024);
    assert_eq!(state.apply(delete("a")).verdict, Verdict::Done);
    assert!(state.was_deleted(GroupId(1)));
    let answer = state.apply(create("a", 1, 0, 2));
    let topic = answer.topic.expect("created");
    assert_eq!(topic.partitions[0].partition_id, 3);
    assert_eq!(topic.partitions[0].replicas[0].replica_id, 1024 + 6);
    assert_eq!(topic.replication, 3);
    assert!(!state.was_deleted(GroupId(3)) && !state.was_deleted(GroupId(4)));
    assert!(!state.was_deleted(GroupId(0)));
}

#[test]
fn refusals_change_nothing() {
    let mut state = three_nodes();
    state.apply(create("a", 1, 1, 1));
    let before = state.clone();
    for (command, verdict) in [
        (create("a", 1, 1, 2), Verdict::AlreadyExists),
        (create("b", 1, 4, 2), Verdict::NotEnoughNodes),
        (create("b", 0, 1, 2), Verdict::Invalid),
        (create("b", 1001, 1, 2), Verdict::Invalid),
        (create("b/c", 1, 1, 2), Verdict::Invalid),
        (delete("b"), Verdict::NotFound),
        (node(1, 8), Verdict::AlreadyExists),
        (
            update("b", &[("retention_ms", "1d")], &[]),
            Verdict::NotFound,
        ),
        (update("a", &[("retention_ms", "0")], &[]), Verdict::Invalid),
        (update("a", &[], &["color"]), Verdict::Invalid),
        (update("a", &[], &[]), Verdict::Invalid),
    ] {
        let answer = state.apply(command.clone());
        assert_eq!(answer.verdict, verdict, "{command:?}");
        assert!(!answer.reason.is_empty());
        assert_eq!(state, before, "{command:?}");
    }
}

#[test]
fn more_than_1000_partitions_need_their_feature() {
    use super::{maintenance::AddPartitions, mutation::Mutation};
    let grow = |state: &mut ControllerState, total| {
        let add = AddPartitions {
            topic: "a".into(),
            topic_id: 1,
            total,
        };
        add.apply(state).map(drop).map_err(|error| error.message)
    };
    let mut state = three_nodes();
    assert_eq!(state.apply(create("a", 1000, 3, 1)).verdict, Verdict::Done);
    let refused = state.apply(create("b", 1001, 3, 2));
    for reason in [refused.reason, grow(&mut state, 1001).unwrap_err()] {
        let names = |text| reason.contains(text);
        assert!(names("1 to 1000") && names("wide-topics"), "{reason}");
    }

    let (from, to, features) = (1, 2, vec![crate::version::WIDE_TOPICS.to_owned()]);
    let step = command::MoveVersion { from, to, features };
    state.apply(Command::ActivateVersion(step));
    assert_eq!(grow(&mut state, 5000), Ok(()));
    assert_eq!(state.apply(create("b", 5000, 3, 2)).verdict, Verdict::Done);
    assert_eq!(state.partitions().count(), 10_000);
    let refused = state.apply(create("c", 5001, 3, 3));
    for reason in [refused.reason, grow(&mut state, 5001).unwrap_err()] {
        assert!(reason.contains("1 to 5000"), "{reason}");
    }
}

#[test]
fn a_second_try_of_one_call_finds_the_first() {
    let mut state = three_nodes();
    let first = state.apply(create("a", 3, 3, 9));
    assert_eq!(state.apply(create("a", 3, 3, 9)), first);
}

#[test]
fn what_the_logs_began_with_outlives_later_settings() {
    let mut state = three_nodes();
    let with = |name: &str, bytes: &str| {
        let mut settings = BTreeMap::from([("segment_bytes".to_string(), bytes.to_string())]);
        settings.insert("segment_ms".into(), "2s".into());
        Command::CreateTopic(CreateTopic {
            name: name.into(),
            partitions: 1,
            replication: 1,
            settings,
            token: [1; 16],
        })
    };
    state.apply(with("a", "1MiB"));
    let change = update(
        "a",
        &[("segment_bytes", "2MiB"), ("retention_ms", "7d")],
        &["segment_ms"],
    );
    assert_eq!(state.apply(change.clone()).verdict, Verdict::Done);
    let once = state.clone();
    assert_eq!(state.apply(change).verdict, Verdict::Done);
    assert_eq!(state, once);
    let topic = &state.topics["a"];
    let first = topic.first_roll(7);
    assert_eq!(
        (first.segment_bytes, first.segment_span_us),
        (1 << 20, Some(2_000_000))
    );
    assert_eq!(topic.settings["segment_bytes"], "2097152");
    assert_eq!(topic.settings["retention_ms"], "604800000");
    assert!(!topic.settings.contains_key("segment_ms"));
}

#[test]
fn a_topic_from_before_keeps_what_its_logs_began_with() {
    let mut state = three_nodes();
    for (name, segment_bytes) in [("old", None), ("set", Some("1048576"))] {
        state.apply(create(name, 1, 1, 1));
        let mut old = state.topics[name].as_ref().clone();
        old.first_roll = None;
        old.settings = segment_bytes
            .map(|bytes| ("segment_bytes".to_string(), bytes.to_string()))
            .into_iter()
            .collect();
        state.topics.insert(name.into(), old.into());
    }
    let first = |state: &ControllerState, name: &str| state.topics[name].first_roll(70_000);
    let before = ["old", "set"].map(|name| first(&state, name));
    assert_eq!(before.map(|roll| roll.segment_bytes), [70_000, 1 << 20]);
    for name in ["old", "set"] {
        state.apply(update(name, &[("segment_bytes", "3MiB")], &[]));
    }
    assert_eq!(["old", "set"].map(|name| first(&state, name)), before);
}

#[test]
fn hints_follow_the_listener() {
    let state = three_nodes();
    let address = |listener| state.client_address(NodeId(2), listener);
    assert_eq!(address("default").as_deref(), Some("n2:7460"));
    assert_eq!(address("host").as_deref(), Some("n2:7460"));
    assert_eq!(state.client_address(NodeId(9), "default"), None);
}

#[test]
fn what_cannot_be_read_is_answered() {
    let (mut machine, _) = ControllerMachine::new();
    let answer = machine.apply_command(Bytes::from_static(b"garbage"));
    assert_eq!(answer.verdict, Verdict::Unknown);
}

#[test]
fn commands_and_answers_read_back() {
    let mut state = three_nodes();
    for command in [
        node(4, 4),
        create("t", 3, 0, 1),
        update("t", &[("retention_bytes", "1GiB")], &["segment_ms"]),
        delete("t"),
    ] {
        assert_eq!(Command::decode(command.encode()), Ok(command.clone()));
        let answer = state.apply(command);
        assert_eq!(Answer::decode(answer.encode()), Ok(answer));
    }
    batch_for(delete("t").encode(), 5).expect("fits a batch");
}

fn any_command() -> impl Strategy<Value = Command> {
    let name = "[ab/]{1,2}";
    prop_oneof![
        (1u64..6, 0u8..2).prop_map(|(id, storage)| node(id, storage)),
        (name, 0u32..5, 0u32..5, 0u8..3).prop_map(|(n, p, r, t)| create(&n, p, r, t)),
        name.prop_map(|n| delete(&n)),
        (name, 0u32..5).prop_map(|(n, ms)| update(&n, &[("retention_ms", &ms.to_string())], &[])),
    ]
}

fn check_invariants(state: &ControllerState) {
    let mut partitions = BTreeSet::new();
    let mut replicas = BTreeSet::new();
    for (topic, partition) in state.partitions() {
        assert!(partitions.insert(partition.partition_id));
        assert!(!state.was_deleted(GroupId(partition.partition_id)));
        assert_eq!(partition.replicas.len(), topic.replication as usize);
        let nodes: BTreeSet<u64> = partition.replicas.iter().map(|r| r.node_id).collect();
        assert_eq!(nodes.len(), partition.replicas.len());
        for replica in &partition.replicas {
            assert!(replica.replica_id >= 1024 && replicas.insert(replica.replica_id));
            assert!(state.nodes.contains_key(&NodeId(replica.node_id)));
        }
    }
}

proptest! {
    #[test]
    fn replay_is_deterministic_and_snapshots_are_equal(
        commands in proptest::collection::vec(any_command(), 0..40),
        cut in 0usize..40,
    ) {
        let (mut whole, _) = ControllerMachine::new();
        let (mut cut_over, _) = ControllerMachine::new();
        for (i, command) in commands.iter().enumerate() {
            if i == cut {
                let (mut fresh, _) = ControllerMachine::new();
                fresh.restore_state(cut_over.encode_state()).expect("own snapshot");
                cut_over = fresh;
            }
            let answer = whole.apply_command(command.encode());
            prop_assert_eq!(answer, cut_over.apply_command(command.encode()));
        }
        prop_assert_eq!(whole.encode_state(), cut_over.encode_state());
        let (mut restored, view) = ControllerMachine::new();
        restored.restore_state(whole.encode_state()).expect("own snapshot");
        check_invariants(&view.borrow());
    }

    #[test]
    fn damaged_snapshots_are_refused(flip in 0usize..200, bit in 0u8..8) {
        let (mut machine, view) = ControllerMachine::new();
        for id in 1..=3 {
            machine.apply_command(node(id, 1).encode());
        }
        let mut bytes = machine.encode_state().to_vec();
        let at = flip % bytes.len();
        bytes[at] ^= 1 << bit;
        let before = view.borrow().clone();
        if machine.restore_state(bytes.into()).is_err() {
            prop_assert_eq!(&before, &*view.borrow());
        }
    }
}

#[test]
fn ids_that_run_out_are_a_refusal_and_change_nothing() {
    let full = |next: [u64; 3]| {
        let mut state = ControllerState::default();
        for id in 1..=3 {
            state.apply(node(id, id as u8));
        }
        let mut record = state.to_record();
        [
            record.next_topic_id,
            record.next_partition_id,
            record.next_replica_id,
        ] = next;
        ControllerState::from_record(record).expect("its own record")
    };
    let most = u64::MAX;
    for next in [[most, 1, 1024], [1, most - 1, 1024], [1, 1, most - 5]] {
        let mut state = full(next);
        let before = state.clone();
        let answer = state.apply(create("t", 2, 3, 1));
        assert_eq!(
            (answer.verdict, answer.field.as_str()),
            (Verdict::Invalid, "partitions")
        );
        assert_eq!(state, before);
    }
    let mut last = full([most - 1, most - 2, most - 6]);
    assert_eq!(last.apply(create("t", 2, 3, 1)).verdict, Verdict::Done);
    assert_eq!(last.apply(create("u", 1, 1, 1)).verdict, Verdict::Invalid);
}

mod versions {
    use super::*;

    fn step(from: u32, to: u32) -> MoveVersion {
        let features = vec![crate::version::VOLUME_REPLACEMENT.to_owned()];
        MoveVersion { from, to, features }
    }

    fn replace(id: u64, storage: u8) -> Command {
        Command::ReplaceVolume(ReplaceVolume {
            node_id: id,
            storage_id: [storage; 16],
        })
    }

    fn at_version_2() -> ControllerState {
        let mut state = ControllerState::default();
        for id in 1..=3 {
            state.apply(node(id, id as u8));
        }
        state.apply(Command::ActivateVersion(step(1, 2)));
        state
    }

    /// Written and read back, as by a snapshot.
    fn kept(state: &ControllerState) -> ControllerState {
        let mut machine = ControllerMachine::new().0;
        let bytes = imprint_proto::envelope::encode_checked(&state.to_record());
        machine.restore_state(bytes).expect("its own");
        machine.state().clone()
    }

    #[test]
    fn a_version_moves_by_one_and_from_where_it_stands() {
        let mut state = ControllerState::default();
        for wrong in [step(1, 3), step(2, 3), step(2, 2)] {
            let before = state.clone();
            let answer = state.apply(Command::ActivateVersion(wrong));
            assert_eq!(answer.verdict, Verdict::Stale);
            assert_eq!(state, before);
        }
        let activate = || Command::ActivateVersion(step(1, 2));
        assert_eq!(state.apply(activate()).verdict, Verdict::Done);
        assert_eq!(state.apply(activate()).verdict, Verdict::Stale);
        assert_eq!(state.versions.active(), 2);
        assert_eq!(kept(&state), state);
    }

    #[test]
    fn a_feature_is_switched_where_its_version_is_in_force() {
        let switch = |on| {
            Command::SwitchFeature(SwitchFeature {
                name: crate::version::REPLICATION_COMPRESSION.to_owned(),
                on,
            })
        };
        let mut state = ControllerState::default();
        let early = state.apply(switch(true));
        assert_eq!(early.verdict, Verdict::FeatureInactive);
        assert!(
            early.reason.contains("needs logical version 2"),
            "{}",
            early.reason
        );
        let mut state = at_version_2();
        let is_on = |state: &ControllerState| {
            state
                .versions
                .is_on(crate::version::REPLICATION_COMPRESSION)
        };
        assert!(!is_on(&state));
        assert_eq!(state.apply(switch(true)).verdict, Verdict::Done);
        assert!(is_on(&state) && is_on(&kept(&state)));
        assert_eq!(state.apply(switch(false)).verdict, Verdict::Done);
        assert!(!is_on(&state));
        for (name, verdict) in [
            (crate::version::VOLUME_REPLACEMENT, Verdict::FeatureInactive),
            ("volume", Verdict::FeatureNotFound),
        ] {
            let name = name.to_owned();
            let answer = state.apply(Command::SwitchFeature(SwitchFeature { name, on: false }));
            assert_eq!(answer.verdict, verdict);
        }
    }

    fn with_producers() -> ControllerState {
        let mut state = ControllerState::default();
        let features = vec![crate::version::IDEMPOTENT_PRODUCERS.to_owned()];
        let (from, to) = (1, 2);
        state.apply(Command::ActivateVersion(MoveVersion { from, to, features }));
        state
    }

    fn ask(state: &mut ControllerState, name: &str, asked_us: u64) -> Answer {
        let name = name.to_owned();
        state.apply(Command::NameProducer(NameProducer { name, asked_us }))
    }

    fn grant(answer: &Answer) -> (u64, u16) {
        let grant = answer.producer.expect("granted");
        (grant.producer_id, grant.epoch)
    }

    #[test]
    fn no_id_of_a_producer_is_given_out_twice() {
        let mut early = ControllerState::default();
        let take = |count| Command::TakeProducerIds { count };
        assert_eq!(early.apply(take(3)).verdict, Verdict::FeatureInactive);
        let mut state = with_producers();
        let first = grant(&state.apply(take(10)));
        let named = grant(&ask(&mut state, "a", 1));
        let mut state = kept(&state);
        let second = grant(&state.apply(take(10)));
        assert_eq!((first, named, second), ((1, 0), (11, 0), (12, 0)));
        assert_eq!(state.apply(take(u32::MAX)).verdict, Verdict::Done);
    }

    #[test]
    fn who_asks_for_a_name_again_gets_its_next_epoch_and_a_new_id_after_the_last() {
        let mut state = with_producers();
        let (id, _) = grant(&ask(&mut state, "a", 1));
        for epoch in 1..=imprint_proto::batch::MAX_PRODUCER_EPOCH {
            assert_eq!(grant(&ask(&mut state, "a", 1)), (id, epoch));
        }
        assert_eq!(grant(&ask(&mut state, "a", 1)), (id + 1, 0));
        assert_eq!(grant(&ask(&mut state, "b", 1)), (id + 2, 0));
        assert_eq!(kept(&state), state);
        assert_eq!(grant(&ask(&mut state, "b", 1)), (id + 2, 1));
        let producers = &kept(&state).producers;
        assert_eq!(producers.successor(id + 2, 0), Some(1));
        assert_eq!(producers.successor(id + 2, 1), None);
        assert_eq!(producers.successor(id + 3, 0), None, "it has no name");
    }

    #[test]
    fn a_name_makes_room_only_when_nobody_asked_for_it_lately() {
        use imprint_proto::limits::{MAX_PRODUCER_NAMES, PRODUCER_EXPIRY_US};
        let mut state = with_producers();
        for n in 0..MAX_PRODUCER_NAMES {
            ask(&mut state, &n.to_string(), n as u64);
        }
        let full = ask(&mut state, "new", PRODUCER_EXPIRY_US - 1);
        assert_eq!(
            (full.verdict, full.field.as_str()),
            (Verdict::Invalid, "name")
        );
        let (again, _) = grant(&ask(&mut state, "0", PRODUCER_EXPIRY_US));
        assert_eq!(again, 1, "a known name needs no room");
        grant(&ask(&mut state, "new", PRODUCER_EXPIRY_US + 1));
        // The one asked for longest ago is another's now.
        assert_eq!(grant(&ask(&mut state, "0", PRODUCER_EXPIRY_US)), (1, 2));
        assert_eq!(grant(&ask(&mut state, "1", 2 * PRODUCER_EXPIRY_US)).1, 0);
    }

    #[test]
    fn a_retired_volume_never_comes_back_and_one_new_one_does() {
        let mut state = ControllerState::default();
        state.apply(node(3, 3));
        assert_eq!(state.apply(replace(3, 3)).verdict, Verdict::FeatureInactive);

        let mut state = at_version_2();
        state.apply(create("t", 4, 3, 1));
        assert_eq!(state.apply(replace(9, 3)).verdict, Verdict::NodeNotFound);
        assert_eq!(state.apply(replace(3, 8)).verdict, Verdict::AlreadyExists);
        assert_eq!(state.apply(node(3, 30)).verdict, Verdict::AlreadyExists);
        assert_eq!(state.apply(replace(3, 3)).verdict, Verdict::Done);
        // The same command once more: its first effect is found.
        let retired = state.clone();
        assert_eq!(state.apply(replace(3, 3)).verdict, Verdict::Done);
        assert_eq!(state, retired);
        assert!(state.volumes.is_awaited(NodeId(3)));
        assert_eq!(kept(&state), state);

        assert_eq!(state.apply(node(3, 3)).verdict, Verdict::AlreadyExists);
        assert_eq!(state.apply(node(3, 30)).verdict, Verdict::Done);
        assert!(!state.volumes.is_awaited(NodeId(3)));
        assert_eq!(state.apply(node(3, 31)).verdict, Verdict::AlreadyExists);
        assert_eq!(state.apply(node(3, 3)).verdict, Verdict::AlreadyExists);
        let renewal = state.volumes.renewals()[&NodeId(3)];
        assert_eq!(renewal.storage_id, Some([30; 16]));
        assert_eq!(
            renewal.lost_below,
            GroupId(5),
            "what was made before may have been on it"
        );
        assert_eq!(kept(&state), state);
        // And lost again.
        assert_eq!(state.apply(replace(3, 30)).verdict, Verdict::Done);
        assert_eq!(state.apply(node(3, 30)).verdict, Verdict::AlreadyExists);
        assert_eq!(state.volumes.revision(), 3);
    }
}
