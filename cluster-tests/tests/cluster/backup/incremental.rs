//! What changes between two runs of a backup, or during one.

use imprint_cluster_tests::tamper::copy_dir;

use super::{Shell, add_megabytes, chunks, number, start, stored};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_runs_follow_recreated_grown_and_trimmed_topics() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, "topic create recreated grown trimmed");
    for topic in ["recreated", "grown", "trimmed"] {
        shell.produce(&cluster, topic, "old\n");
    }
    shell.run(&cluster, "consume recreated --group readers -e");
    let first = shell.json(&cluster, "backup vault");
    assert_eq!(shell.json(&cluster, "backup vault")["copied_bytes"], 0);

    shell.run(&cluster, "topic delete recreated --yes");
    shell.run(&cluster, "topic create recreated");
    shell.run(&cluster, "topic add-partitions grown --total 2");
    for target in [
        "recreated",
        "grown -p 0",
        "grown -p 1",
        "trimmed",
        "trimmed",
    ] {
        shell.produce(&cluster, target, "new\n");
    }
    shell.run(&cluster, "topic trim trimmed --before 2 --yes");
    shell.expect(&cluster, "backup vault", 0, "trimmed/0 was trimmed faster");
    let oldest = format!(
        "restore vault --verify --backup {}",
        first["backup"].as_str().unwrap()
    );
    assert_eq!(shell.json(&cluster, &oldest)["offsets"], 3);
    assert_eq!(
        shell.json(&cluster, "backup vault --keep 3")["deleted_bytes"],
        0
    );
    shell.expect(&cluster, &oldest, 2, "--list");
    assert_eq!(chunks(&shell.path("vault")).len(), 7);
    shell.run(&cluster, "backup vault --keep 2");
    assert_eq!(chunks(&shell.path("vault")).len(), 5);
    assert_eq!(
        shell
            .json(&cluster, "restore vault --list")
            .as_array()
            .unwrap()
            .len(),
        2
    );
    drop(cluster);

    let cluster = start(3, &[]).await;
    shell.run(&cluster, "restore vault --replication 3");
    assert_eq!(
        cluster
            .client()
            .admin()
            .get_topic("grown")
            .await
            .unwrap()
            .replication,
        3
    );
    assert_eq!(
        shell.run(&cluster, "consume recreated --group readers -e"),
        "new\n"
    );
    assert_eq!(shell.run(&cluster, "consume grown -p 0 -e"), "old\nnew\n");
    assert_eq!(shell.run(&cluster, "consume grown -p 1 -e"), "new\n");
    assert_eq!(stored(&cluster, "trimmed", 0).await.0, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_backup_is_overtaken_by_another_a_trim_and_a_deletion() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    for topic in ["trimmed", "deleted"] {
        shell.run(&cluster, &format!("topic create {topic}"));
        add_megabytes(&cluster, topic, 26).await;
    }
    let slow = shell.start(&cluster, "backup vault --max-rate 8MB -o json");
    let mut slow = slow
        .until("a chunk is stored", async || {
            !chunks(&shell.path("vault")).is_empty()
        })
        .await;
    slow.signal("STOP");
    let fast = shell.json(&cluster, "backup vault --keep 1");
    shell.run(&cluster, "topic trim trimmed --before 25 --yes");
    shell.run(&cluster, "topic delete deleted --yes");
    slow.signal("CONT");
    let slow = serde_json::from_str(&slow.finish(0, "\"deleted\" was deleted")).unwrap();
    assert_eq!((number(&slow, "topics"), number(&slow, "offsets")), (1, 1));
    assert_eq!(
        shell.json(&cluster, "restore vault --verify")["backup"],
        fast["backup"]
    );
    let expected = stored(&cluster, "trimmed", 0).await;
    drop(cluster);

    let cluster = start(1, &[]).await;
    shell.run(
        &cluster,
        &format!(
            "restore vault --backup {}",
            slow["backup"].as_str().unwrap()
        ),
    );
    assert!(
        stored(&cluster, "trimmed", 0).await == expected,
        "other bytes"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunks_are_not_reused_when_their_offsets_went_to_other_messages() {
    let (shell, mut cluster) = (Shell::new(), start(1, &[]).await);
    let data = cluster.node(1).data_dir.clone();
    shell.run(&cluster, "topic create log");
    shell.produce(&cluster, "log", "shared\n");
    shell.run(&cluster, "backup vault");
    cluster.stop(1);
    copy_dir(&data, &shell.path("copy"));
    for history in ["lost\n", "kept\n"] {
        std::fs::remove_dir_all(&data).unwrap();
        copy_dir(&shell.path("copy"), &data);
        std::fs::write(data.join("restored"), "").unwrap();
        cluster.start_all().await;
        for _ in 0..2 {
            shell.produce(&cluster, "log", history);
            shell.run(&cluster, "backup vault");
        }
        assert_eq!(shell.json(&cluster, "backup vault")["copied_bytes"], 0);
        cluster.stop(1);
    }
    drop(cluster);

    let cluster = start(1, &[]).await;
    shell.run(&cluster, "restore vault");
    assert_eq!(
        shell.run(&cluster, "consume log -e"),
        "shared\nkept\nkept\n"
    );
}
