//! Deleting a topic only if it is empty.

use super::*;
use imprint_node_state::controller::{
    TopicRecord,
    mutation::Mutation,
    pruning::{DeleteMarkedTopic, MarkTopic},
};
use std::sync::atomic::Ordering;

async fn with_empty_topic() -> (Arc<FakeCluster>, Arc<TopicRecord>) {
    let cluster = with_topic().await;
    activate_latest_version(&cluster).await;
    let topic = Arc::clone(&cluster.core(2).controller().topics["t"]);
    (cluster, topic)
}

#[tokio::test(start_paused = true)]
async fn a_write_after_the_proof_of_emptiness_keeps_the_topic() {
    let (cluster, topic) = with_empty_topic().await;
    let (core, topic_id) = (cluster.core(2), topic.topic_id);
    let mark = MarkTopic {
        name: "t".into(),
        topic_id,
    };
    core.control.mutate(mark, &context()).await.expect("marked");
    assert_eq!(core.admin.is_empty(&topic, &context()).await, Ok(true));

    core.call(send(batch(1)), &context()).await.expect("sent");
    let delete = DeleteMarkedTopic {
        name: "t".into(),
        topic_id,
        mark: 1,
    };
    let refused = core.control.mutate(delete, &context()).await;
    assert_eq!(refused.expect_err("unmarked").reason, Reason::Stale);
    let refused = core.admin.delete_if_empty(&topic, &context()).await;
    assert_eq!(refused.expect_err("has a message").reason, Reason::Stale);
    assert!(!core.controller().may_prune(&topic));
}

#[tokio::test(start_paused = true)]
async fn a_topic_is_deleted_only_when_every_replica_says_that_it_is_empty() {
    let (cluster, topic) = with_empty_topic().await;
    let core = cluster.core(2);
    cluster.down.lock().insert(3);
    assert!(core.admin.is_empty(&topic, &context()).await.is_err());
    let unproven = core.admin.delete_if_empty(&topic, &context()).await;
    assert!(unproven.is_err() && core.controller().topics.contains_key("t"));

    cluster.down.lock().clear();
    let deleted = core.admin.delete_if_empty(&topic, &context()).await;
    deleted.expect("deleted");
    assert!(core.controller().topic_was_deleted("t", topic.topic_id));
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_takes_no_write_while_it_may_have_forgotten_a_mark() {
    let (cluster, topic) = with_empty_topic().await;
    let (core, controller) = (cluster.core(1), cluster.group(CONTROLLER.0));
    let mark = MarkTopic {
        name: "t".into(),
        topic_id: topic.topic_id,
    };
    // As after a restart: the mark is in the log of node 1, and is not applied there.
    controller.state.lock().lagging.insert(1);
    commit_unchecked(&cluster, mark.to_command()).await;
    core.router.knows_topics.store(false, Ordering::Release);
    assert!(!core.controller().may_prune(&topic));
    let refused = core.call(send(batch(1)), &context()).await;
    assert!(refused.is_err() && cluster.group(1).state.lock().batches.is_empty());

    controller.heal();
    assert!(core.controller().may_prune(&topic));
    core.call(send(batch(1)), &context()).await.expect("sent");
    assert!(!core.controller().may_prune(&topic));
}
