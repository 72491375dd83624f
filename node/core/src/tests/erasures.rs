//! Where an erasure writes tombstones, and when it stops.

use super::*;
use crate::KeySearch;
use imprint_proto::{
    batch::{BatchHeader, STAND_IN_ORIGIN_US},
    compaction::empty_batch_like,
};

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
        topic_id: 0,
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

fn stand_in_for(lost: &StampedBatch) -> StampedBatch {
    let like = BatchHeader {
        partition_id: 1,
        base_offset: lost.base_offset(),
        base_timestamp: lost.base_timestamp(),
        origin_timestamp: STAND_IN_ORIGIN_US,
        ..BatchHeader::default()
    };
    empty_batch_like(&like, 1)
}

fn batches(cluster: &FakeCluster) -> usize {
    cluster.group(1).state.lock().batches.len()
}

#[tokio::test(start_paused = true)]
async fn a_delayed_tombstone_passes_other_keys_but_no_later_value_of_its_own() {
    let cluster = with_value().await;
    let (core, context) = (cluster.core(1), context());
    let delayed = KeySearch {
        topic: "t".into(),
        topic_id: 0,
        partition: 0,
        key: Bytes::from_static(b"k"),
        below: 1,
    };
    write(&cluster, "other").await.expect("stored");
    let (expected, next) = (2, 3);
    cluster.group(1).state.lock().fail_next = Some(ProposeError::OffsetMismatch { expected, next });
    let searched = core.admin.search_forwarded(&delayed, &context).await;
    assert_eq!(searched.expect("the second try succeeds").end, 3);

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

#[tokio::test(start_paused = true)]
async fn an_erasure_stops_if_its_tombstone_is_given_up_or_its_offset_is_used_again() {
    for is_truncated in [false, true] {
        let cluster = with_value().await;
        erase(&cluster).await.expect("begun");
        cluster.core(1).admin.advance_erasures().await;
        assert_eq!(states(&cluster).await, [v1::ErasureState::Running]);
        {
            let group = cluster.group(1);
            let mut log = group.state.lock();
            if is_truncated {
                log.epoch += 1;
                let later = (log.epoch, 1);
                log.epochs.push(later);
            } else {
                log.batches[1] = stand_in_for(&log.batches[1]);
            }
        }
        cluster.core(1).admin.advance_erasures().await;
        assert_eq!(states(&cluster).await, [v1::ErasureState::Stopped]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_gets_a_tombstone_since_it_may_be_filled() {
    let cluster = with_value().await;
    {
        let group = cluster.group(1);
        let mut log = group.state.lock();
        log.batches[0] = stand_in_for(&log.batches[0]);
    }
    assert_eq!(erase(&cluster).await.expect("begun").tombstones, 1);
}

#[tokio::test(start_paused = true)]
async fn a_topic_whose_compaction_is_off_is_told_to_turn_it_on() {
    let cluster = with_value().await;
    let request = v1::UpdateTopicRequest {
        name: "t".into(),
        set: [("compaction".into(), "false".into())].into(),
        ..Default::default()
    };
    let updated = cluster.core(1).call(request, &context()).await;
    updated.expect("updated");
    let failure = erase(&cluster).await.expect_err("refused");
    assert!(failure.message.contains("compaction=true"), "{failure:?}");
}
