use super::usage::{RecordUsage, ReplicaSize, SizeReport, Usage};
use super::*;
use crate::controller::{
    Command, CreateTopic, MoveVersion, UpdateTopic, Verdict,
    assignment::CreateAssignedTopic,
    maintenance::AddPartitions,
    moves::StartMoves,
    restore::topic::BeginTopicRestore,
    tests::{create, node},
};
use crate::version::{FEATURES, LATEST};
use imprint_proto::v1::{self, Figure, Missing};
use std::collections::HashMap;

/// Three nodes at the latest version.
fn cluster() -> ControllerState {
    let mut state = ControllerState::default();
    for id in 1..=3 {
        state.apply(node(id, 7));
    }
    for from in state.versions.active()..LATEST {
        let features = FEATURES.iter().filter(|one| one.since == from + 1);
        state.apply(Command::ActivateVersion(MoveVersion {
            from,
            to: from + 1,
            features: features.map(|one| one.name.to_owned()).collect(),
        }));
    }
    state
}

/// From words such as `a=1 b=2`.
fn pairs<T: FromIterator<(String, String)>>(words: &str) -> T {
    let pairs = words.split(' ').filter_map(|word| word.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

fn tenant(prefix: &str) -> v1::Tenant {
    v1::Tenant {
        prefix: prefix.to_owned(),
        ..Default::default()
    }
}

fn set(state: &mut ControllerState, tenant: v1::Tenant) -> Result<Bytes, Failure> {
    edit(state, tenant, None)
}

fn edit(
    state: &mut ControllerState,
    tenant: v1::Tenant,
    expected_revision: Option<u64>,
) -> Result<Bytes, Failure> {
    let (spec, sizes) = (TenantSpec::try_from(tenant)?, BTreeMap::new());
    SetTenant {
        spec,
        sizes,
        expected_revision,
    }
    .apply(state)
}

fn new_topic(name: &str, settings: &str) -> CreateTopic {
    CreateTopic {
        name: name.to_owned(),
        partitions: 1,
        replication: 3,
        settings: pairs(settings),
        token: [1; 16],
    }
}

fn grow(state: &mut ControllerState, topic: &str, total: u32) -> Result<Bytes, Failure> {
    let add = AddPartitions {
        topic: topic.to_owned(),
        topic_id: state.topics[topic].topic_id,
        total,
    };
    add.apply(state)
}

#[track_caller]
fn assert_limited(result: Result<Bytes, Failure>, says: &str) {
    let failure = result.expect_err(says);
    assert_eq!(failure.subreason(), Some(Subreason::TenantLimit));
    assert!(failure.message.contains(says), "{failure}");
}

#[test]
fn a_topic_has_at_most_one_tenant() {
    let mut state = cluster();
    for prefix in ["a.", "a-", "b", "a."] {
        set(&mut state, tenant(prefix)).expect(prefix);
    }
    for prefix in ["a", "a.x", "bb"] {
        let failure = set(&mut state, tenant(prefix)).expect_err(prefix);
        assert!(failure.message.contains("overlaps tenant"), "{failure}");
    }
    for (topic, expected) in [
        ("a.x", Some("a.")),
        ("a-", Some("a-")),
        ("b", Some("b")),
        ("a", None),
        ("ab", None),
        ("c", None),
        ("@groups", None),
    ] {
        let found = state.sections.tenants.of(topic);
        assert_eq!(found.map(|it| it.spec.prefix.as_str()), expected);
    }
}

#[test]
fn an_edit_of_an_older_revision_is_refused_unless_it_is_a_retry() {
    let mut state = cluster();
    let limited = |most| v1::Tenant {
        max_partitions: Some(most),
        ..tenant("a.")
    };
    edit(&mut state, limited(1), Some(0)).expect("it is new");
    edit(&mut state, limited(1), Some(0)).expect("a retry");
    let lost = edit(&mut state, limited(2), Some(0)).expect_err("it exists");
    assert_eq!(lost.reason, Reason::Stale);
    let read = Some(state.sections.tenants.revision_of("a."));
    edit(&mut state, limited(2), read).expect("it is current");
    let prefix = "a.".to_owned();
    DeleteTenant { prefix }.apply(&mut state).expect("deleted");
    for most in 3..6 {
        let lost = edit(&mut state, limited(9), read).expect_err("it has changed");
        assert_eq!(lost.reason, Reason::Stale);
        set(&mut state, limited(most)).expect("set");
    }
}

#[test]
fn a_definition_is_canonical_and_a_mistake_names_its_field() {
    let with = |defaults: &str, allowed: &str| v1::Tenant {
        default_settings: pairs(defaults),
        allowed_settings: pairs(allowed),
        ..tenant("a.")
    };
    let given = with("retention.ms=24h retention.bytes=10B", "retention.ms=..1w");
    let spec = TenantSpec::try_from(given).expect("valid");
    let canonical = with("retention_ms=1d retention_bytes=10B", "retention_ms=..7d");
    assert_eq!(spec.to_wire(), canonical);
    assert_eq!(TenantSpec::try_from(canonical), Ok(spec));
    let empty = v1::Tenant {
        max_bytes: Some(0),
        ..tenant("a.")
    };
    let long = v1::Tenant {
        allowed_settings: HashMap::from([("tiered".to_owned(), "true|".repeat(60))]),
        ..tenant("a.")
    };
    for (given, field) in [
        (tenant(""), "prefix"),
        (tenant("a.*"), "prefix"),
        (empty, "max_bytes"),
        (long, "allowed_settings"),
        (with("color=red", ""), "default_settings.color"),
        (with("", "color=red"), "allowed_settings.color"),
        (with("retention_ms=7", ""), "default_settings.retention_ms"),
        (
            with("", "transactions=true"),
            "allowed_settings.transactions",
        ),
        (
            with("", "retention.ms=1d retention_ms=2d"),
            "allowed_settings.retention_ms",
        ),
        (
            with("retention_ms=8d", "retention_ms=..7d"),
            "default_settings.retention_ms",
        ),
    ] {
        let failure = TenantSpec::try_from(given).expect_err(field);
        assert_eq!(failure.field.expect("a field").0, field);
    }
}

#[test]
fn the_limit_on_partitions_holds_for_every_command_and_spares_retries() {
    let mut state = cluster();
    let limited = |most| v1::Tenant {
        max_partitions: Some(most),
        ..tenant("a.")
    };
    set(&mut state, limited(3)).expect("set");
    assert_eq!(state.apply(create("a.t", 2, 0, 1)).verdict, Verdict::Done);
    assert_eq!(state.apply(create("a_t", 9, 0, 2)).verdict, Verdict::Done);
    let (before, says) = (state.clone(), "beyond its max_partitions of 3");
    let refused = state.apply(create("a.u", 2, 0, 3));
    assert_eq!(refused.verdict, Verdict::TenantLimit);
    assert_limited(grow(&mut state, "a.t", 4), says);
    let assigned = CreateAssignedTopic {
        create: new_topic("a.u", ""),
        assignments: vec![vec![1], vec![2]],
    };
    assert_eq!(assigned.apply(&mut state), Ok(refused.encode()));
    let restore = BeginTopicRestore {
        source: "backup".into(),
        name: "a.u".into(),
        replication: 3,
        settings: Settings::new(),
        partitions: vec![(0, 0); 2],
    };
    assert_limited(restore.apply(&mut state), says);
    assert_eq!(state, before);

    grow(&mut state, "a.t", 3).expect("it fits");
    set(&mut state, limited(1)).expect("lowered");
    grow(&mut state, "a.t", 3).expect("a retry");
    assert_eq!(state.apply(create("a.t", 2, 0, 1)).verdict, Verdict::Done);
    let name = "a.t".to_owned();
    let deleted = state.apply(Command::DeleteTopic { name });
    assert_eq!(deleted.verdict, Verdict::Done);
    assert_eq!(state.apply(create("a.u", 1, 0, 3)).verdict, Verdict::Done);
}

#[test]
fn replicas_may_rise_towards_the_minimum_but_not_fall_below_it() {
    let mut state = cluster();
    state.apply(create("a.old", 1, 1, 1));
    let strict = v1::Tenant {
        min_replication: 3,
        ..tenant("a.")
    };
    set(&mut state, strict).expect("set");
    let refused = state.apply(create("a.new", 1, 2, 2));
    assert_eq!(refused.verdict, Verdict::TenantLimit);
    assert_eq!(state.apply(create("a.new", 1, 3, 2)).verdict, Verdict::Done);
    assert_limited(grow(&mut state, "a.old", 2), "needs at least 3");
    let mut resize = |topic: &str| {
        let id = state.topics[topic].partitions[0].partition_id;
        let start = StartMoves {
            targets: BTreeMap::from([(id, vec![1, 2])]),
            ..Default::default()
        };
        start.apply(&mut state)
    };
    resize("a.old").expect("one more replica");
    assert_limited(resize("a.new"), "replication factor 2");
}

#[test]
fn more_replicas_must_fit_into_max_bytes_unless_the_tenant_needs_them() {
    let with = |replicas, max_bytes, min_replication| {
        let mut state = cluster();
        state.apply(create("a.t", 2, replicas, 1));
        let limited = v1::Tenant {
            max_bytes: Some(max_bytes),
            min_replication,
            ..tenant("a.")
        };
        set(&mut state, limited).expect("set");
        let sizes = BTreeMap::from([("a.".to_owned(), BTreeMap::from([(1, 100), (2, 100)]))]);
        RecordUsage { sizes }.apply(&mut state).expect("recorded");
        state
    };
    let to = |nodes: &[u64]| StartMoves {
        targets: BTreeMap::from([(1, nodes.to_vec()), (2, nodes.to_vec())]),
        ..Default::default()
    };
    let mut state = with(1, 599, 0);
    let before = state.clone();
    let says = "from 200 to about 600 bytes, beyond its max_bytes of 599";
    assert_limited(to(&[1, 2, 3]).apply(&mut state), says);
    assert_eq!(state, before);
    to(&[1, 2]).apply(&mut state).expect("it fits");

    let mut full = with(1, 1, 2);
    assert_limited(to(&[1, 2, 3]).apply(&mut full), "max_bytes of 1:");
    to(&[3]).apply(&mut full).expect("the same factor");
    to(&[1, 2]).apply(&mut full).expect("the minimum");

    let mut full = with(3, 1, 0);
    to(&[1]).apply(&mut full).expect("fewer replicas");
    to(&[1, 2, 3]).apply(&mut full).expect("that is cancelled");
}

#[test]
fn settings_must_be_allowed_unless_they_were_there_before() {
    let mut state = cluster();
    state.apply(Command::CreateTopic(new_topic("a.old", "retention_ms=30d")));
    let strict = v1::Tenant {
        allowed_settings: pairs("retention_ms=1h..7d"),
        ..tenant("a.")
    };
    set(&mut state, strict).expect("set");
    let spec = state.sections.tenants.by_prefix["a."].spec.clone();
    assert_eq!(
        spec.violations(&state.topics["a.old"]),
        ["topic \"a.old\" has retention_ms=30d, and tenant \"a.\" allows only 1h..7d"]
    );
    for (settings, verdict) in [
        ("", Verdict::TenantLimit),
        ("retention_ms=8d", Verdict::TenantLimit),
        ("retention_ms=7d", Verdict::Done),
    ] {
        let answer = state.apply(Command::CreateTopic(new_topic("a.new", settings)));
        assert_eq!(answer.verdict, verdict, "{settings}");
    }
    for (name, set, unset, verdict) in [
        ("a.new", "retention_ms=8d", None, Verdict::TenantLimit),
        ("a.new", "", Some("retention_ms"), Verdict::TenantLimit),
        ("a.old", "segment_ms=1h", None, Verdict::Done),
        ("a.old", "retention_ms=31d", None, Verdict::TenantLimit),
        ("a.old", "retention_ms=14d", None, Verdict::Done),
    ] {
        let answer = state.apply(Command::UpdateTopic(UpdateTopic {
            name: name.to_owned(),
            set: pairs(set),
            unset: Vec::from_iter(unset.map(str::to_owned)),
        }));
        assert_eq!(answer.verdict, verdict, "{name} {set} {unset:?}");
    }
}

/// One node's replica of partition 1.
fn report(is_leader: bool, disk_bytes: u64, bucket_bytes: u64) -> SizeReport {
    let size = ReplicaSize {
        is_leader,
        disk_bytes,
        bucket_bytes,
    };
    SizeReport {
        replicas: BTreeMap::from([(1, size)]),
    }
}

/// One round of the controller's leader for the tenant `a.`. Returns its total, and whether that was recorded.
fn measure(state: &mut ControllerState, reports: &[SizeReport]) -> (Figure, bool) {
    let usage = Usage::of(state, "a.", reports);
    let is_due = usage.outdates(&state.sections.tenants.by_prefix["a."]);
    if is_due {
        let sizes = BTreeMap::from([("a.".to_owned(), usage.sizes())]);
        RecordUsage { sizes }.apply(state).expect("recorded");
    }
    (usage.total(), is_due)
}

#[test]
fn a_full_tenant_stays_full_without_reports_and_after_a_restart() {
    let mut state = cluster();
    state.apply(create("a.t", 1, 3, 1));
    let limited = v1::Tenant {
        max_bytes: Some(1000),
        ..tenant("a.")
    };
    set(&mut state, limited).expect("set");
    let unknown = Figure::unknown(Missing::Unavailable);
    assert_eq!(measure(&mut state, &[]), (unknown, false));
    for (disk, bucket, total, is_recorded, expected) in [
        (10, 0, 30, false, TenantState::Ok),
        (260, 0, 780, true, TenantState::Ok),
        (266, 1, 799, false, TenantState::Ok),
        (266, 2, 800, true, TenantState::NearlyFull),
        (333, 0, 999, true, TenantState::NearlyFull),
        (300, 100, 1000, true, TenantState::Full),
    ] {
        let reports = [report(false, 5000, 0), report(true, disk, bucket)];
        let found = measure(&mut state, &reports);
        assert_eq!(found, (Figure::exact(total), is_recorded));
        assert_eq!(state.sections.tenants.by_prefix["a."].state(), expected);
    }
    let mut state = ControllerState::from_record(state.to_record()).expect("a snapshot");
    let last_known = Figure::at_least(1000, Missing::Unavailable);
    for reports in [vec![], vec![report(false, 0, 0)]] {
        assert_eq!(measure(&mut state, &reports), (last_known, false));
    }
    let tenant = &state.sections.tenants.by_prefix["a."];
    assert_eq!(tenant.state(), TenantState::Full);
    let refused = tenant.refusal("a.t");
    assert_eq!(refused.subreason(), Some(Subreason::TenantFull));
    assert!(!refused.is_safe_to_retry() && !refused.message.contains("1000"));

    let name = "a.t".to_owned();
    state.apply(Command::DeleteTopic { name });
    assert_eq!(measure(&mut state, &[]), (Figure::exact(0), true));
    assert_eq!(
        state.sections.tenants.by_prefix["a."].state(),
        TenantState::Ok
    );
}
