//! Backups after a forced recovery, and single items that are bad.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;

use imprint_cluster_tests::tamper::{copy_dir, flip_bit};

use super::{Shell, add_megabytes, chunks, number, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_cluster_continues_its_backups() {
    let (shell, mut cluster) = (Shell::new(), start(1, &[]).await);
    let data = cluster.node(1).data_dir.clone();
    shell.run(&cluster, "topic create log");
    shell.produce(&cluster, "log", "shared\n");
    shell.run(&cluster, "backup vault");
    cluster.stop(1);
    copy_dir(&data, &shell.path("survivor"));
    cluster.start_all().await;
    shell.produce(&cluster, "log", "lost\n");
    let before = shell.json(&cluster, "backup vault");
    cluster.stop(1);
    std::fs::remove_dir_all(&data).unwrap();
    copy_dir(&shell.path("survivor"), &data);
    let recover = format!("cluster recover {} --yes", data.display());
    shell.run(&cluster, &recover);
    cluster.start_all().await;
    shell.produce(&cluster, "log", "kept\n");
    shell.expect(&cluster, "backup vault", 0, "after a forced recovery");
    assert_eq!(chunks(&shell.path("vault")).len(), 3);
    let again = shell.json(&cluster, "backup vault --keep 1");
    assert_eq!(again["copied_bytes"], 0);
    copy_dir(&shell.path("vault"), &shell.path("pruned"));
    shell.run(&cluster, "backup pruned --keep 1 --prune-recovered");
    for (store, count) in [("vault", 2), ("pruned", 1)] {
        let listed = shell.json(&cluster, &format!("restore {store} --list"));
        assert_eq!(listed.as_array().unwrap().len(), count, "{listed}");
    }
    drop(cluster);

    let cluster = start(1, &[]).await;
    let earlier = before["backup"].as_str().unwrap();
    for (backup, last) in [
        (earlier, "lost"),
        (again["backup"].as_str().unwrap(), "kept"),
    ] {
        shell.run(&cluster, &format!("restore vault --backup {backup}"));
        let read = shell.run(&cluster, "consume log -e");
        assert_eq!(read, format!("shared\n{last}\n"));
        shell.run(&cluster, "topic delete log --yes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_does_not_count_a_damaged_manifest_and_still_deletes() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    let mut ids = Vec::new();
    for topic in ["first", "second", "third"] {
        shell.run(&cluster, &format!("topic create {topic}"));
        shell.produce(&cluster, topic, "message\n");
        let backup = shell.json(&cluster, "backup vault");
        ids.push(backup["backup"].as_str().unwrap().to_owned());
        shell.run(&cluster, &format!("topic delete {topic} --yes"));
    }
    let manifest = |n: usize| shell.path(&format!("vault/manifests/{}.json", ids[n]));
    flip_bit(&manifest(2), 20);
    let warning = format!("{}.json is damaged", ids[2]);
    let pruned = shell.expect(&cluster, "backup vault --keep 2 -o json", 0, &warning);
    assert!(number(&serde_json::from_str(&pruned).unwrap(), "deleted_bytes") > 0);
    assert_eq!([0, 1, 2].map(|n| manifest(n).exists()), [false, true, true]);
    let verify = format!("restore vault --verify --backup {}", ids[1]);
    shell.run(&cluster, &verify);
    shell.run(&cluster, "backup vault --keep 2");
    assert!(!manifest(2).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_names_a_chunk_that_it_cannot_read() {
    let (mut shell, cluster) = (Shell::new(), start(1, &[]).await);
    shell.run(&cluster, "topic create log");
    for _ in 0..2 {
        shell.produce(&cluster, "log", "message\n");
        shell.run(&cluster, "backup vault");
    }
    let chunk = chunks(&shell.path("vault")).remove(0);
    set_permissions(&chunk, Permissions::from_mode(0o000)).unwrap();
    if std::fs::read(&chunk).is_ok() {
        // Root reads any file unless it gives up these capabilities.
        shell.wrapper = &[
            "setpriv",
            "--inh-caps=-all",
            "--bounding-set=-dac_override,-dac_read_search",
        ];
    }
    let name = chunk.file_name().unwrap().to_str().unwrap();
    shell.expect(&cluster, "backup vault --keep 1", 1, name);
    let listed = shell.json(&cluster, "restore vault --list");
    assert_eq!(listed.as_array().unwrap().len(), 2);
    std::fs::remove_file(&chunk).unwrap();
    shell.run(&cluster, "backup vault");
    shell.run(&cluster, "restore vault --verify");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_leaves_out_a_topic_that_is_deleted_meanwhile() {
    let (shell, cluster) = (Shell::new(), start(1, &[]).await);
    for topic in ["unwanted", "wanted"] {
        shell.run(&cluster, &format!("topic create {topic}"));
        add_megabytes(&cluster, topic, 6).await;
        shell.run(&cluster, &format!("consume {topic} --group g -n 1 -f %o"));
    }
    shell.run(&cluster, "backup vault");
    drop(cluster);

    let cluster = start(1, &[]).await;
    let admin = cluster.client().admin();
    let restore = shell.start(&cluster, "restore vault --max-rate 1");
    let begun = async || admin.get_topic("unwanted").await.is_ok();
    drop(restore.until("the topics exist", begun).await);
    shell.run(&cluster, "topic delete unwanted --yes");
    let warning = "topic \"unwanted\" was deleted during the restore";
    shell.expect(&cluster, "restore vault", 0, warning);
    let rest = shell.run(&cluster, "consume wanted --group g -e -f %o");
    assert_eq!(rest, "12345");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_without_a_leader_keeps_no_other_from_being_saved() {
    let (shell, mut cluster) = (Shell::new(), start(3, &[]).await);
    shell.run(&cluster, "topic create log --partitions 3 -r 1");
    for partition in 0..3 {
        shell.produce(
            &cluster,
            &format!("log -p {partition}"),
            &format!("{partition}\n"),
        );
    }
    let complete = shell.json(&cluster, "backup vault");
    let dead = cluster.leader_of("log").await;
    cluster.kill(dead);
    shell.produce(&cluster, "log -p 1", "new\n");
    let why = "could not back up partition log/0";
    shell.expect(&cluster, "backup vault --keep 1 --timeout 4s", 4, why);

    cluster.start_node(dead);
    assert_eq!(
        shell.json(&cluster, "restore vault --verify")["backup"],
        complete["backup"]
    );
    let listed = shell.json(&cluster, "restore vault --list");
    let id = listed[1]["backup"].as_str().unwrap();
    let restore = format!("restore vault --backup {id} --topic log --as rest");
    shell.expect(&cluster, &restore, 0, "lacks partition log/0");
    assert_eq!(shell.run(&cluster, "consume rest -e -p 0,1"), "1\nnew\n");
}
