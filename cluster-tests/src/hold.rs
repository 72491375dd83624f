//! The whole audit of a cluster of real processes: what the nodes give out, what stands in their files,
//! what they say of each other, and what they logged.

use std::path::PathBuf;
use std::time::Duration;

use imprint_client::v1;
use imprint_corpus::eventually;

use crate::audit::{AuditError, Audited, Ledger, audit};
use crate::cluster::{Cluster, PATIENCE};
use crate::disk::{self, SegmentFile};

/// Time for the servers to read all they compare.
const VERIFY_WAIT: Duration = Duration::from_secs(60);

/// Holds the cluster to all of it. Waits for nodes that lag; panics at the first broken promise.
pub async fn hold_audit(cluster: &Cluster, topic: &v1::Topic, ledger: &Ledger) {
    let (mut audited, mut stored) = served_and_stored(cluster, topic, ledger).await;
    // Retention may have taken a segment between the two looks. It comes to an end, so each look has to find less.
    while ledger.may_be_trimmed()
        && stored.len() < audited.bytes.len()
        && audited.bytes.ends_with(&stored)
    {
        let before = audited.bytes.len();
        (audited, stored) = served_and_stored(cluster, topic, ledger).await;
        assert!(audited.bytes.len() < before, "files lack what is given out");
    }
    // A trim may have gone into the middle of the first segment.
    let same = match ledger.may_be_trimmed() {
        true => stored.ends_with(&audited.bytes),
        false => stored == audited.bytes,
    };
    assert!(
        same,
        "{} bytes stand in the files, {} are given out",
        stored.len(),
        audited.bytes.len()
    );
    verify_equal(cluster, &topic.name).await;
    no_panics(cluster);
}

/// What the nodes give out, and then what stands in their files.
async fn served_and_stored(
    cluster: &Cluster,
    topic: &v1::Topic,
    ledger: &Ledger,
) -> (Audited, Vec<u8>) {
    let audited = served(cluster, topic, ledger).await;
    eprintln!("audit: {audited}");
    let stored = eventually!("the segments get the last batch", {
        let segments = same_files(cluster, topic).await;
        let stored = Vec::from_iter(segments.into_iter().flat_map(|s| s.batches));
        // Either may begin later, after a trim.
        let ends_alike = stored.ends_with(&audited.bytes) || audited.bytes.ends_with(&stored);
        (ends_alike && !stored.is_empty() || audited.bytes.is_empty()).then_some(stored)
    })
    .await;
    (audited, stored)
}

/// Audits what the nodes serve, without reading their files.
pub async fn served(cluster: &Cluster, topic: &v1::Topic, ledger: &Ledger) -> Audited {
    let client = cluster.client();
    let nodes: Vec<u64> = cluster.nodes.iter().map(|node| node.id).collect();
    // After a long run, one attempt alone takes minutes.
    let timeout = PATIENCE + Duration::from_millis(ledger.count());
    eventually!(within = timeout, "the audit holds on every node", {
        match audit(&client, &topic.name, &nodes, ledger).await {
            Ok(audited) => Ok(audited),
            Err(AuditError::Broken(problem)) => panic!("{problem}"),
            Err(AuditError::Behind(problem)) => Err(problem),
        }
    })
    .await
}

/// Waits until the segment files of partition 0 are the same on all nodes; gives the first node's.
pub async fn same_files(cluster: &Cluster, topic: &v1::Topic) -> Vec<SegmentFile> {
    let data_dir = |node: &crate::cluster::NodeProcess| node.data_dir.clone();
    let dirs: Vec<PathBuf> = cluster.nodes.iter().map(data_dir).collect();
    let group = topic.partitions[0].partition_id;
    // A file that is being written may be read half-way, so one look proves nothing.
    eventually!("the segment files agree", {
        let segments = disk::compare(&dirs, group)?;
        eventually::check(segments, |all| !all.is_empty()).map_err(|_| "no segment".to_owned())
    })
    .await
}

/// The cluster's own comparison, over every byte that was committed. Waits for nodes that find each other again, and for those that
/// have not deleted yet what others have.
pub async fn verify_equal(cluster: &Cluster, topic: &str) {
    let admin = cluster.client().admin();
    let mut partitions = Vec::new();
    eventually!(
        within = PATIENCE + VERIFY_WAIT,
        "every replica can be compared",
        {
            let compared = admin.verify(topic, VERIFY_WAIT).await;
            partitions = compared.unwrap_or_else(|e| panic!("verify {topic}: {e}"));
            let mut replicas = partitions.iter().flat_map(|p| &p.replicas);
            // One that has only just started opens its replicas one after the other.
            let passes = ["[PEER_UNREACHABLE]", "[REPLICA_NOT_OPEN]"];
            let all_answer =
                replicas.all(|replica| !passes.iter().any(|reason| replica.error.contains(reason)));
            let begin_alike = |partition: &v1::PartitionVerification| {
                let replicas = partition.replicas.windows(2);
                replicas.into_iter().all(|pair| {
                    let failed = pair.iter().any(|replica| !replica.error.is_empty());
                    failed || pair[0].start_offset == pair[1].start_offset
                })
            };

            all_answer && partitions.iter().all(begin_alike)
        }
    )
    .await;
    assert!(!partitions.is_empty(), "verify of {topic} compared nothing");
    for partition in partitions {
        let digests: Vec<&str> = partition.replicas.iter().map(|r| &*r.digest).collect();
        let same = digests.windows(2).all(|pair| pair[0] == pair[1]);
        assert!(
            partition.equal && same && digests.len() == cluster.nodes.len(),
            "{partition:?}"
        );
    }
}

/// No node has logged a panic.
pub fn no_panics(cluster: &Cluster) {
    for node in &cluster.nodes {
        let log = cluster.log_of(node.id);
        assert!(!log.contains("panicked"), "node {}:\n{log}", node.id);
    }
}
