use super::*;
use imprint_mirror::{LogEnd, LogEnds, SourceTopic, Survey};
use imprint_node_base::finding::Kind;

fn log_ends(offsets: &[Option<u64>]) -> LogEnds {
    let end = |offset: &Option<u64>| {
        offset.map(|offset| LogEnd {
            offset,
            replicas: 2,
            in_sync: 1,
        })
    };
    LogEnds::from([("t".to_owned(), offsets.iter().map(end).collect())])
}

/// What a promotion does if the source shows 100 records of each of two partitions.
fn ruling(log_ends: &LogEnds, ignore: &[&str]) -> Result<Option<String>, Failure> {
    let request = v1::PromoteMirrorsRequest {
        ignore: ignore.iter().map(|code| (*code).to_owned()).collect(),
        ..Default::default()
    };
    let mut survey = Survey::default();
    let topic = SourceTopic {
        id: String::new(),
        logs: vec![Some(0..100); 2],
        epoch: 0,
        configs: None,
    };
    survey.topics.insert("t".to_owned(), topic);
    let (state, report) = (ControllerState::default(), MirrorReport::default());
    let mirrors = [MirrorName {
        name: "t".to_owned(),
        topic_id: 1,
    }];
    let case = Case {
        source: Some(SourceFacts {
            survey: &survey,
            others: &[],
            log_ends,
            groups: &[],
        }),
        ..Case::new(Ask::Promote(&request), &state, ("old", &mirrors), &report)
    };
    case.ask.check()?;
    judge(&case, &Here::default()).ruling()
}

#[test]
fn a_promotion_waits_for_hidden_records_and_refuses_an_unknown_end() {
    assert_eq!(
        ruling(&log_ends(&[Some(100), Some(99)]), &[]).unwrap(),
        None
    );
    assert_eq!(ruling(&LogEnds::new(), &[]).unwrap(), None);
    let hidden = log_ends(&[Some(100), Some(150)]);
    let waits = ruling(&hidden, &[]).unwrap().unwrap();
    assert!(
        waits.contains("50 record(s) of t/1 from offset 100")
            && waits.ends_with("--ignore hidden-records ignores that"),
        "{waits}"
    );
    for unknown in [log_ends(&[Some(100), None]), log_ends(&[Some(100)])] {
        assert!(
            ruling(&unknown, &[])
                .unwrap_err()
                .message
                .contains("log of t/1")
        );
        assert_eq!(ruling(&unknown, &["hidden-records"]).unwrap(), None);
    }
    assert_eq!(ruling(&hidden, &["hidden-records"]).unwrap(), None);
    assert!(
        ruling(&hidden, &["suspect"])
            .unwrap_err()
            .message
            .contains("none of")
    );
}

#[test]
fn a_failover_stops_for_offsets_that_stalled_before_the_source_was_lost_and_without_a_look() {
    use crate::mirrors::LinkNotes;
    use imprint_node_state::controller::mirrors::LinkRecord;
    use prost::Message;
    const MINUTE_MS: u64 = 60_000;
    let mut state = ControllerState::default();
    let all = std::sync::Arc::make_mut(&mut state.sections.mirrors);
    all.links.insert("old".to_owned(), LinkRecord::default());
    let mirror = MirrorRecord {
        link: "old".to_owned(),
        ..Default::default()
    };
    all.topics.insert("t".to_owned(), mirror);
    let mirrors = unpromoted(&state, "old");
    let request = v1::FailOverMirrorsRequest::default();
    // The group offsets are an hour old.
    let here = Here {
        now_us: 60 * MINUTE_MS * 1000,
        ..Here::default()
    };
    let stops = |seen_minutes_ago: Option<u64>| {
        let look = v1::SwitchVerdict {
            source_age_ms: seen_minutes_ago.map(|minutes| minutes * MINUTE_MS),
            ..Default::default()
        };
        let notes = LinkNotes {
            seen: look.encode_to_vec().into(),
            ..Default::default()
        };
        let mut report = MirrorReport::default();
        report.links.insert("old".to_owned(), notes);
        let case = Case::new(Ask::Failover(&request), &state, ("old", &mirrors), &report);
        let mut findings = offsets::not_stored(&case, &here);
        seen::recall(&case, &here, &mut findings);
        let stops = findings.into_iter().flat_map(|one| one.0.stops);
        Vec::from_iter(stops.map(|stop| stop.flag))
    };
    assert!(stops(Some(60)).is_empty());
    assert_eq!(stops(Some(5)), ["--ignore offsets-unknown"]);
    assert_eq!(stops(None), ["--ignore source-unseen"]);
}

#[test]
fn the_status_names_only_what_stays_hidden_or_unknown_for_two_rounds() {
    let is_named = |before: Option<Option<u64>>, now| {
        let before = before.map(|end| log_ends(&[Some(100), end]));
        let lasting = seen::lasting(before.as_ref(), &log_ends(&[Some(100), now]));
        !matches!(ruling(&lasting, &[]), Ok(None))
    };
    assert!(is_named(Some(Some(120)), Some(150)) && is_named(Some(None), None));
    assert!(!is_named(Some(Some(90)), Some(150)) && !is_named(None, Some(150)));
    assert!(!is_named(Some(Some(100)), None) && !is_named(Some(None), Some(150)));
}

/// Whether a step that has this flag, and no other, passes a finding.
fn passes(finding: &Finding, step: Step, flag: Flag) -> bool {
    let given = |own: Flag, value: &str| Vec::from_iter((flag == own).then(|| value.to_owned()));
    let moving = v1::MoveGroupRequest {
        overwrite: flag == Flag::Overwrite,
        ignore: given(Flag::Ignore, &finding.0.code),
        ..Default::default()
    };
    let promotion = v1::PromoteMirrorsRequest {
        abandon_groups: given(Flag::AbandonGroup, "n*"),
        abandon_topics: given(Flag::AbandonTopic, "n*"),
        accept_aborted: flag == Flag::AcceptAborted,
        keep_groups: given(Flag::KeepGroup, "n*"),
        ignore: moving.ignore.clone(),
        ..Default::default()
    };
    let failover = v1::FailOverMirrorsRequest {
        force: flag == Flag::Force,
        keep_groups: promotion.keep_groups.clone(),
        ignore: moving.ignore.clone(),
        ..Default::default()
    };
    let ask = match step {
        Step::MoveGroup => Ask::Move(&moving),
        Step::Promote => Ask::Promote(&promotion),
        _ => Ask::Failover(&failover),
    };
    let (state, report) = (ControllerState::default(), MirrorReport::default());
    let case = Case {
        found: std::slice::from_ref(finding),
        ..Case::new(ask, &state, ("old", &[]), &report)
    };
    judge(&case, &Here::default()).ruling().is_ok()
}

#[test]
fn each_code_stops_the_steps_of_its_row_and_yields_only_to_its_flag() {
    use Flag::{AbandonGroup, AbandonTopic, AcceptAborted, Force, Ignore, KeepGroup, Overwrite};
    let flags = [
        AbandonGroup,
        AbandonTopic,
        AcceptAborted,
        Force,
        Ignore,
        KeepGroup,
        Overwrite,
    ];
    for &code in Code::ALL {
        let warning = Finding::new(code, (Subject::Topic, "name"), Effect::Loses, String::new());
        let steps = code.stops().iter().map(|(step, _)| *step);
        let finding = steps.fold(warning.clone(), Finding::refuses);
        for step in [Step::MoveGroup, Step::Promote, Step::Failover] {
            let own = code.flag(step);
            assert_eq!(
                passes(&finding, step, Flag::None),
                own.is_none(),
                "{code:?}"
            );
            for flag in flags {
                // A group that stays at the source needs no position here.
                let is_abandoned =
                    (own, flag, step) == (Some(KeepGroup), AbandonGroup, Step::Promote);
                let expected = own.is_none_or(|own| own == flag) || is_abandoned;
                assert_eq!(
                    passes(&finding, step, flag),
                    expected,
                    "{code:?}, {step:?}, {flag:?}"
                );
                assert!(
                    own.is_none() || !passes(&warning.clone().always_refuses(step), step, flag)
                );
            }
        }
    }
}

#[test]
fn the_released_codes_stay() {
    let released = "aborted-transaction behind configs deleted deleted-here excess fenced \
        following further-here halted hidden-offsets hidden-records hidden-topics key-order \
        lag left-out link members members-here no-mirror-yet not-copied \
        not-followed not-reached offsets-ahead offsets-unknown offsets-wait open-transaction outdated-rights \
        own-position pending-policy pending-setting queue-settings refused-trim sealed source-unseen \
        still-written suspect unprotected unwritable used-here";
    assert!(released.split(' ').all(|name| Code::named(name).is_some()));
    let of_switch = Code::ALL
        .iter()
        .filter(|code| matches!(code.kind(), Kind::Switch(_)));
    assert!(of_switch.is_sorted_by_key(|code| code.name()));
    assert_eq!(
        [Step::MoveGroup, Step::Promote].map(|step| Code::ignorable(step).join(" ")),
        [
            "halted hidden-offsets queue-settings suspect",
            "hidden-records hidden-topics queue-settings schemas"
        ]
    );
}
