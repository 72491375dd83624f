//! All nodes go back to copies that were made one after the other while the cluster went on, and the newest one comes up last: what
//! it holds under terms that the others live through again gives way, and new producers are strangers to everybody.

use std::path::PathBuf;
use std::time::Duration;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::copy_dir;
use imprint_corpus::eventually;

const TOPIC: &str = "events";
/// Each has a leader of its own, and so a chance to repeat its terms.
const PARTITIONS: u32 = 12;

/// Stores messages in every partition.
fn write(cluster: &Cluster, word: &str, count: usize) {
    let file = cluster.dir().join("lines");
    let lines: String = (0..count).map(|n| format!("{word} {n}\n")).collect();
    std::fs::write(&file, lines).expect("a directory of its own");
    let file = file.to_str().expect("a plain path");
    for partition in 0..PARTITIONS {
        let partition = partition.to_string();
        cluster.imprint_ok(&[
            "produce", TOPIC, "-p", &partition, "--batch", "20", "--file", file,
        ]);
    }
}

fn copy_of(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.node(id).data_dir.with_extension("copy")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_made_one_after_the_other_become_one_history() {
    let mut cluster = Cluster::start().await;
    let partitions = PARTITIONS.to_string();
    cluster.imprint_ok(&["topic", "create", TOPIC, "-p", &partitions]);
    write(&cluster, "old", 300);
    for id in 1..=3 {
        cluster.kill(id);
        copy_dir(&cluster.node(id).data_dir, &copy_of(&cluster, id));
        cluster.start_node(id);
        cluster.wait_ready().await;
        write(&cluster, &format!("after copy {id}"), 200);
    }
    cluster.kill_all();
    for id in 1..=3 {
        let data = cluster.node(id).data_dir.clone();
        std::fs::remove_dir_all(&data).expect("a stopped node's directory");
        std::fs::rename(copy_of(&cluster, id), &data).expect("its copy");
        std::fs::write(data.join("restored"), "").expect("as the documentation says");
    }
    cluster.start_node(1);
    cluster.start_node(2);
    write(&cluster, "new", 300);
    cluster.start_node(3);
    cluster.wait_ready().await;
    write(&cluster, "newest", 40);
    assert!(!cluster.node(3).data_dir.join("restored").exists());
    let admin = cluster.client().admin();
    eventually!(
        "the newest copy's own messages are cut off",
        admin.verify(TOPIC, Duration::from_secs(10)).await,
        |compared| {
            compared
                .as_ref()
                .is_ok_and(|partitions| partitions.iter().all(|partition| partition.equal))
        }
    )
    .await
    .unwrap();
    eventually!(
        "every replica has the new messages",
        (1..=3).all(|id| {
            let at = id.to_string();
            let read = cluster.imprint_ok(&["consume", TOPIC, "-e", "--at", &at]);
            let text = String::from_utf8_lossy(&read);
            let count = |word: &str| text.lines().filter(|line| line.starts_with(word)).count();
            (count("new "), count("newest ")) == (300 * 12, 40 * 12) && count("old ") == 300 * 12
        })
    )
    .await;
}
