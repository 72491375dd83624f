//! A bucket that has the only copy: a second owner, a wrong bucket, lost objects, work that is stuck, and a move.

use super::tiering::objects;
use super::*;
use imprint_corpus::eventually;
use std::{fs, path::Path, process::Command};

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-aT").args([from, to]).status();
    assert!(status.unwrap().success());
}

impl Cluster {
    async fn tiered() -> (Self, Vec<String>) {
        let cluster = Self::new().await;
        cluster.set_bucket();
        let committed = cluster.write_transactions(0).await;
        cluster.tier_all().await;
        (cluster, committed)
    }

    /// Runs `change` on each data directory while all nodes are stopped.
    async fn offline(&mut self, change: impl Fn(&Path)) {
        self.stop(&NODES).await;
        self.configs
            .iter()
            .for_each(|config| change(&config.data_dir));
        self.start(&NODES).await;
    }

    async fn wait_problem(&self, text: &str) {
        eventually!(text, {
            let problems = self
                .nodes
                .values()
                .flat_map(|node| node.core().status("default").problems);
            eventually::check(Vec::from_iter(problems).concat(), |found| {
                found.contains(text)
            })
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_the_disks_pauses_and_leaves_its_original_alone() {
    let (mut cluster, _) = Cluster::tiered().await;
    cluster
        .offline(|dir| copy(dir, &dir.with_extension("other")))
        .await;
    cluster.write_transactions(1).await;
    cluster.tier_all().await;
    let (committed, stored) = (read(&cluster.client, "t").await, objects(&cluster.bucket()));
    let swap = |dir: &Path| {
        let [own, other, aside] = ["", "other", "aside"].map(|ending| dir.with_extension(ending));
        for (from, to) in [(&own, &aside), (&other, &own), (&aside, &other)] {
            fs::rename(from, to).unwrap();
        }
    };

    cluster.offline(swap).await;
    cluster.write_transactions(2).await;
    cluster.alter(&[("retention_ms", "1")]).await;
    cluster.wait_problem("uses the same objects").await;
    let status = cluster.json("cluster tiering");
    assert_eq!(status["paused"], true);
    assert!(
        status["second_owner"]
            .as_str()
            .unwrap()
            .contains("another cluster"),
        "{status}"
    );
    cluster.imprint("topic delete t --yes").unwrap();
    assert_eq!(
        cluster.json("cluster tiering --resume")["second_owner"],
        serde_json::Value::Null
    );

    cluster.offline(swap).await;
    assert_eq!(objects(&cluster.bucket()), stored);
    assert!(read(&cluster.client, "t").await == committed);
    cluster.write_transactions(3).await;
    cluster.tier_all().await;
    assert_eq!(cluster.json("cluster tiering")["paused"], false);
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_bucket_is_unavailable_and_nothing_in_it_counts_as_lost() {
    let (mut cluster, mut committed) = Cluster::tiered().await;
    let prefix = cluster.client.admin().tiering().await.unwrap().prefix;
    let (own, away) = (
        cluster.bucket().join(prefix),
        cluster.dir.path().join("away"),
    );
    cluster.stop(&NODES).await;
    fs::rename(&own, &away).unwrap();
    cluster.start(&NODES).await;

    assert!(
        cluster
            .remote_error(1)
            .await
            .contains("endpoint or account may be wrong")
    );
    cluster.wait_problem("has nothing under").await;
    assert!(cluster.imprint("verify t --remote --timeout 1s").is_err());
    cluster
        .wait_refused(
            "topic give-up t -p 0 --lose-offsets 0..1 -yy",
            "reports no lost file",
        )
        .await;
    let producer = cluster.client.producer("t", ProducerOptions::default());
    store(&producer.await.unwrap(), "during").await;
    committed.push("during".into());
    cluster.wait_problem("cannot upload").await;
    assert!(!own.exists());

    fs::rename(&away, &own).unwrap();
    cluster.tier_all().await;
    assert!(read(&cluster.client, "t").await == committed);
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_object_keeps_no_other_partition_from_a_backup_and_none_once_it_is_given_up() {
    let (mut cluster, _) = Cluster::tiered().await;
    cluster.imprint("topic create other").unwrap();
    let producer = cluster.client.producer("other", ProducerOptions::default());
    store(&producer.await.unwrap(), "saved").await;
    let (group, row) = (
        cluster.partition().await.partition_id,
        cluster.journal(1).await.manifest().rows[1].clone(),
    );
    fs::remove_file(cluster.bucket().join(&row.object_names(group).unwrap()[0])).unwrap();
    cluster.offline(|_| ()).await;

    let vault = cluster.dir.path().join("vault").display().to_string();
    let failed = cluster
        .imprint(&format!("backup {vault} --keep 1 --timeout 3s"))
        .unwrap_err();
    assert!(
        failed.contains("could not back up partition t/0"),
        "{failed}"
    );
    let refused = cluster
        .imprint(&format!("restore {vault} --topic other --as copy"))
        .unwrap_err();
    assert!(refused.contains("no complete backup"), "{refused}");
    let listed = cluster.json(&format!("restore {vault} --list"));
    assert!(
        listed[0]["problem"]
            .as_str()
            .unwrap()
            .contains("lacks partition t/0"),
        "{listed}"
    );
    let id = listed[0]["backup"].as_str().unwrap();
    cluster
        .imprint(&format!(
            "restore {vault} --backup {id} --topic other --as copy"
        ))
        .unwrap();
    assert_eq!(read(&cluster.client, "copy").await, ["saved"]);

    let give_up = format!(
        "topic give-up t -p 0 --lose-offsets {:?} -yy",
        row.offsets()
    );
    eventually!("the file is given up", cluster.imprint(&give_up)).await;
    cluster
        .imprint(&format!("backup {vault} --keep 1"))
        .unwrap();
    assert_eq!(
        cluster
            .json(&format!("restore {vault} --list"))
            .as_array()
            .unwrap()
            .len(),
        1
    );
    cluster
        .imprint(&format!("restore {vault} --topic t --as rest --until now"))
        .unwrap();
    // A transaction whose marker is lost counts as aborted.
    let (rest, mut kept) = (
        read(&cluster.client, "rest").await,
        read(&cluster.client, "t").await,
    );
    kept.retain(|text| rest.contains(text) || text.contains("plain") || text == "last");
    let heads = |texts: &[String]| Vec::from_iter(texts.iter().map(|text| text.replace('x', "")));
    assert_eq!(heads(&rest), heads(&kept));
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_and_deletes_that_cannot_progress_show_in_health() {
    let (mut cluster, _) = Cluster::tiered().await;
    let settings = [
        ("tiered", "false"),
        ("cleanup_policy", "compact,delete"),
        ("min_compaction_lag_ms", "0"),
    ];
    cluster.alter(&settings).await;
    cluster
        .wait_problem("cannot be compacted: the partition has segments in the bucket")
        .await;

    // A directory cannot be deleted as an object.
    let stuck = objects(&cluster.bucket()).pop_first().unwrap();
    fs::remove_file(&stuck).unwrap();
    fs::create_dir_all(stuck.join("child")).unwrap();
    cluster.alter(&[("retention_ms", "1")]).await;
    cluster.wait_problem("cannot delete unneeded objects").await;
    let leader = &cluster.nodes[&cluster.partition().await.leader_node];
    let metrics = crate::cluster::page(leader.addresses().http.port, "/metrics").await;
    assert!(
        metrics.contains("imprint_tier_failing{work=\"delete\"} 1"),
        "{metrics}"
    );
    fs::remove_dir_all(&stuck).unwrap();
    eventually!("health passes", cluster.imprint("cluster health")).await;
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_url_changes_only_once_every_object_is_verified_at_the_new_one() {
    let (mut cluster, _) = Cluster::tiered().await;
    let (old, new, admin) = (
        cluster.bucket(),
        cluster.dir.path().join("new"),
        cluster.client.admin(),
    );
    let (old_url, new_url) = (
        old.display().to_string(),
        format!("file://{}", new.display()),
    );
    fs::create_dir(&new).unwrap();
    let move_there = format!("cluster tiering {new_url} --copied");
    assert!(
        cluster
            .imprint(&move_there)
            .unwrap_err()
            .contains("not in the bucket")
    );
    for object in objects(&old) {
        let to = new.join(object.strip_prefix(&old).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(object, to).unwrap();
    }
    let altered = objects(&new).pop_last().unwrap();
    let mut bytes = fs::read(&altered).unwrap();
    bytes[9] ^= 1;
    fs::write(&altered, bytes).unwrap();
    let refused = cluster.imprint(&move_there).unwrap_err();
    assert!(
        refused.contains(altered.file_name().unwrap().to_str().unwrap()),
        "{refused}"
    );
    let status = admin.tiering().await.unwrap();
    assert_eq!((&status.url, &*status.moving_to), (&old_url, ""));
    cluster.write_transactions(1).await;
    cluster.tier_all().await;

    admin.move_tiering(&new_url, true).await.unwrap();
    assert_eq!(admin.set_tiering(&old_url).await.unwrap().moving_to, "");
    admin.move_tiering(&new_url, true).await.unwrap();
    cluster.offline(|_| ()).await;
    let held = objects(&old);
    cluster.write_transactions(2).await;
    let committed = read(&cluster.client, "t").await;
    cluster.wait_problem("verified at a new URL").await;
    assert_eq!(objects(&old), held);
    copy(&old, &new);
    eventually!(
        "the URL changes",
        (admin.tiering().await.ok()?.url == new_url).then_some(())
    )
    .await;

    fs::remove_dir_all(&old).unwrap();
    cluster.tier_all().await;
    assert!(objects(&new).len() > held.len());
    assert!(read(&cluster.client, "t").await == committed);
    cluster.stop(&NODES).await;
}
