//! Where an erasure writes tombstones.

use super::*;
use crate::KeyQuery;
use imprint_node_state::controller::erasures::ErasedKey;

/// The compacted topic `t`, led by node 1, has a value of the key `k` at offset 0.
async fn with_value() -> Arc<FakeCluster> {
    let cluster = FakeCluster::start(3).await;
    activate_latest_version(&cluster).await;
    let request = v1::CreateTopicRequest {
        name: "t".into(),
        partitions: 1,
        replication: 3,
        settings: [("cleanup_policy".into(), "compact".into())].into(),
    };
    let created = cluster.core(1).call(request, &context()).await;
    created.expect("created");
    write(&cluster, "k").await.expect("stored");
    cluster
}

async fn write(cluster: &FakeCluster, key: &str) -> Result<v1::SendResponse, Failure> {
    let request = v1::SendTextRequest {
        topic: "t".into(),
        messages: vec![v1::TextMessage {
            key: key.into(),
            text: "value".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    cluster.core(1).call(request, &context()).await
}

async fn erase(cluster: &FakeCluster) -> Result<v1::Erasure, Failure> {
    let request = v1::EraseKeyRequest {
        topic: "t".into(),
        key: Bytes::from_static(b"k"),
        ..Default::default()
    };
    let begun = cluster.core(2).call(request, &context()).await?;
    Ok(begun.erasure.expect("an erasure"))
}

async fn states(cluster: &FakeCluster) -> Vec<v1::ErasureState> {
    let request = v1::ListErasuresRequest {
        topic: "t".into(),
        id: 0,
    };
    let listed = cluster.core(1).call(request, &context()).await;
    let erasures = listed.expect("listed").erasures;
    Vec::from_iter(erasures.iter().map(v1::Erasure::state))
}

fn batches(cluster: &FakeCluster) -> usize {
    cluster.group(1).state.lock().batches.len()
}

#[tokio::test(start_paused = true)]
async fn a_delayed_tombstone_passes_other_keys_but_no_later_value_of_its_own() {
    let cluster = with_value().await;
    let (core, context) = (cluster.core(1), context());
    let delayed = KeyQuery {
        topic: "t".into(),
        topic_id: 0,
        partition: 0,
        key: ErasedKey::new(0, [&b"k"[..]]),
        below: 1,
        within: None,
    };
    write(&cluster, "other").await.expect("stored");
    let (expected, next) = (2, 3);
    cluster.group(1).state.lock().fail_next = Some(ProposeError::OffsetMismatch { expected, next });
    let searched = core.admin.search_forwarded(&delayed, &context).await;
    assert!(searched.expect("the second try succeeds").has_tombstone);

    write(&cluster, "k").await.expect("stored");
    let searched = core.admin.search_forwarded(&delayed, &context).await;
    let failure = searched.expect_err("refused");
    assert_eq!(failure.reason, Reason::Stale);
    assert!(failure.message.contains("stop the key's writer"));
    assert_eq!(batches(&cluster), 4);
}

#[tokio::test(start_paused = true)]
async fn a_search_that_does_not_end_writes_nothing_and_a_repeat_begins_the_erasure() {
    let cluster = with_value().await;
    cluster.group(1).state.lock().hanging.insert(1);
    let failure = erase(&cluster).await.expect_err("not searched");
    assert!(failure.message.contains("--timeout"), "{failure:?}");
    assert_eq!((batches(&cluster), states(&cluster).await), (1, vec![]));
    cluster.group(1).state.lock().hanging.clear();
    assert_eq!(erase(&cluster).await.expect("begun").tombstones, 1);
}

#[tokio::test(start_paused = true)]
async fn a_full_tenant_can_erase() {
    let cluster = with_value().await;
    tenants::set_limit(&cluster, 1).await;
    tenants::assert_full(write(&cluster, "k").await);
    assert_eq!(erase(&cluster).await.expect("begun").tombstones, 1);
}
