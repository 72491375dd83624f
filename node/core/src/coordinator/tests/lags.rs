//! The lag that the coordinator measures.

use super::*;

#[tokio::test(start_paused = true)]
async fn the_lag_is_shown_by_the_coordinator_alone() {
    let cluster = cluster(1).await;
    let core = cluster.core(1);
    core.call(send(batch(5)), &context())
        .await
        .expect("messages");
    assert_eq!(committed(&core, commit("", 0, 0, 2)).await, "");
    let shown = || {
        let page = |node| cluster.core(node).parts.shards.lags().into_iter();
        let messages = |node| {
            page(node)
                .flat_map(|lags| lags.to_vec())
                .map(|lag| lag.messages.value())
        };
        (1..=3)
            .map(|node| messages(node).sum())
            .collect::<Vec<u64>>()
    };
    let log = log_of_g(&cluster);
    for leader in [1, 3, 2] {
        log.set_leader(Some(leader));
        tokio::time::sleep(Duration::from_secs(11)).await;
        let mut expected = vec![0; 3];
        expected[leader as usize - 1] = 3;
        assert_eq!(shown(), expected);
    }
    let delete = v1::DeleteGroupRequest { group: "g".into() };
    core.call(delete, &context()).await.expect("deleted");
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert_eq!(shown(), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn the_lag_metric_equals_describe_where_no_offset_is_committed() {
    let cluster = cluster(3).await;
    let core = cluster.core(1);
    for partition in 0..3 {
        let request = v1::SendRequest {
            partition,
            ..send(batch(10))
        };
        core.call(request, &context()).await.expect("sent");
    }
    assert_eq!(committed(&core, commit("", 0, 0, 4)).await, "");
    tokio::time::sleep(Duration::from_secs(11)).await;

    let shards = (1..=3).flat_map(|node| cluster.core(node).parts.shards.lags());
    let mut exported: Vec<_> = shards
        .flat_map(|lags| lags.to_vec())
        .map(|lag| (lag.partition, lag.messages.if_exact()))
        .collect();
    exported.sort_unstable();
    assert_eq!(exported, [(0, Some(6)), (1, Some(10)), (2, Some(10))]);

    let request = v1::DescribeGroupRequest { group: "g".into() };
    let group = core.call(request, &context()).await.expect("described");
    let described = group
        .partitions
        .iter()
        .map(|p| (p.partition, p.lag_messages));
    assert_eq!(described.collect::<Vec<_>>(), exported);

    // The series stay while the partitions have no leader.
    for partition in &core.controller().topics[&group.partitions[0].topic].partitions {
        cluster.group(partition.partition_id).set_leader(None);
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    let shards = (1..=3).flat_map(|node| cluster.core(node).parts.shards.lags());
    let lags = shards.flat_map(|lags| lags.to_vec());
    assert_eq!(lags.map(|lag| lag.messages.value()).sum::<u64>(), 26);
}
