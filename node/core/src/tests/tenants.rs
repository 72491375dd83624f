//! A tenant's limit in bytes, on the paths that write.

use super::*;
use imprint_node_base::failure::Subreason;
use imprint_proto::batch::ProducerStamp;

/// The topic `t` of [`with_topic`] belongs to this tenant.
pub(super) async fn set_limit(cluster: &FakeCluster, max_bytes: u64) -> Vec<String> {
    let request = v1::SetTenantRequest {
        tenant: Some(v1::Tenant {
            prefix: "t".into(),
            max_bytes: Some(max_bytes),
            ..Default::default()
        }),
        ..Default::default()
    };
    let response = cluster.core(2).call(request, &context()).await;
    response.expect("set").warnings
}

async fn usage(cluster: &FakeCluster) -> (v1::Figure, v1::TenantState) {
    let request = v1::ListTenantsRequest::default();
    let response = cluster.core(2).call(request, &context()).await;
    let usage = response.expect("listed").tenants.remove(0);
    (usage.bytes.expect("a figure"), usage.state())
}

async fn measure(cluster: &FakeCluster) {
    let recorded = cluster.core(1).admin.record_usage().await;
    recorded.expect("recorded");
}

async fn write(
    cluster: &FakeCluster,
    node: u64,
    request: v1::SendRequest,
) -> Result<v1::SendResponse, Failure> {
    cluster.core(node).call(request, &context()).await
}

fn stamped(first_sequence: u32) -> v1::SendRequest {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    builder.push(Message::default()).expect("fits");
    let stamp = ProducerStamp {
        producer_id: 1,
        epoch: 0,
        first_sequence,
    };
    send(builder.build_stamped(stamp).expect("a batch").into_bytes())
}

#[track_caller]
pub(super) fn assert_full<T: std::fmt::Debug>(result: Result<T, Failure>) {
    let failure = result.expect_err("the tenant is full");
    assert_eq!(failure.subreason(), Some(Subreason::TenantFull));
    assert_eq!(failure.retry_after, None);
}

#[tokio::test(start_paused = true)]
async fn a_full_tenant_takes_no_writes_until_it_is_trimmed_and_others_go_on() {
    let cluster = with_topic().await;
    activate_latest_version(&cluster).await;
    create(&cluster, 1, "other", 1, 3).await;
    let limit = 2 * 3 * batch(1).len() as u64;
    assert!(set_limit(&cluster, limit).await.is_empty());
    for _ in 0..2 {
        write(&cluster, 2, send(batch(1))).await.expect("it fits");
        measure(&cluster).await;
    }
    let full = (v1::Figure::exact(limit), v1::TenantState::Full);
    assert_eq!(usage(&cluster).await, full);
    for node in 1..=3 {
        assert_full(write(&cluster, node, send(batch(1))).await);
    }
    // Restores and mirrors ask here before each append.
    let core = cluster.core(1);
    let found = crate::partition_in(&core.controller(), "t", 0).expect("it exists");
    let replica = core.node.replica(found.group()).expect("open");
    assert_full(core.disks.pace_filling(&found.topic, &*replica).await);

    let elsewhere = v1::SendRequest {
        topic: "other".into(),
        ..send(batch(1))
    };
    write(&cluster, 2, elsewhere).await.expect("no tenant");
    let read = core.call(poll(At::First(true)), &context()).await;
    assert_eq!(offsets(read.expect("read").batches), [0, 1]);
    let trim = v1::TrimPartitionRequest {
        topic: "t".into(),
        before: Some(v1::Position {
            at: Some(At::Offset(1)),
        }),
        ..Default::default()
    };
    core.call(trim, &context()).await.expect("trimmed");
    measure(&cluster).await;
    write(&cluster, 2, send(batch(1))).await.expect("it fits");
}

#[tokio::test(start_paused = true)]
async fn a_limit_below_the_use_holds_at_once_and_a_retry_is_still_acknowledged() {
    let cluster = with_topic().await;
    activate_latest_version(&cluster).await;
    write(&cluster, 2, stamped(0)).await.expect("stored");
    let warnings = set_limit(&cluster, 1).await;
    assert!(warnings[0].contains("is full"), "{warnings:?}");
    assert_full(write(&cluster, 2, stamped(1)).await);
    let retry = write(&cluster, 2, stamped(0)).await.expect("a duplicate");
    assert_eq!((retry.duplicate, retry.base_offset), (true, 0));
    set_limit(&cluster, 1 << 20).await;
    let next = write(&cluster, 2, stamped(1)).await.expect("stored");
    assert_eq!((next.duplicate, next.base_offset), (false, 1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_does_not_lower_the_usage() {
    let cluster = with_topic().await;
    activate_latest_version(&cluster).await;
    write(&cluster, 1, send(batch(1))).await.expect("stored");
    let limit = 3 * batch(1).len() as u64;
    set_limit(&cluster, limit).await;
    cluster.down.lock().insert(3);
    measure(&cluster).await;
    let exact = v1::Figure::exact(limit);
    assert_eq!(usage(&cluster).await, (exact, v1::TenantState::Full));
    cluster.group(1).set_leader(Some(3));
    measure(&cluster).await;
    let last_known = v1::Figure::at_least(limit, v1::Missing::Unavailable);
    assert_eq!(usage(&cluster).await, (last_known, v1::TenantState::Full));
}

#[tokio::test(start_paused = true)]
async fn without_the_controller_a_node_goes_by_its_own_count() {
    let cluster = with_topic().await;
    activate_latest_version(&cluster).await;
    set_limit(&cluster, 2 * 3 * batch(1).len() as u64).await;
    let (core, controller) = (cluster.core(1), cluster.group(CONTROLLER.0));
    controller.set_leader(None);
    for _ in 0..2 {
        write(&cluster, 1, send(batch(1))).await.expect("it fits");
        core.admin.note_overruns().await;
    }
    assert_full(write(&cluster, 1, send(batch(1))).await);

    controller.set_leader(Some(1));
    core.admin.note_overruns().await;
    assert!(core.node.overrun_tenants.read().is_empty());
    measure(&cluster).await;
    assert_full(write(&cluster, 1, send(batch(1))).await);
}
