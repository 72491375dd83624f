//! Topics, descriptions, text, and stopping.

use super::*;
use imprint_node_state::backend::Replicas;
use imprint_proto::ids::GroupId;

#[tokio::test(start_paused = true)]
async fn topics_are_created_listed_and_deleted() {
    let cluster = FakeCluster::start(3).await;
    for name in ["c", "a", "b"] {
        create(&cluster, 2, name, 2, 0).await;
    }
    let core = cluster.core(3);
    let mut names = Vec::new();
    let mut request = v1::ListTopicsRequest {
        page_size: 2,
        ..Default::default()
    };
    loop {
        let page = core.call(request.clone(), &context()).await.expect("page");
        names.extend(page.topics.into_iter().map(|topic| topic.name));
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    assert_eq!(names, ["a", "b", "c"]);
    let again = v1::CreateTopicRequest {
        name: "a".into(),
        partitions: 1,
        ..Default::default()
    };
    let failure = core.call(again, &context()).await.expect_err("exists");
    assert_eq!(failure.reason, Reason::TopicExists);
    let delete = v1::DeleteTopicRequest { name: "a".into() };
    core.call(delete.clone(), &context())
        .await
        .expect("deleted");
    let failure = core.call(delete, &context()).await.expect_err("gone");
    assert_eq!(failure.reason, Reason::TopicNotFound);
    let bad = v1::CreateTopicRequest {
        name: "x/y".into(),
        partitions: 1,
        ..Default::default()
    };
    let failure = core.call(bad, &context()).await.expect_err("bad name");
    assert_eq!(failure.field.expect("field").0, "name");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.nodes[0].core_groups(), BTreeSet::from([1, 2, 5, 6]));
}

/// It may not have heard yet what there is.
#[tokio::test(start_paused = true)]
async fn a_node_that_has_just_started_lists_nothing_rather_than_no_topics() {
    let cluster = FakeCluster::start(3).await;
    cluster.down.lock().extend([1, 2]);
    let (core, request) = (cluster.core(3), v1::ListTopicsRequest::default());
    let listed = core.call(request.clone(), &short(3_000)).await;
    listed.expect_err("no leader tells what there is");
    cluster.down.lock().clear();
    let listed = core.call(request.clone(), &context()).await;
    assert!(listed.expect("it has caught up").topics.is_empty());
    cluster.down.lock().extend([1, 2]);
    let listed = core.call(request, &short(3_000)).await;
    listed.expect("what it has known is worth telling");
}

#[tokio::test(start_paused = true)]
async fn a_lost_answer_does_not_make_a_created_topic_an_error() {
    let cluster = FakeCluster::start(3).await;
    cluster.lose_answers_of.lock().insert(1);
    let healing = Arc::clone(&cluster);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(300)).await;
        healing.lose_answers_of.lock().clear();
    });
    create(&cluster, 2, "t", 1, 3).await;
}

#[tokio::test(start_paused = true)]
async fn replicas_are_described_and_compared() {
    let cluster = with_topic().await;
    cluster
        .core(1)
        .call(send(batch(3)), &context())
        .await
        .expect("sent");
    let request = v1::DescribePartitionsRequest {
        topic: "t".into(),
        ..Default::default()
    };
    let described = cluster.core(2).call(request.clone(), &context()).await;
    let partition = described.expect("described").partitions.remove(0);
    assert_eq!((partition.partition_id, partition.leader_node), (1, 1));
    assert!(
        partition
            .replicas
            .iter()
            .all(|r| r.reachable && r.commit_offset == 3)
    );
    let all = v1::VerifyRequest::default();
    let verified = cluster
        .core(3)
        .call(all.clone(), &context())
        .await
        .expect("verified");
    assert!(verified.partitions[0].equal, "{:?}", verified.partitions[0]);
    assert_eq!(verified.partitions[0].compared_to_offset, 3);
    cluster.down.lock().insert(2);
    let verified = cluster
        .core(3)
        .call(all, &context())
        .await
        .expect("answered");
    assert!(!verified.partitions[0].equal);
    assert!(verified.partitions[0].problem.contains("node 2"));
    let described = cluster.core(1).call(request, &context()).await;
    let replicas = described.expect("described").partitions.remove(0).replicas;
    assert_eq!(replicas.iter().filter(|r| r.reachable).count(), 2);
    let status = cluster.core(1).status("default");
    assert!(!status.ready);
    assert_eq!(status.not_ready_reason, "no heartbeat from node 2");
}

#[tokio::test(start_paused = true)]
async fn text_goes_the_same_way() {
    let cluster = with_topic().await;
    let message = |text: &str| v1::TextMessage {
        text: text.into(),
        headers: [("k".to_string(), text.to_string())].into(),
        ..Default::default()
    };
    let request = v1::SendTextRequest {
        topic: "t".into(),
        partition: 0,
        messages: vec![message("one"), message("two"), message("three")],
        exact_partition: false,
    };
    cluster
        .core(2)
        .call(request, &context())
        .await
        .expect("sent");
    let request = v1::PollTextRequest {
        topic: "t".into(),
        position: Some(v1::Position {
            at: Some(At::Offset(1)),
        }),
        max_messages: 1,
        ..Default::default()
    };
    let answer = cluster
        .core(3)
        .call(request, &context())
        .await
        .expect("polled");
    assert_eq!(answer.next_offset, 2);
    let record = &answer.records[0];
    assert_eq!(
        (record.offset, record.text.as_str(), record.binary),
        (1, "two", false)
    );
    assert_eq!(record.headers["k"], "two");
    let empty = v1::SendTextRequest {
        topic: "t".into(),
        ..Default::default()
    };
    let failure = cluster
        .core(2)
        .call(empty, &context())
        .await
        .expect_err("no messages");
    assert_eq!(failure.reason, Reason::InvalidArgument);
}

/// Closed for a repair, it may not open at once; nothing in the controller's state changes with that.
#[tokio::test(start_paused = true)]
async fn a_replica_that_was_closed_and_did_not_open_is_opened_again() {
    let cluster = with_topic().await;
    let node = &cluster.nodes[1];
    let all = node.core_groups();
    assert!(!all.is_empty());
    for group in &all {
        node.remove(GroupId(*group), false)
            .await
            .expect("it closes");
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(node.core_groups(), all);
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_changes_does_not_put_off_the_next_attempt_to_open_a_replica() {
    let cluster = FakeCluster::start(3).await;
    cluster.failing_disks.lock().insert(3);
    let creating = Arc::clone(&cluster);
    tokio::spawn(async move { create(&creating, 1, "t", 1, 3).await });
    let core = cluster.core(1);
    while core.controller().topics.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for days in 1..=8 {
        let request = v1::UpdateTopicRequest {
            name: "t".into(),
            set: [("retention_ms".into(), format!("{days}d"))].into(),
            ..Default::default()
        };
        core.call(request, &context()).await.expect("set");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(cluster.nodes[2].open_groups().is_empty());
    cluster.failing_disks.lock().clear();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.nodes[2].open_groups().len(), 1);
}
