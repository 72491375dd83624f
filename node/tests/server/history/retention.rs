//! With `compact,delete`, retention removes history files as it does segments.

use super::{compaction::values, *};
use imprint_corpus::eventually;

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
