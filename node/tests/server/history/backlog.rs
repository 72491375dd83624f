//! A topic that has many closed segments when compaction is turned on.

use super::*;
use imprint_corpus::eventually;
use imprint_raft::journal::history::MAX_STEP_ROWS;

#[tokio::test(flavor = "multi_thread")]
async fn the_first_pass_covers_more_segments_than_one_step_adopts() {
    let mut cluster = Cluster::new().await;
    let producer = cluster.client.producer("t", ProducerOptions::default());
    let (producer, fills_a_segment) = (producer.await.unwrap(), "x".repeat(65_536));
    let closed = MAX_STEP_ROWS as u64 + 2;
    for _ in 0..=closed {
        store(&producer, &fills_a_segment).await;
    }
    producer.close().await.unwrap();
    let settings = [
        ("cleanup_policy", "compact"),
        ("min_compaction_lag_ms", "0"),
        // The files are merged, so the pass takes two steps instead of one for each.
        ("segment_bytes", "16777216"),
    ];
    cluster.alter(&settings).await;

    let journal = cluster.journal(1).await;
    let (clean_end, _) = eventually!(
        "a pass has ended",
        journal.manifest().cleaned.first().copied()
    )
    .await;
    assert_eq!(clean_end, closed);
    cluster.stop(&NODES).await;
}
