use super::{
    links::{CreateLink, DeleteLink, StoreCheckpoint, UpdateLink},
    offsets::*,
    settings::AcceptSettings,
    topics::*,
    *,
};
use crate::controller::{Command, UpdateTopic, mutation::Mutation, tests::node};

fn settings(pairs: &[(&str, &str)]) -> Settings {
    pairs
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect()
}

fn sync(starts: &[u64], pairs: &[(&str, &str)]) -> SyncMirror {
    SyncMirror {
        link: "l".into(),
        name: "t".into(),
        source_id: "id".into(),
        starts: starts.to_vec(),
        epoch: 7,
        settings: settings(pairs),
        settings_digest: 0,
        tombstone_ms: None,
        at_us: 1,
    }
}

/// With the mirror `t`, whose one partition starts at offset 5.
fn mirrored() -> (ControllerState, MirrorName) {
    let mut state = ControllerState::default();
    state.apply(node(1, 1));
    let spec = LinkSpec {
        topics: vec!["*".into()],
        ..LinkSpec::default()
    };
    CreateLink {
        name: "l".into(),
        spec,
        skipped_producer_ids: 1 << 40,
    }
    .apply(&mut state)
    .unwrap();
    sync(&[5], &[("retention_ms", "1000")])
        .apply(&mut state)
        .unwrap();
    let name = MirrorName::of(state.sections.mirrors.topics.first_key_value().unwrap());
    (state, name)
}

fn checkpoint(state: &mut ControllerState, name: &MirrorName, start: u64) {
    let topics = BTreeMap::from([(name.topic_id, vec![(0, start)])]);
    StoreCheckpoint {
        link: "l".into(),
        at_us: 2,
        topics,
    }
    .apply(state)
    .unwrap();
}

#[test]
fn a_star_stands_for_any_text() {
    for (pattern, name, other) in [
        ("a", "a", "ab"),
        ("a*", "a", "ba"),
        ("*-log", "a-log", "a-logs"),
        ("a*a", "aa", "a"),
        ("a*b*b*c", "a.b.b.c", "abc"),
    ] {
        assert!(
            matches(pattern, name) && !matches(pattern, other),
            "{pattern}"
        );
    }
}

#[test]
fn a_change_that_could_delete_waits_and_a_local_setting_stays() {
    let (mut state, name) = mirrored();
    let value = |state: &ControllerState, key| {
        state.topics["t"]
            .settings
            .get(key)
            .cloned()
            .unwrap_or_default()
    };
    sync(&[5], &[("retention_ms", "2000")])
        .apply(&mut state)
        .unwrap();
    assert_eq!(value(&state, "retention_ms"), "2000");

    let risky = [("retention_bytes", "1"), ("retention_ms", "10")];
    sync(&[5], &risky).apply(&mut state).unwrap();
    assert_eq!(
        (value(&state, "retention_ms"), state.pending_settings("t")),
        ("2000".into(), settings(&risky))
    );

    let set = settings(&[("retention_ms", "9000")]);
    state.apply(Command::UpdateTopic(UpdateTopic {
        name: "t".into(),
        set,
        unset: Vec::new(),
    }));
    AcceptSettings {
        mirrors: vec![name],
    }
    .apply(&mut state)
    .unwrap();
    assert_eq!(
        (
            value(&state, "retention_ms"),
            value(&state, "retention_bytes")
        ),
        ("9000".into(), "1".into())
    );
    sync(&[5], &[]).apply(&mut state).unwrap();
    assert_eq!(
        (
            value(&state, "retention_ms"),
            value(&state, "retention_bytes")
        ),
        ("9000".into(), String::new())
    );
}

#[test]
fn a_gap_is_skipped_only_while_copying() {
    let (mut state, name) = mirrored();
    let gap = |from, to| NoteGap {
        mirror: name.clone(),
        index: 0,
        from,
        to,
    };
    let limit = |state: &ControllerState| state.sections.mirrors.trim_limit(&state.topics["t"], 0);
    gap(6, 10).apply(&mut state).unwrap();
    gap(6, 10).apply(&mut state).unwrap();
    assert_eq!(
        (name.find(&state).unwrap().skipped_offsets, limit(&state)),
        (4, 10)
    );

    checkpoint(&mut state, &name, 12);
    gap(20, 30).apply(&mut state).unwrap();
    checkpoint(&mut state, &name, 30);
    assert_eq!(
        (name.find(&state).unwrap().state(), limit(&state)),
        (v1::MirrorState::Halted, 12)
    );

    ResumeMirrors {
        mirrors: vec![name.clone()],
        skip: true,
    }
    .apply(&mut state)
    .unwrap();
    gap(20, 30).apply(&mut state).unwrap();
    assert_eq!(
        (name.find(&state).unwrap().skipped_offsets, limit(&state)),
        (14, 30)
    );
    assert!(name.find(&state).unwrap().is_left_out);
    checkpoint(&mut state, &name, 30);
    assert!(!name.find(&state).unwrap().is_left_out);
}

#[test]
fn a_protected_mirror_skips_only_what_deletes_nothing_or_its_source_has_expired() {
    let skips = |is_inherited, is_copying: bool, from| {
        let (mut state, name) = mirrored();
        let protected = [("protected", "true")];
        if is_inherited {
            sync(&[5], &protected).apply(&mut state).unwrap();
        }
        state.apply(Command::UpdateTopic(UpdateTopic {
            name: "t".into(),
            set: settings(&protected),
            unset: Vec::new(),
        }));
        if !is_copying {
            checkpoint(&mut state, &name, 5);
        }
        let (mirror, index, to) = (name.clone(), 0, 10);
        NoteGap {
            mirror,
            index,
            from,
            to,
        }
        .apply(&mut state)
        .unwrap();
        let Some(halt) = name.find(&state).unwrap().halt.clone() else {
            return true;
        };
        assert!(halt.reason.contains("protected=true"), "{halt:?}");
        let mirror = name.clone();
        let skip = super::safeguards::SkipRecords {
            mirror,
            index,
            from,
            to,
        };
        let resume = ResumeMirrors {
            mirrors: vec![name],
            skip: true,
        };
        for refused in [skip.apply(&mut state), resume.apply(&mut state)] {
            assert_eq!(refused.unwrap_err().reason_name(), "TOPIC_PROTECTED");
        }
        false
    };
    assert!(skips(false, true, 5) && skips(true, true, 6));
    assert!(!skips(false, true, 6) && !skips(true, false, 6));
}

#[test]
fn a_protected_mirror_follows_what_it_may_and_regains_its_protection_with_the_source() {
    let (mut state, name) = mirrored();
    let on = ("protected", "true");
    let alter = |state: &mut ControllerState, pair| {
        let (name, set, unset) = ("t".into(), settings(&[pair]), Vec::new());
        state
            .apply(Command::UpdateTopic(UpdateTopic { name, set, unset }))
            .reason
    };
    let mut source = vec![
        ("retention_ms", "1000"),
        ("retention_in_kafka_bytes", "true"),
    ];
    alter(&mut state, ("retention_bytes", "1GiB"));
    source.push(on);
    sync(&[5], &source).apply(&mut state).unwrap();
    sync(&[5], &[("retention_ms", "2000"), on])
        .apply(&mut state)
        .unwrap();
    assert_eq!(state.topics["t"].settings["retention_ms"], "2000");
    assert_eq!(
        state.pending_settings("t"),
        settings(&[("retention_in_kafka_bytes", "")])
    );

    sync(&[5], &[("retention_ms", "2000")])
        .apply(&mut state)
        .unwrap();
    assert!(!name.find(&state).unwrap().has_protected_source());
    assert_eq!(alter(&mut state, ("protected", "false")), "");
    sync(&[5], &[("retention_ms", "2000"), on])
        .apply(&mut state)
        .unwrap();
    assert_eq!(state.topics["t"].settings["protected"], "true");

    assert_eq!(alter(&mut state, ("segment_bytes", "2MiB")), "");
    let promote = |mirror: &mut MirrorRecord| {
        mirror.promoted_us = Some(1);
        Ok(())
    };
    name.change(&mut state, promote).unwrap();
    assert!(alter(&mut state, ("segment_bytes", "1MiB")).contains("change of segment_bytes"));
}

#[test]
fn only_the_last_seal_promotes_and_a_doubt_voids_a_verification() {
    let (mut state, name) = mirrored();
    sync(&[5, 0], &[]).apply(&mut state).unwrap();
    let promote = |attempt| PromoteMirrors {
        mirrors: vec![(name.clone(), vec![9, 0])],
        attempt,
        needs_trust: true,
        at_us: 3,
    };
    let verified = |doubts| SaveVerified {
        mirror: name.clone(),
        doubts,
        verified: BTreeMap::new(),
        is_whole: true,
    };
    for attempt in [Some(1), Some(2)] {
        SealMirrors {
            mirrors: vec![name.clone()],
            attempt,
        }
        .apply(&mut state)
        .unwrap();
    }
    assert!(promote(1).apply(&mut state).is_err());
    DoubtMirror {
        mirror: name.clone(),
        halt: None,
    }
    .apply(&mut state)
    .unwrap();
    verified(0).apply(&mut state).unwrap();
    assert!(promote(2).apply(&mut state).is_err());
    assert!(DeleteLink { name: "l".into() }.apply(&mut state).is_err());
    assert!(
        state
            .sections
            .mirrors
            .check_writable(&state.topics["t"])
            .is_err()
    );

    verified(1).apply(&mut state).unwrap();
    promote(2).apply(&mut state).unwrap();
    assert!(
        state
            .sections
            .mirrors
            .check_writable(&state.topics["t"])
            .is_ok()
            && state.sections.mirrors.read_only.is_empty()
    );
    DeleteLink { name: "l".into() }.apply(&mut state).unwrap();
}

#[test]
fn a_deleted_mirror_comes_back_only_by_its_name() {
    let (mut state, _) = mirrored();
    let add = |pattern: &str| UpdateLink {
        name: "l".into(),
        add_topics: vec![pattern.into()],
        source: None,
        bytes_per_second: None,
    };
    state.apply(Command::DeleteTopic { name: "t".into() });
    add("t*").apply(&mut state).unwrap();
    assert!(sync(&[5], &[]).apply(&mut state).is_err() && !state.sections.mirrors.reserves("t"));
    add("t").apply(&mut state).unwrap();
    sync(&[5], &[]).apply(&mut state).unwrap();
    assert!(state.sections.mirrors.reserves("u") && !state.sections.mirrors.reserves("__u"));
}

#[test]
fn a_held_checkpoint_raises_floors_and_covers_nothing() {
    let (mut state, name) = mirrored();
    let awaited = |state: &ControllerState| state.sections.mirrors.links["l"].awaited.len();
    let hold = HoldCheckpoint {
        link: "l".into(),
        awaited: BTreeSet::from([name.topic_id]),
        floors: Floors::from([(name.topic_id, vec![(0, 8)])]),
    };
    hold.apply(&mut state).unwrap();
    let mirror = name.find(&state).unwrap();
    assert_eq!((mirror.partitions[0].floor, mirror.is_copying), (8, true));
    assert_eq!(awaited(&state), 1);
    checkpoint(&mut state, &name, 6);
    assert_eq!(name.find(&state).unwrap().partitions[0].floor, 8);
    assert_eq!(awaited(&state), 0);
}

#[test]
fn the_list_of_source_groups_is_bounded_and_keeps_a_move_that_its_proposer_has_not_seen() {
    let (mut state, name) = mirrored();
    let mut note = |group: &str, is_moved, knows_move| {
        let record = SourceGroupRecord {
            topics: BTreeMap::from([(name.topic_id, BTreeMap::new())]),
            is_moved,
            ..SourceGroupRecord::default()
        };
        let changes = vec![SourceGroupChange {
            group: group.into(),
            record,
            knows_move,
        }];
        let link = "l".into();
        NoteSourceGroups { link, changes }.apply(&mut state).ok()?;
        Some(state.sections.mirrors.links["l"].groups[group].is_moved)
    };
    assert_eq!(note("g", true, true), Some(true));
    assert_eq!(note("g", false, false), Some(true));
    assert_eq!(note("g", false, true), Some(false));
    assert_eq!(note(&"g".repeat(8 << 20), false, false), None);
}
