//! A Kafka source whose older records are in tiered storage.

use imprint_cluster_tests::apache_kafka::{ApacheKafka, Setup};
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use super::{BRISK, brisk, spawn_steps, steps};
use crate::mirror::{QUICK, ok, says, wait_state};

const PARTITIONS: u32 = 6;
const RECORDS: usize = 20_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_a_tiered_topic_of_kafka_3_7_is_copied_verified_and_promoted() {
    let bucket = tempfile::tempdir().unwrap();
    let properties = format!(
        "{BRISK}\nremote.log.storage.system.enable=true\nremote.log.storage.manager.class.name=SlowBucket\nrsm.config.dir={}\n\
         remote.log.metadata.manager.listener.name=PLAINTEXT\nrlmm.config.remote.log.metadata.topic.replication.factor=1\n\
         rlmm.config.remote.log.metadata.topic.num.partitions=1\nremote.log.manager.task.interval.ms=500\n\
         log.retention.check.interval.ms=500",
        bucket.path().display()
    );
    let kafka = ApacheKafka::start_with(Setup {
        pom: "tiered/pom.xml",
        plugin: Some("tiered/SlowBucket.java"),
        properties: &properties,
        ..brisk(1)
    });
    let (source, cluster) = (kafka.bootstrap(), Cluster::start_kafka(&[QUICK]).await);
    let tiered = "remote.storage.enable=true segment.bytes=20000 local.retention.ms=1";
    steps(
        &source,
        &format!("create busy 3 1; create tiered {PARTITIONS} 1 {tiered}; write tiered {RECORDS}"),
    )
    .await;
    for index in 0..PARTITIONS {
        let first = kafka.log_dir(1, &format!("tiered-{index}/{:020}.log", 0));
        eventually!(
            "only the bucket has the first segment",
            first.parent().unwrap().exists() && !first.exists()
        )
        .await;
    }

    // Its local partitions share fetches with the remote ones.
    let _load = spawn_steps(&source, "load busy");
    ok(
        &cluster,
        &format!("mirror create old --kafka {source} --topics busy,tiered"),
    );
    wait_state(&cluster, &["tiered"], "mirroring").await;
    says(&cluster, "mirror verify tiered", 0, "are equal");
    says(&cluster, "mirror promote tiered", 0, "promoted tiered");
    assert_eq!(ok(&cluster, "consume tiered -e").lines().count(), RECORDS);
}
