//! A damaged batch header that no scrub has found yet decides no search and no deletion, and is repaired.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use imprint_client::{SendOptions, v1};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_cluster_tests::disk::{self, SegmentFile};
use imprint_cluster_tests::hold::same_files;
use imprint_cluster_tests::load::batch_of;
use imprint_cluster_tests::tamper;
use imprint_corpus::eventually;
use imprint_proto::batch::BatchHeader;

use super::TOPIC;

/// Three batches fill a segment.
const PAYLOAD_BYTES: usize = 20_000;
/// The offset of the first message after the pause.
const YOUNG: u64 = 1;
const END: u64 = 14;
/// The first offset of the middle segment, where a bisection begins.
const MIDDLE: u64 = 6;

/// A cluster without a scrub, and a partition of five segments: one old message, and young ones.
struct Aged {
    cluster: Cluster,
    topic: v1::Topic,
    /// The server time at [`YOUNG`].
    young_us: u64,
}

/// The segment, byte position and header of the batch at `offset`.
fn batch_at(segments: &[SegmentFile], offset: u64) -> (&SegmentFile, u64, BatchHeader) {
    let segment = &segments[offset as usize / 3];
    let pos = segment.starts()[offset as usize % 3];
    let header = BatchHeader::decode(&segment.batches[pos as usize..]).expect("a whole batch");
    assert_eq!(header.base_offset, offset);
    (segment, pos, header)
}

impl Aged {
    async fn start(pause: Duration) -> Self {
        let cluster = Cluster::start_with(&[
            ("IMPRINT_STORAGE_SCRUB_BYTES_PER_SECOND", "0"),
            ("IMPRINT_STORAGE_RETENTION_CHECK", "100ms"),
            ("IMPRINT_STORAGE_TAIL_CACHE_BYTES", "64KiB"),
            ("IMPRINT_BALANCE_LEADERS", "false"),
        ])
        .await;
        let settings = [
            ("segment_bytes", "64KiB"),
            ("segment_ms", "1d"),
            ("retention_ms", "none"),
        ];
        let topic = cluster.create_topic(TOPIC, &settings).await;
        let client = cluster.client();
        for offset in 0..END {
            if offset == YOUNG {
                tokio::time::sleep(pause).await;
            }
            let batch = batch_of(&tamper::noise(PAYLOAD_BYTES));
            let sent = client.send(TOPIC, 0, &batch, SendOptions::default());
            sent.await.expect("the cluster is up");
        }
        let segments = same_files(&cluster, &topic).await;
        Self {
            young_us: batch_at(&segments, YOUNG).2.base_timestamp,
            cluster,
            topic,
        }
    }

    /// Clears the highest bit of a batch's server time on one node, which makes it decades older.
    fn backdate(&self, node: u64, offset: u64) {
        let group = self.topic.partitions[0].partition_id;
        let segments = disk::segments(&self.cluster.node(node).data_dir, group).expect("intact");
        let (segment, pos, mut header) = batch_at(&segments, offset);
        header.base_timestamp ^= 1 << header.base_timestamp.ilog2();
        tamper::write_at(&segment.path, pos, &header.encode());
    }

    /// Backdates the middle segment of a stopped follower, which then starts and leads. Returns that node.
    async fn restart_backdated(&mut self) -> u64 {
        let victim = self.cluster.follower_of(TOPIC).await;
        self.cluster.stop(victim);
        self.backdate(victim, MIDDLE);
        self.cluster.start_node(victim);
        self.cluster.wait_ready().await;
        let admin = self.cluster.client().admin();
        eventually!("the damaged replica leads", {
            let _ = admin.transfer_leader(TOPIC, 0, Some(victim), false).await;
            self.cluster.leader_of(TOPIC).await == victim
        })
        .await;
        victim
    }

    /// Sets the retention time, and checks the first deletion.
    async fn expire(&self, retention: Duration) {
        let setting = format!("retention_ms={}ms", retention.as_millis());
        self.cluster
            .imprint_ok(&["topic", "alter", TOPIC, "--set", &setting, "--yes"]);
        let client = self.cluster.client();
        let start = eventually!(within = retention + PATIENCE, "the old message expires", {
            let offsets = client.offsets(TOPIC, &[0], None).await.ok()?;
            Some(offsets.first()?.start_offset).filter(|start| *start > 0)
        })
        .await;
        let age = SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
            - Duration::from_micros(self.young_us);
        assert!(
            start == YOUNG || age > retention,
            "the messages below {start} are deleted after {age:?} of {retention:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backdated_segment_misleads_no_search_by_time() {
    let mut aged = Aged::start(Duration::from_millis(10)).await;
    let victim = aged.restart_backdated().await;
    let address = format!("http://{}", aged.cluster.node(victim).client);
    let log = v1::log_service_client::LogServiceClient::connect(address);
    let log = log.await.expect("the node is up");
    let request = v1::OffsetForTimeRequest {
        topic: TOPIC.into(),
        partitions: vec![0],
        timestamp_us: aged.young_us,
    };
    let found = eventually!(
        "the search has an answer",
        log.clone().offset_for_time(request.clone()).await
    )
    .await;
    assert_eq!(found.into_inner().offsets[0].offset, YOUNG);
    same_files(&aged.cluster, &aged.topic).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backdated_batch_does_not_expire() {
    let retention = Duration::from_secs(5);
    let aged = Aged::start(retention).await;
    aged.backdate(aged.cluster.leader_of(TOPIC).await, YOUNG);
    aged.expire(retention).await;
    same_files(&aged.cluster, &aged.topic).await;
}
