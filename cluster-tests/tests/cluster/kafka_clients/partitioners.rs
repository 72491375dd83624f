//! Kafka's clients and Imprint's share the keys of a topic, each with its default partitioner.

use imprint_cluster_tests::cluster::Cluster;
use std::collections::BTreeSet;

use super::support::{kcat, read_natively, run, tool};

const KEYS: usize = 60;

#[derive(Clone, Copy)]
enum Writer {
    Kcat,
    Java,
    Imprint,
}

async fn write(cluster: &Cluster, writer: Writer, topic: &str, value: &str) {
    let lines = String::from_iter((0..KEYS).map(|key| format!("key{key}:{value}\n")));
    match writer {
        Writer::Kcat => {
            let mut kcat = kcat(&cluster.kafka_bootstrap());
            run(kcat.args(["-P", "-t", topic, "-K:", "-Z"]), &lines).await;
        }
        Writer::Java => {
            let line = format!(
                "org.apache.kafka.tools.ConsoleProducer --topic {topic} --property parse.key=true --property key.separator=:"
            );
            run(&mut tool(cluster, &line), &lines).await;
        }
        Writer::Imprint => {
            let file = cluster.dir().join("input");
            std::fs::write(&file, lines).expect("a directory of its own");
            let file = file.to_str().expect("a plain path");
            cluster.imprint_ok(&["produce", topic, "-K", ":", "-Z", "--file", file]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat and Java"]
async fn tombstones_meet_the_values_of_other_clients_or_health_names_the_topic() {
    let cluster = Cluster::start_kafka(&[]).await;
    for (topic, values, tombstones, meet) in [
        ("kcat-first", Writer::Kcat, Writer::Imprint, true),
        ("java-first", Writer::Java, Writer::Imprint, true),
        ("java-second", Writer::Imprint, Writer::Java, true),
        ("kcat-second", Writer::Imprint, Writer::Kcat, false),
    ] {
        let create = format!("topic create {topic} -p 6 --set cleanup.policy=compact");
        cluster.imprint_ok(&Vec::from_iter(create.split(' ')));
        write(&cluster, values, topic, "value").await;
        write(&cluster, tombstones, topic, "").await;
        let messages = read_natively(&cluster, topic, &[]);
        assert_eq!(messages.len(), 2 * KEYS, "{topic}");
        let place = |one: &serde_json::Value| format!("{} {}", one["key"], one["partition"]);
        let places = BTreeSet::from_iter(messages.iter().map(place));
        assert_eq!(places.len() == KEYS, meet, "{topic}");
    }
    let health = cluster.imprint(&["cluster", "health"]).stdout;
    let health = String::from_utf8_lossy(&health);
    let named = "topic kcat-second (murmur2 and crc32): keys arrive by two";
    assert!(health.contains(named), "{health}");
}
