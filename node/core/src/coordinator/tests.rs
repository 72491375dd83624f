//! The calls about groups against a cluster in memory, under a clock that only moves when everybody waits.

mod expiry;
mod lags;

use super::super::{
    Core,
    fake::{FakeCluster, context},
    tests::{batch, commit_unchecked, create, recreate, send},
};
use crate::coordinator::driver;
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    consumer_groups::{GROUPS_TOPIC, classic::Identity, partition_of},
    controller::{Command, MoveVersion, members::RecoverFrom, mutation::Mutation},
};
use imprint_proto::v1::{self, position::At};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

const SESSION: Duration = Duration::from_secs(10);

/// Three nodes that keep groups, a topic `t` with that many partitions, and every node's coordinators at work.
async fn cluster(partitions: u32) -> Arc<FakeCluster> {
    let settings =
        imprint_node_base::config::Settings::from_pairs(&[("groups.forget_after", "1d")]).unwrap();
    let cluster = FakeCluster::start_with(3, &settings).await;
    create(&cluster, 1, "t", partitions, 3).await;
    activate(&cluster, 2, imprint_node_base::version::CONSUMER_GROUPS).await;
    for node in 1..=3 {
        tokio::spawn(driver::run(Arc::clone(&cluster.core(node).coordinator)));
    }
    cluster
}

/// Passes the check whether every member's binary runs that version: these have none.
async fn activate(cluster: &FakeCluster, version: u32, feature: &str) {
    let step = Command::ActivateVersion(MoveVersion {
        from: version - 1,
        to: version,
        features: vec![feature.to_owned()],
    });
    commit_unchecked(cluster, step.encode()).await;
}

async fn join(core: &Core, member: &str) -> v1::GroupAssignment {
    let request = v1::JoinGroupRequest {
        group: "g".into(),
        member_id: member.into(),
        topics: vec!["t".into()],
        ..v1::JoinGroupRequest::default()
    };
    core.call(request, &context()).await.expect("joined")
}

fn heartbeat(member: &str, of: &v1::GroupAssignment, wait: Duration) -> v1::GroupHeartbeatRequest {
    v1::GroupHeartbeatRequest {
        group: "g".into(),
        member_id: member.into(),
        generation: of.generation,
        owned: of.partitions.clone(),
        max_wait_ms: wait.as_millis() as u32,
    }
}

async fn beat(
    core: &Core,
    member: &str,
    of: &v1::GroupAssignment,
) -> Result<v1::GroupAssignment, Failure> {
    let request = heartbeat(member, of, SESSION / 3);
    core.call(request, &context()).await
}

fn partitions(assignment: &v1::GroupAssignment) -> Vec<u32> {
    assignment.partitions.iter().map(|p| p.partition).collect()
}

fn commit(
    member: &str,
    generation: u64,
    partition: u32,
    next_offset: u64,
) -> v1::CommitOffsetsRequest {
    v1::CommitOffsetsRequest {
        group: "g".into(),
        member_id: member.into(),
        generation,
        offsets: vec![v1::OffsetCommit {
            topic: "t".into(),
            partition,
            next_offset,
            metadata: format!("at {next_offset}"),
        }],
    }
}

/// The reason of one commit; empty when it was done.
async fn committed(core: &Core, request: v1::CommitOffsetsRequest) -> String {
    match core.call(request, &context()).await {
        Ok(answer) => answer.results[0].reason.clone(),
        Err(failure) => failure.reason.name().to_owned(),
    }
}

async fn fetched(core: &Core) -> Vec<(u32, u64)> {
    let request = v1::FetchOffsetsRequest {
        group: "g".into(),
        partitions: Vec::new(),
    };
    let answer = core.call(request, &context()).await.expect("a group");
    answer
        .offsets
        .iter()
        .map(|offset| (offset.partition, offset.next_offset))
        .collect()
}

async fn describe(core: &Core) -> v1::GroupDescription {
    let request = v1::DescribeGroupRequest { group: "g".into() };
    core.call(request, &context()).await.expect("a group")
}

/// The log that holds the state of `g`.
fn log_of_g(cluster: &FakeCluster) -> Arc<super::super::fake::FakeGroup> {
    let state = cluster.core(1).controller();
    let topic = &state.topics[GROUPS_TOPIC];
    let at = partition_of("g", topic.partitions.len());
    cluster.group(topic.partitions[at].partition_id)
}

#[tokio::test(start_paused = true)]
async fn only_a_confirmed_coordinator_calls_a_member_unknown() {
    let cluster = cluster(1).await;
    let joined = join(&cluster.core(1), "a").await;
    let log = log_of_g(&cluster);
    let node = log.leader().expect("a leader");
    let core = cluster.core(node);
    let member = Identity {
        member_id: "b".into(),
        instance_id: String::new(),
        generation: 1,
    };
    let refusals = async || {
        let classic = core
            .coordinator
            .classic_heartbeat("g", &member, &CallContext::node(SESSION))
            .await;
        let native = beat(&core, "b", &joined).await.map(drop);
        [classic, native].map(|result| result.expect_err("no member").reason)
    };
    assert_eq!(refusals().await, [Reason::UnknownMember; 2]);
    // Its last confirmation is recent, but `b` may have joined at a successor since.
    log.state.lock().lagging.insert(node);
    assert_eq!(refusals().await, [Reason::NotConfirmed; 2]);
    log.heal();
    assert_eq!(refusals().await, [Reason::UnknownMember; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_partition_changes_hands_once_its_owner_has_let_go() {
    let cluster = cluster(4).await;
    let first = join(&cluster.core(1), "a").await;
    assert_eq!(partitions(&first), [0, 1, 2, 3]);
    let second = join(&cluster.core(2), "b").await;
    assert_eq!((partitions(&second), second.more_to_come), (vec![], true));
    // The one who has them hears so at once.
    let told = beat(&cluster.core(3), "a", &first).await.expect("a member");
    assert_eq!(partitions(&told).len(), 2);
    assert!(told.generation > first.generation);
    let waits = tokio::spawn({
        let (core, second) = (cluster.core(3), second.clone());
        async move { beat(&core, "b", &second).await }
    });
    // As long as it still reads them, nobody else does.
    let still = v1::GroupAssignment {
        partitions: first.partitions.clone(),
        ..told.clone()
    };
    let waited = Instant::now();
    beat(&cluster.core(1), "a", &still).await.expect("a member");
    assert!(waited.elapsed() >= SESSION / 4, "it waited for news");
    assert!(partitions(&waits.await.expect("ended").expect("a member")).is_empty());
    let waits = tokio::spawn({
        let core = cluster.core(2);
        async move { beat(&core, "b", &second).await }
    });
    let asked = Instant::now();
    let now = heartbeat("a", &told, Duration::ZERO);
    cluster
        .core(1)
        .call(now, &context())
        .await
        .expect("a member");
    let got = waits.await.expect("ended").expect("a member");
    assert!(
        asked.elapsed() < Duration::from_millis(300),
        "{:?}",
        asked.elapsed()
    );
    let mut all = [partitions(&told), partitions(&got)].concat();
    all.sort_unstable();
    assert_eq!(all, [0, 1, 2, 3]);
    assert!(!got.more_to_come);
}

#[tokio::test(start_paused = true)]
async fn commits_follow_the_convention_and_the_owner() {
    let cluster = cluster(2).await;
    let (one, other) = (cluster.core(1), cluster.core(3));
    one.call(send(batch(10)), &context())
        .await
        .expect("ten messages");
    let a = join(&one, "a").await;
    let g = a.generation;
    for (next_offset, reason) in [
        (7, ""),
        (3, "COMMIT_BEHIND"),
        (9, ""),
        (10, ""),
        (10, ""),
        (11, "COMMIT_OUT_OF_RANGE"),
        (i64::MAX as u64, "COMMIT_OUT_OF_RANGE"),
        (u64::MAX, "COMMIT_OUT_OF_RANGE"),
    ] {
        let found = committed(&other, commit("a", g, 0, next_offset)).await;
        assert_eq!(found, reason, "{next_offset}");
    }
    let answer = other.call(commit("a", g, 0, 11), &context()).await;
    let refused = &answer.expect("per partition").results[0];
    assert_eq!((refused.start_offset, refused.end_offset), (0, 10));
    assert!(
        refused.error.contains("offsets[0]: next_offset: 11"),
        "{}",
        refused.error
    );
    // An empty partition: its beginning is all that there is.
    assert_eq!(committed(&one, commit("a", g, 1, 0)).await, "");
    assert_eq!(
        committed(&one, commit("a", g, 1, 1)).await,
        "COMMIT_OUT_OF_RANGE"
    );
    assert_eq!(
        committed(&one, commit("a", g, 2, 0)).await,
        "PARTITION_NOT_FOUND"
    );
    assert_eq!(
        committed(&one, commit("b", g, 0, 10)).await,
        "UNKNOWN_MEMBER"
    );
    assert_eq!(
        committed(&one, commit("", 0, 0, 10)).await,
        "PARTITION_OWNED"
    );
    assert_eq!(fetched(&other).await, [(0, 10), (1, 0)]);
    let none = v1::CommitOffsetsRequest {
        offsets: Vec::new(),
        ..commit("a", g, 0, 0)
    };
    let refused = one
        .call(none, &context())
        .await
        .expect_err("nothing to commit");
    assert_eq!(refused.field.expect("a field").0, "offsets");
    let unknown = v1::FetchOffsetsRequest {
        group: "nobody".into(),
        partitions: Vec::new(),
    };
    let failure = one
        .call(unknown, &context())
        .await
        .expect_err("no such group");
    assert_eq!(failure.reason, Reason::GroupNotFound);
}

#[tokio::test(start_paused = true)]
async fn silence_costs_the_share_and_a_new_coordinator_is_patient() {
    let cluster = cluster(4).await;
    let core = cluster.core(1);
    let a = join(&core, "a").await;
    let b = join(&core, "b").await;
    let a = beat(&core, "a", &a).await.expect("a member");
    let now = heartbeat("a", &a, Duration::ZERO);
    core.call(now, &context()).await.expect("a member");
    let mut b = beat(&core, "b", &b).await.expect("a member");
    // `a` falls silent; shortly before its session ends, another node takes over and gives it a fresh one.
    let silent = Instant::now();
    let log = log_of_g(&cluster);
    let new = log.leader().expect("a leader") % 3 + 1;
    while silent.elapsed() < SESSION - Duration::from_secs(2) {
        b = beat(&core, "b", &b).await.expect("a member");
    }
    log.set_leader(Some(new));
    let taken_over = Instant::now();
    while partitions(&b).len() < 4 {
        b = beat(&core, "b", &b).await.expect("a member");
        let of_a = describe(&core)
            .await
            .members
            .iter()
            .any(|m| m.member_id == "a");
        assert!(of_a || taken_over.elapsed() >= SESSION);
        assert!(taken_over.elapsed() < SESSION * 2, "it never got the rest");
    }
    assert!(taken_over.elapsed() >= SESSION);
    assert_eq!(describe(&core).await.coordinator_node, new);
    let failure = beat(&core, "a", &a).await.expect_err("expired");
    assert_eq!(failure.reason, Reason::UnknownMember);
}

/// A node sees this order whenever it replays the controller's log across a forced recovery.
#[tokio::test(start_paused = true)]
async fn sessions_expire_in_a_partition_that_a_recovery_restarted() {
    let cluster = cluster(1).await;
    let core = cluster.core(1);
    join(&core, "a").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    activate(&cluster, 3, imprint_node_base::version::MEMBERSHIP).await;
    let recover = RecoverFrom {
        node_id: 1,
        replicas: Default::default(),
        last_partition_id: 0,
        last_replica_id: 0,
    };
    let before = log_of_g(&cluster).id;
    commit_unchecked(&cluster, recover.to_command()).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_ne!(log_of_g(&cluster).id, before);
    let b = join(&core, "b").await;
    assert_eq!(committed(&core, commit("b", b.generation, 0, 0)).await, "");
    assert_eq!(describe(&core).await.members.len(), 1);
    tokio::time::sleep(SESSION * 2).await;
    assert_eq!(describe(&core).await.members, []);
    assert!(core.parts.shards.lags().iter().any(|lags| !lags.is_empty()));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_replays_its_log_shows_no_earlier_state() {
    let cluster = cluster(1).await;
    let core = cluster.core(1);
    let a = join(&core, "a").await;
    assert_eq!(committed(&core, commit("a", a.generation, 0, 0)).await, "");
    let log = log_of_g(&cluster);
    let follower = log.leader().expect("a leader") % 3 + 1;
    let shards = Arc::clone(&cluster.core(follower).parts.shards);
    let shard = shards.of(imprint_proto::ids::GroupId(log.id));
    let members = || shard.read(|state| state.groups()["g"].member_count());
    let shown = || shard.read(imprint_node_state::replicated::StateMachine::snapshot);
    let (before, batches) = (shown(), log.state.lock().batches.len());
    for replayed in 1..batches {
        log.begin_replay(follower, replayed);
        assert_eq!(shown(), before, "after {replayed} of {batches} batches");
    }
    assert!(batches > 1);
    join(&core, "b").await;
    assert_eq!(members(), 1);
    log.heal();
    assert_eq!(members(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_idle_group_expires_only_while_the_controller_answers() {
    let cluster = cluster(1).await;
    let core = cluster.core(1);
    // It is stamped in 1970.
    assert_eq!(committed(&core, commit("", 0, 0, 0)).await, "");
    let log = imprint_proto::ids::GroupId(log_of_g(&cluster).id);
    let groups = || core.parts.shards.of(log).read(|state| state.groups().len());
    for (controller, left) in [(None, 1), (Some(1), 0)] {
        cluster.group(0).set_leader(controller);
        for node in (1..=3).filter(|_| controller.is_some()) {
            cluster
                .core(node)
                .router
                .confirm()
                .await
                .expect("confirmed");
        }
        tokio::time::sleep(Duration::from_secs(200)).await;
        assert_eq!(groups(), left);
    }
}

#[tokio::test(start_paused = true)]
async fn a_nodes_list_of_groups_waits_for_an_election_and_fails_without_one() {
    let cluster = cluster(1).await;
    let core = cluster.core(1);
    assert_eq!(committed(&core, commit("", 0, 0, 0)).await, "");
    let list = async || {
        let mut names = Vec::new();
        let visit = |name: &str, _: &_| names.push(name.to_owned());
        let context = CallContext::node(SESSION);
        let visited = core.coordinator.visit_groups(&context, visit).await;
        visited.map(|()| names).map_err(|failure| failure.reason)
    };
    let log = log_of_g(&cluster);
    log.set_leader(None);
    assert_eq!(list().await, Err(Reason::NoLeader));
    for (leader, listed) in [(1, vec!["g".to_owned()]), (2, Vec::new())] {
        log.set_leader(None);
        let election = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            log.set_leader(Some(leader));
        };
        assert_eq!(tokio::join!(list(), election).0, Ok(listed));
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_that_waits_outlives_its_coordinator() {
    let cluster = cluster(2).await;
    let core = cluster.core(1);
    let a = join(&core, "a").await;
    let log = log_of_g(&cluster);
    let waits = tokio::spawn({
        let (core, a) = (Arc::clone(&core), a.clone());
        async move { beat(&core, "a", &a).await }
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    log.set_leader(Some(log.leader().expect("a leader") % 3 + 1));
    join(&cluster.core(2), "b").await;
    let told = waits.await.expect("ended").expect("a member");
    assert_eq!(
        partitions(&told).len(),
        1,
        "what the new coordinator has decided"
    );
}

#[tokio::test(start_paused = true)]
async fn topics_that_go_take_their_offsets_with_them() {
    let cluster = cluster(2).await;
    let core = cluster.core(1);
    core.call(send(batch(3)), &context())
        .await
        .expect("messages");
    let a = join(&core, "a").await;
    assert_eq!(committed(&core, commit("a", a.generation, 0, 3)).await, "");
    let delete = v1::DeleteTopicRequest { name: "t".into() };
    core.call(delete, &context()).await.expect("deleted");
    assert!(describe(&core).await.partitions.is_empty());
    let without = beat(&core, "a", &a).await.expect("a member");
    assert!(partitions(&without).is_empty());
    create(&cluster, 2, "t", 3, 3).await;
    let anew = beat(&core, "a", &without).await.expect("a member");
    assert_eq!(partitions(&anew), [0, 1, 2]);
    assert_ne!(anew.partitions[0].topic_id, a.partitions[0].topic_id);
    assert_eq!(fetched(&core).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_re_created_topic_has_no_offsets_before_the_group_learns_of_it() {
    let cluster = cluster(1).await;
    let core = cluster.core(1);
    core.call(send(batch(3)), &context()).await.expect("sent");
    let a = join(&core, "a").await;
    assert_eq!(committed(&core, commit("a", a.generation, 0, 3)).await, "");
    let log = log_of_g(&cluster);
    let leader = log.leader();
    log.set_leader(None);
    recreate(&cluster, 3).await;
    log.set_leader(leader);
    assert_eq!(fetched(&core).await, []);
}

#[tokio::test(start_paused = true)]
async fn seeks_lists_and_deletes() {
    let cluster = cluster(1).await;
    let core = cluster.core(2);
    core.call(send(batch(5)), &context())
        .await
        .expect("messages");
    core.call(send(batch(5)), &context())
        .await
        .expect("messages");
    // From outside of the group, which this makes.
    assert_eq!(committed(&core, commit("", 0, 0, 8)).await, "");
    let seek = |at: At, dry_run| v1::SeekGroupRequest {
        group: "g".into(),
        topic: "t".into(),
        to: Some(v1::Position { at: Some(at) }),
        dry_run,
        ..v1::SeekGroupRequest::default()
    };
    for (at, dry_run, to, reason) in [
        (At::Offset(2), true, 2, ""),
        (At::Offset(11), false, 0, "OFFSET_OUT_OF_RANGE"),
        (At::Last(1), false, 9, ""),
        (At::TimestampUs(1_000_005), false, 5, ""),
    ] {
        let before = fetched(&core).await;
        let answer = core
            .call(seek(at, dry_run), &context())
            .await
            .expect("a group");
        let result = &answer.results[0];
        assert_eq!(result.reason, reason);
        assert_eq!(result.previous_offset, Some(before[0].1));
        if reason.is_empty() {
            assert_eq!(result.next_offset, to);
        }
        let after = if dry_run || !reason.is_empty() {
            before
        } else {
            vec![(0, to)]
        };
        assert_eq!(fetched(&core).await, after);
    }
    let group = describe(&core).await;
    let partition = &group.partitions[0];
    assert_eq!(
        (partition.end_offset, partition.lag_messages),
        (10, Some(5))
    );
    assert!(partition.lag_ms.is_some() && partition.owner.is_empty());

    let a = join(&core, "a").await;
    let answer = core
        .call(seek(At::First(true), true), &context())
        .await
        .expect("a group");
    assert_eq!(answer.results[0].reason, "PARTITION_OWNED");
    let delete = || v1::DeleteGroupRequest { group: "g".into() };
    let refused = core
        .call(delete(), &context())
        .await
        .expect_err("it has members");
    assert_eq!(refused.reason, Reason::GroupHasMembers);
    let leave = v1::LeaveGroupRequest {
        group: "g".into(),
        member_id: "a".into(),
    };
    core.call(leave.clone(), &context()).await.expect("left");
    core.call(leave, &context()).await.expect("left before");
    assert_eq!(
        committed(&core, commit("a", a.generation, 0, 9)).await,
        "UNKNOWN_MEMBER"
    );

    for name in ["a1", "b2", "c3"] {
        let mut request = commit("", 0, 0, 1);
        request.group = name.into();
        assert_eq!(committed(&core, request).await, "");
    }
    let (mut names, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = v1::ListGroupsRequest {
            page_size: 3,
            page_token,
        };
        let page = core.call(request, &context()).await.expect("a page");
        names.extend(page.groups.into_iter().map(|group| group.group));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    assert_eq!(names, ["a1", "b2", "c3", "g"]);
    core.call(delete(), &context()).await.expect("deleted");
    let failure = core.call(delete(), &context()).await.expect_err("gone");
    assert_eq!(failure.reason, Reason::GroupNotFound);
}

#[tokio::test(start_paused = true)]
async fn a_shift_whose_answer_is_lost_moves_the_offset_once() {
    let cluster = cluster(1).await;
    let core = cluster.core(2);
    core.call(send(batch(50)), &context()).await.unwrap();
    assert_eq!(committed(&core, commit("", 0, 0, 5)).await, "");
    log_of_g(&cluster).set_leader(Some(3));
    cluster.lose_answers_of.lock().insert(3);
    let shift = v1::SeekGroupRequest {
        group: "g".into(),
        topic: "t".into(),
        shift: Some(1),
        ..v1::SeekGroupRequest::default()
    };
    core.call(shift, &context()).await.unwrap_err();
    cluster.lose_answers_of.lock().clear();
    assert_eq!(fetched(&core).await, [(0, 6)]);
}

#[tokio::test(start_paused = true)]
async fn clients_leave_the_groups_topic_alone() {
    let cluster = cluster(1).await;
    let core = cluster.core(1);
    join(&core, "a").await;
    let listed = |include_internal| {
        let core = Arc::clone(&core);
        async move {
            let request = v1::ListTopicsRequest {
                include_internal,
                ..v1::ListTopicsRequest::default()
            };
            let answer = core.call(request, &context()).await.expect("topics");
            answer
                .topics
                .into_iter()
                .map(|topic| topic.name)
                .collect::<Vec<_>>()
        }
    };
    assert_eq!(listed(false).await, ["t"]);
    assert_eq!(listed(true).await, [GROUPS_TOPIC, "t"]);
    let request = v1::SendRequest {
        topic: GROUPS_TOPIC.into(),
        ..send(batch(1))
    };
    let refused = core.call(request, &context()).await.expect_err("internal");
    assert_eq!(refused.reason, Reason::InternalTopic);
    let name = GROUPS_TOPIC.to_owned();
    let refused = core.call(v1::DeleteTopicRequest { name }, &context()).await;
    assert_eq!(refused.expect_err("internal").reason, Reason::InternalTopic);
    let request = v1::CreateTopicRequest {
        name: GROUPS_TOPIC.into(),
        partitions: 1,
        ..v1::CreateTopicRequest::default()
    };
    let refused = core.call(request, &context()).await.expect_err("no name");
    assert_eq!(refused.reason, Reason::InvalidArgument);
}

#[tokio::test(start_paused = true)]
async fn seven_restarts_without_leaving_end_in_one_member_with_everything() {
    let cluster = cluster(4).await;
    let mut last = String::new();
    for restart in 1..=7 {
        last = format!("r{restart}");
        join(&cluster.core(restart % 3 + 1), &last).await;
    }
    let core = cluster.core(1);
    let mut told = v1::GroupAssignment::default();
    let began = Instant::now();
    while partitions(&told).len() < 4 {
        assert!(began.elapsed() < SESSION * 2, "{told:?}");
        told = beat(&core, &last, &told).await.expect("a member");
    }
    assert_eq!(describe(&core).await.members.len(), 1);
}
