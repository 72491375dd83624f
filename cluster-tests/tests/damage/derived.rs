//! A cluster of one node has no peer to copy from. It rebuilds every file that can be derived, and reports those that it can't check.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::tamper::{files_below, flip_bit};
use imprint_corpus::eventually;
use imprint_raft::offline::small::history_decoder;

/// Each topic's name, and the setting that decides how its closed segments are stored.
const TOPICS: [(&str, &str); 3] = [
    ("segments", "cleanup_policy=delete"),
    (
        "plain",
        "cleanup_policy=compact --set compress_history=false --set min_compaction_lag_ms=86400000",
    ),
    ("compressed", "compress_history=true"),
];
/// The ends of the names of the files that are rebuilt, in sets that are harmed together.
const DERIVED: [&[&str]; 2] = [
    &[
        "/formation",
        "/a.log",
        "/manifest.a",
        ".idx",
        "/producers",
        "/lock",
        "/reserve",
    ],
    &[
        "/b.log",
        "/manifest.b",
        ".digest",
        "/snapshot",
        "/meta/db",
        "/meta/conf",
    ],
];

pub fn run(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(cluster.imprint_ok(&Vec::from_iter(line.split_whitespace()))).unwrap()
}

pub fn files(cluster: &Cluster, node: u64, dir: &str, end: &str) -> Vec<PathBuf> {
    let is_wanted = |path: &PathBuf| {
        let path = path.to_string_lossy();
        path.contains(dir)
            && path.ends_with(end)
            && path.contains("/quarantine/") == (dir == "/quarantine/")
    };
    let mut found = files_below(&cluster.node(node).data_dir);
    found.retain(is_wanted);
    found
}

/// The command that writes 320 KB to a topic.
pub fn produce_line(cluster: &Cluster, topic: &str) -> String {
    let input = cluster.dir().join("input");
    fs::write(
        &input,
        String::from_iter((0..80).map(|n| format!("{n:4000}\n"))),
    )
    .unwrap();
    format!(
        "produce {topic} -k key --batch 4 --file {}",
        input.display()
    )
}

/// Each topic has an aborted and then a committed transaction, each over several files of two blocks.
async fn lone_node() -> Cluster {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.set(&[
        ("IMPRINT_STORAGE_SCRUB_INTERVAL", "1s"),
        ("IMPRINT_STORAGE_DISK_RESERVE", "64KiB"),
    ]);
    cluster.start_all().await;
    for (topic, setting) in TOPICS {
        let common =
            "--set segment_bytes=100KiB --set transactions=true --set compression=uncompressed";
        run(
            &cluster,
            &format!("topic create {topic} {common} --set {setting}"),
        );
        let client = cluster.client();
        let mut producer = client
            .transactional_producer(topic, Default::default())
            .await
            .unwrap();
        for _ in 0..20 {
            let message = imprint_client::NewMessage {
                key: Some(b"key"),
                payload: &[b'x'; 16_000],
                ..Default::default()
            };
            let sent = producer.topic(topic).await.unwrap().send(message).await;
            sent.unwrap().wait().await.unwrap();
        }
        producer.abort().await.unwrap();
        producer.close().await.unwrap();
        run(
            &cluster,
            &format!(
                "{} --transactional-id {topic}",
                produce_line(&cluster, topic)
            ),
        );
    }
    eventually!("the closed segments are history", {
        let sizes = files(&cluster, 1, "/history/", ".seg")
            .into_iter()
            .flat_map(fs::metadata);
        let (small, large): (Vec<_>, Vec<_>) = sizes.partition(|file| file.len() < 20_000);
        (small.len(), large.len()) == (6, 6) && files(&cluster, 1, "", ".digest").len() == 6
    })
    .await;
    cluster
}

async fn assert_well(cluster: &Cluster) {
    let input = fs::read_to_string(cluster.dir().join("input")).unwrap();
    for (topic, _) in TOPICS {
        assert!(
            run(cluster, &format!("consume {topic} -e")) == input,
            "{topic}"
        );
    }
    eventually!(
        "the node is healthy",
        cluster.imprint(&["cluster", "health"]),
        |output| output.status.success()
    )
    .await;
}

/// A file's bytes, or a manifest's fields: its repair folds the changes that were appended into it.
fn content(path: &Path) -> Option<Vec<u8>> {
    let bytes = fs::read(path).ok()?;
    match history_decoder(path) {
        Some(("manifest", decode)) => {
            let mut fields = decode(bytes.into()).ok()?;
            fields.retain(|(name, _)| *name != "appended_changes");
            Some(format!("{fields:?}").into())
        }
        _ => Some(bytes),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_node_rebuilds_every_derived_file() {
    let mut cluster = lone_node().await;
    assert_well(&cluster).await;
    let constant = [
        ".idx",
        ".digest",
        "/formation",
        "/manifest.a",
        "/manifest.b",
    ];
    let constant = constant.iter().flat_map(|end| files(&cluster, 1, "", end));
    // An active segment's index is saved only now and then.
    let is_active = |path: &PathBuf| {
        path.to_string_lossy().ends_with(".seg.idx") && !path.with_extension("digest").exists()
    };
    let constant = constant.filter(|path| !is_active(path));
    let constant = BTreeMap::from_iter(constant.map(|path| (path.clone(), content(&path))));
    let harms: [fn(&Path); 2] = [
        |path| flip_bit(path, path.metadata().unwrap().len() / 2),
        |path| fs::remove_file(path).unwrap(),
    ];
    for (harm, ends) in harms
        .into_iter()
        .flat_map(|harm| DERIVED.map(|ends| (harm, ends)))
    {
        assert_eq!(cluster.stop(1), Some(0));
        for end in ends {
            let found = files(&cluster, 1, "", end);
            assert!(!found.is_empty(), "no file ends with {end}");
            found.iter().for_each(|path| harm(path));
        }
        cluster.start_all().await;
        assert_well(&cluster).await;
        for (path, bytes) in &constant {
            eventually!(
                format!("{} is as before", path.display()),
                content(path),
                |found| *found == *bytes
            )
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_names_a_file_for_as_long_as_it_cannot_be_checked() {
    let cluster = lone_node().await;
    let first = |dir, end| files(&cluster, 1, dir, end).remove(0);
    let paths = [
        first("", ".digest").with_extension(""),
        first("/history/", ".seg"),
        first("", "/manifest.a"),
        first("", "/identity"),
    ];
    let (link, kept) = (cluster.dir().join("link"), |n| {
        cluster.dir().join(format!("kept-{n}"))
    });
    for (n, path) in paths.iter().enumerate() {
        // Opening a link to itself fails with an error that says nothing about the file.
        fs::hard_link(path, kept(n)).unwrap();
        std::os::unix::fs::symlink(path, &link).unwrap();
        fs::rename(&link, path).unwrap();
    }
    for path in &paths {
        let name = path.file_name().unwrap().to_str().unwrap();
        eventually!(format!("health names {name}"), {
            let health = cluster.imprint(&["cluster", "health"]);
            eventually::check(
                String::from_utf8([health.stdout, health.stderr].concat()).unwrap(),
                |said| {
                    !health.status.success()
                        && said
                            .lines()
                            .any(|line| line.contains("can't check") && line.contains(name))
                },
            )
        })
        .await;
    }
    for (n, path) in paths.iter().enumerate() {
        fs::rename(kept(n), path).unwrap();
    }
    assert_well(&cluster).await;
}
