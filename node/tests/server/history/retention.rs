//! With `compact,delete`, retention removes history files as it does segments.

use super::{compaction::values, *};
use imprint_corpus::eventually;
use imprint_node_state::retention::mirrored::KafkaCountRecord;
use imprint_proto::envelope::decode_checked_prefix;

impl Cluster {
    /// Waits until every replica starts at `start`, and has no file of an earlier row.
    pub(super) async fn wait_for_start(&self, start: u64) {
        for node in NODES {
            let journal = self.journal(node).await;
            eventually!("the replica has dropped the expired files", {
                let manifest = journal.manifest();
                let files = std::fs::read_dir(journal.history_dir()).unwrap().count();
                let has_only_rows = files == 2 + 2 * manifest.rows.len();
                journal.log_start() == start && has_only_rows
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_drops_compacted_files_by_size_and_by_age_and_compaction_goes_on() {
    let (mut cluster, mut table) = (Cluster::new().await, BTreeMap::new());
    let policy = [
        ("cleanup_policy", "compact,delete"),
        ("min_compaction_lag_ms", "0"),
    ];
    cluster.alter(&policy).await;
    // Each round leaves a file that is too large to be merged with another.
    for round in 0..2 {
        let keys = 40 * round..40 * round + 40;
        cluster
            .put(&mut table, &values(keys.start..keys.start + 3, 0))
            .await;
        cluster.put(&mut table, &values(keys, 1)).await;
        cluster.compact().await;
    }
    cluster.wait_for_only(&table).await;
    let leader = cluster.partition().await.leader_node;
    let rows = cluster.journal(leader).await.manifest().rows.clone();
    let [first, second] = &rows[..] else {
        panic!("{rows:?}");
    };
    assert_eq!((first.records, second.records, second.to), (40, 40, 86));

    let limit = second.segment.bytes.to_string();
    cluster.alter(&[("retention_bytes", &limit)]).await;
    cluster.wait_for_start(second.from).await;
    table.retain(|_, (offset, ..)| *offset >= second.from as i64);
    cluster.wait_for_only(&table).await;

    cluster.alter(&[("retention_ms", "1000")]).await;
    cluster.wait_for_start(second.to).await;
    cluster.alter(&[("retention_ms", "86400000")]).await;
    table.clear();
    for round in 0..2 {
        cluster.put(&mut table, &values(0..3, round)).await;
    }
    cluster.compact().await;
    cluster.wait_for_only(&table).await;
    cluster.stop(&NODES).await;
}

impl Cluster {
    /// The offset up to which the file of `node` has counted without a gap.
    async fn counted_end(&self, node: u64) -> u64 {
        let path = self.journal(node).await.dir().join("kafka-bytes");
        let (mut bytes, mut ends) = (
            bytes::Bytes::from(std::fs::read(path).unwrap_or_default()),
            BTreeMap::new(),
        );
        while let Ok((record, rest)) = decode_checked_prefix::<KafkaCountRecord>(bytes) {
            ends.insert(record.count.base_offset, record.count.next);
            bytes = rest;
        }
        std::iter::successors(Some(0), |base| ends.get(base).copied())
            .last()
            .unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kafkas_bytes_are_counted_once_for_all_replicas_and_starts() {
    let mut cluster = Cluster::new().await;
    cluster.set_bucket();
    cluster
        .alter(&[
            ("retention_in_kafka_bytes", "true"),
            ("retention_bytes", "100000000"),
        ])
        .await;
    for round in 0..2 {
        cluster.write_transactions(round).await;
    }
    for node in NODES {
        eventually!(
            "all is counted",
            cluster.counted_end(node).await == cluster.partition().await.end_offset
        )
        .await;
    }
    let before = cluster.tier_all().await;
    let rows = cluster
        .journal(before.leader_node)
        .await
        .manifest()
        .rows
        .clone();
    assert!(rows.len() >= 4, "{rows:?}");

    // A former follower leads after a start, and can read no batch.
    cluster.stop(&NODES).await;
    for object in super::tiering::objects(&cluster.bucket()) {
        std::fs::remove_file(object).unwrap();
    }
    let followers = Vec::from_iter(NODES.into_iter().filter(|node| *node != before.leader_node));
    cluster.start(&followers).await;
    let leader = cluster.partition().await.leader_node;
    let journal = cluster.journal(leader).await;
    // By their length here, the last two files would reach this limit.
    let last_two = &rows[rows.len() - 2..];
    let limit: u64 = last_two.iter().map(|row| row.segment.bytes).sum();
    let third_last = &rows[rows.len() - 3];
    cluster
        .alter(&[("retention_bytes", &limit.to_string())])
        .await;
    eventually!(
        "the partition is checked",
        journal.log_start() >= third_last.from
    )
    .await;
    assert_eq!(journal.log_start(), third_last.from);
    cluster.alter(&[("retention_bytes", "1")]).await;
    eventually!(
        "only the last file is left",
        journal.log_start(),
        |start| *start == last_two[1].from
    )
    .await;
    assert_eq!(
        cluster.nodes[&leader]
            .raft_groups()
            .tier_counts()
            .cache_misses,
        0
    );
    cluster.stop(&followers).await;
}
