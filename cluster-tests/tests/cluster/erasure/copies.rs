//! An erasure finds a key in each form, and no queue, dead letter, mirror or restore brings its messages back.

use std::fs;
use std::path::Path;

use imprint_client::{NewMessage, ProducerOptions, UserHeader, WorkerOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use super::{KEY, SECRET, files_with, json, search};
use crate::mirror::{QUICK, ok, says, wait_state};
use crate::standby::one_node;

fn file(cluster: &Cluster, text: &str) -> String {
    let path = cluster.dir().join("input");
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Writes `count` values of the key, each after one of another key. `target` is a topic and flags.
fn fill(cluster: &Cluster, target: &str, count: usize) {
    let lines = (0..count).map(|n| format!("other=stays-{n}\n{KEY}={SECRET}\n"));
    let input = file(cluster, &String::from_iter(lines));
    ok(cluster, &format!("produce {target} -K = --file {input}"));
}

fn register_key(cluster: &Cluster, schema: &str) {
    let path = file(cluster, schema);
    ok(
        cluster,
        &format!("schema register t-key {path} --type avro"),
    );
}

fn erase(cluster: &Cluster, topics: &str) {
    says(
        cluster,
        &format!("topic erase {topics} --key {KEY} --wait -y"),
        0,
        "done",
    );
}

/// Checks that the topic has only the other key's values from [`fill`], at their offsets.
#[track_caller]
fn assert_erased(cluster: &Cluster, topic: &str, count: usize) {
    let expected = (0..count).map(|n| format!("{}:stays-{n};", 2 * n));
    assert_eq!(
        ok(cluster, &format!("consume {topic} -e -f %o:%v;")),
        String::from_iter(expected)
    );
}

#[track_caller]
fn assert_no_file_has_it(cluster: &mut Cluster) {
    cluster.kill(1);
    assert_eq!(files_with(cluster, 1, SECRET).unwrap(), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_found_in_each_version_of_its_schema_and_text_that_matches_none_fails() {
    let cluster = one_node(&[]).await;
    ok(&cluster, "topic create t bare --set cleanup_policy=compact");
    for added in ["", r#",{"name":"r","type":"string","default":"eu"}"#] {
        let schema = format!(
            r#"{{"type":"record","name":"K","fields":[{{"name":"id","type":"string"}}{added}]}}"#
        );
        register_key(&cluster, &schema);
        let input = file(
            &cluster,
            &format!("{{\"id\":\"a\"}}={SECRET}\n{{\"id\":\"b\"}}=stays\n"),
        );
        for topic in ["t", "bare"] {
            ok(
                &cluster,
                &format!("produce {topic} -K = --key-subject t-key --file {input}"),
            );
        }
    }
    let erase = |rest: &str| format!("topic erase {rest} --wait -y");
    says(
        &cluster,
        &erase(r#"t --key {"id":"a","r":"eu"}"#),
        0,
        "done",
    );
    assert_eq!(ok(&cluster, "consume t -e -f %v").replace("stays", ""), "");
    says(&cluster, &erase("t --key a"), 2, "cannot encode the key");
    says(
        &cluster,
        &erase(r#"bare --key {"id":"a"}"#),
        2,
        "--key-subject",
    );
    says(
        &cluster,
        &erase(r#"bare --key {"id":"a"} --key-subject t-key"#),
        0,
        "done",
    );
    assert!(!ok(&cluster, "consume bare -e").contains(SECRET));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_found_under_an_older_schema_that_lacks_a_nested_default() {
    let cluster = one_node(&[]).await;
    ok(&cluster, "topic create t");
    for added in ["", r#",{"name":"r","type":"string","default":"eu"}"#] {
        let inner = format!(
            r#"{{"type":"record","name":"I","fields":[{{"name":"id","type":"string"}}{added}]}}"#
        );
        let schema =
            format!(r#"{{"type":"record","name":"K","fields":[{{"name":"of","type":{inner}}}]}}"#);
        register_key(&cluster, &schema);
        let input = file(
            &cluster,
            &format!(
                "{}={SECRET}\n{}=stays\n",
                r#"{"of":{"id":"a"}}"#, r#"{"of":{"id":"b"}}"#
            ),
        );
        ok(
            &cluster,
            &format!("produce t -K = --key-subject t-key --file {input}"),
        );
    }
    ok(
        &cluster,
        r#"topic erase t --key {"of":{"id":"a","r":"eu"}} --wait -y"#,
    );
    assert_eq!(ok(&cluster, "consume t -e"), "stays\nstays\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_restore_brings_back_dead_letters_that_were_gone_at_the_erasure_or_a_kept_job() {
    let _pair = Cluster::lock_pair();
    let cluster = one_node(&[]).await;
    let store = cluster.dir().join("store").display().to_string();
    ok(&cluster, "topic create jobs dead");
    fill(&cluster, "jobs", 2);
    for (queue, rest) in [("keeps", ""), ("buries", "--dead-letter dead")] {
        ok(
            &cluster,
            &format!("group configure {queue} --max-deliveries 2 --from start {rest}"),
        );
        cluster.imprint(&["consume", "jobs", "--queue", queue, "-e", "--exec", "false"]);
    }
    let letters = |cluster: &Cluster, topic: &str| {
        let all = ok(cluster, &format!("consume {topic} -e"));
        [SECRET, "stays"].map(|text| all.matches(text).count())
    };
    eventually!(
        "the dead letters are written",
        letters(&cluster, "dead") == [2, 2]
    )
    .await;
    ok(&cluster, &format!("backup {store}"));
    let listed = json(&cluster, &format!("restore {store} --list")).unwrap();
    let restore = format!(
        "restore {store} --backup {}",
        listed[0]["backup"].as_str().unwrap()
    );
    ok(&cluster, "topic delete dead -y --ignore loses-dead-letters");
    erase(&cluster, "jobs");
    ok(&cluster, &format!("backup {store}"));
    for (name, flags) in [("copy", "--as copy"), ("dead", "")] {
        ok(&cluster, &format!("{restore} --topic dead {flags}"));
        assert_eq!(letters(&cluster, name), [0, 2]);
    }

    let new = one_node(&[]).await;
    ok(&new, &format!("{restore} --allow-open"));
    assert_eq!(letters(&new, "dead"), [0, 2]);
    says(&new, "group retry keeps", 0, "2 waiting");

    // A later topic of that name has the same offsets.
    ok(&cluster, "topic delete jobs -y");
    ok(&cluster, "topic create jobs");
    fill(&cluster, "jobs", 1);
    cluster.imprint(&[
        "consume", "jobs", "--queue", "buries", "-e", "--exec", "false",
    ]);
    eventually!(
        "it has dead letters too",
        letters(&cluster, "dead") == [1, 3]
    )
    .await;
    ok(&cluster, &format!("backup {store}"));
    ok(
        &cluster,
        &format!("restore {store} --topic dead --as later"),
    );
    assert_eq!(letters(&cluster, "later"), [1, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_erases_a_table_a_log_kept_jobs_and_dead_letters() {
    let mut cluster = one_node(&[]).await;
    ok(&cluster, "topic create table --set cleanup_policy=compact");
    ok(&cluster, "topic create log jobs dead");
    for (topic, count) in [("table", 20), ("log", 20), ("jobs", 12)] {
        fill(&cluster, topic, count);
    }
    for (queue, rest) in [("keeps", ""), ("buries", "--dead-letter dead")] {
        ok(
            &cluster,
            &format!("group configure {queue} --max-deliveries 2 --from start {rest}"),
        );
        cluster.imprint(&["consume", "jobs", "--queue", queue, "-e", "--exec", "false"]);
    }
    let letters = |text| ok(&cluster, "consume dead -e").matches(text).count();
    eventually!("the dead letters are written", letters(SECRET) == 12).await;
    says(
        &cluster,
        &format!("topic erase jobs --key {KEY} --dry-run"),
        0,
        "dead",
    );

    erase(&cluster, "table log jobs");
    assert_erased(&cluster, "log", 20);
    assert_erased(&cluster, "jobs", 12);
    assert_eq!([SECRET, "stays"].map(letters), [0, 12]);
    says(&cluster, "group retry keeps", 0, "12 waiting");
    let done = ok(&cluster, "consume jobs --queue keeps -e");
    assert_eq!(
        done,
        String::from_iter((0..12).map(|n| format!("stays-{n}\n")))
    );
    assert_no_file_has_it(&mut cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_that_has_read_ahead_delivers_no_erased_job() {
    let cluster = one_node(&[]).await;
    ok(
        &cluster,
        "topic create t --set cleanup_policy=compact --set min_compaction_lag_ms=0",
    );
    let lines = String::from_iter((0..550).map(|n| format!("k{n}=stays\n")));
    let input = file(&cluster, &format!("{lines}{KEY}={SECRET}\nk=last\n"));
    ok(&cluster, &format!("produce t -K = --file {input}"));
    ok(&cluster, "group configure q --from start");
    let worker = cluster
        .client()
        .worker("q", &["t"], WorkerOptions::default())
        .await;
    let mut worker = worker.unwrap();
    worker.next().await.unwrap().accept().await.unwrap();
    erase(&cluster, "t");
    let mut jobs = Vec::new();
    while !jobs.iter().any(|job| job == "last") {
        for job in worker.next_batch(50).await.unwrap() {
            jobs.push(job.payload.clone());
            job.accept().await.unwrap();
        }
    }
    // The erasure's tombstone is empty.
    jobs.retain(|job| job != "stays" && !job.is_empty());
    assert_eq!(jobs, ["last"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_headers_of_a_tombstone_go_and_so_does_the_empty_key() {
    let mut cluster = one_node(&[]).await;
    ok(&cluster, "topic create t --set cleanup_policy=compact");
    let producer = cluster
        .client()
        .producer("t", ProducerOptions::default())
        .await
        .unwrap();
    let tombstone = NewMessage {
        key: Some(KEY.as_bytes()),
        headers: &[
            NewMessage::tombstone_header(),
            UserHeader::text("why", SECRET),
        ],
        ..NewMessage::default()
    };
    drop(producer.send(tombstone).await.unwrap());
    producer.close().await.unwrap();
    erase(&cluster, "t");
    assert!(!ok(&cluster, "consume t -e -o json").contains(SECRET));
    assert_eq!(
        json(&cluster, "topic erase t --key= --wait -y").unwrap()["state"],
        "done"
    );
    assert_no_file_has_it(&mut cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_restore_of_an_older_backup_brings_the_messages_back() {
    let _pair = Cluster::lock_pair();
    let cluster = one_node(&[]).await;
    let store = cluster.dir().join("store").display().to_string();
    ok(
        &cluster,
        "topic create t --set cleanup_policy=compact --set min_compaction_lag_ms=0",
    );
    ok(&cluster, "topic create twin");
    fill(&cluster, "twin", 1);
    fill(&cluster, "t", 1);
    ok(&cluster, &format!("backup {store}"));
    let listed = json(&cluster, &format!("restore {store} --list")).unwrap();
    let first = listed[0]["backup"].as_str().unwrap();
    erase(&cluster, "t");
    ok(&cluster, "topic delete t -y");
    for (name, flags) in [("t", ""), ("copy", "--as copy")] {
        ok(&cluster, &format!("restore {store} --topic t {flags}"));
        assert_erased(&cluster, name, 1);
        says(&cluster, &format!("topic erasures {name}"), 0, "done");
    }
    ok(&cluster, "topic delete copy -y");
    ok(&cluster, &format!("restore {store} --topic twin --as copy"));
    says(&cluster, "consume copy -e", 0, SECRET);
    ok(&cluster, "topic delete copy -y");
    // A topic of that name has the same offsets.
    ok(&cluster, "topic delete t -y");
    ok(&cluster, "topic create t");
    fill(&cluster, "t", 1);
    ok(&cluster, &format!("backup {store}"));
    assert_eq!(
        search(&Path::new(&store).join("manifests"), KEY).unwrap(),
        ""
    );

    let new = one_node(&[]).await;
    ok(
        &new,
        &format!("restore {store} --backup {first} --allow-open"),
    );
    assert_erased(&new, "t", 1);
    drop(new);
    let new = one_node(&[]).await;
    ok(&new, &format!("restore {store} --allow-open"));
    says(&new, "consume t -e", 0, SECRET);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_follows_an_erasure_also_of_what_its_source_had_trimmed() {
    let _pair = Cluster::lock_pair();
    let (main, mut standby) = (one_node(&[]).await, one_node(&[QUICK]).await);
    ok(&main, "topic create trimmed --set cleanup_policy=compact");
    ok(&main, "topic create log");
    fill(&main, "trimmed", 1);
    fill(&main, "log", 5);
    ok(
        &standby,
        &format!(
            "mirror create main --imprint {} --topics *",
            main.servers()[0]
        ),
    );
    wait_state(&standby, &["trimmed", "log"], "mirroring").await;
    ok(&main, "topic trim trimmed --before end -y");
    for topic in ["trimmed", "log"] {
        erase(&main, topic);
        eventually!(
            format!("the mirror of {topic} has followed"),
            json(&standby, &format!("topic erasures {topic}")),
            |all| {
                let all = all.as_ref().and_then(|all| all.as_array());
                all.is_some_and(|all| {
                    !all.is_empty() && all.iter().all(|one| one["state"] == "done")
                })
            }
        )
        .await;
    }
    assert_erased(&standby, "log", 5);
    says(&standby, "mirror verify", 0, "");
    assert_no_file_has_it(&mut standby);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_carries_an_erasure_that_its_link_has_not_seen_yet() {
    let _pair = Cluster::lock_pair();
    let (main, mut standby) = (
        one_node(&[]).await,
        one_node(&[("IMPRINT_MIRROR_INTERVAL", "5m")]).await,
    );
    // The erasure would add this setting, for which a promotion waits too.
    ok(&main, "topic create t --set compress_history=false");
    fill(&main, "t", 5);
    ok(
        &standby,
        &format!(
            "mirror create main --imprint {} --topics t",
            main.servers()[0]
        ),
    );
    wait_state(&standby, &["t"], "mirroring").await;
    says(&standby, "consume t -e", 0, SECRET);
    ok(&main, &format!("topic erase t --key {KEY} -y"));
    ok(&standby, "mirror promote t");
    says(&main, "topic erasures t", 0, "done");
    ok(&standby, "mirror delete main");
    ok(&standby, "topic erasures t --id 1 --wait");
    assert_erased(&standby, "t", 5);
    assert_no_file_has_it(&mut standby);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_copies_a_damaged_chunk_again() {
    let cluster = one_node(&[]).await;
    let store = cluster.dir().join("store");
    ok(&cluster, "topic create t");
    fill(&cluster, "t", 5);
    let (backup, verify) = (
        format!("backup {}", store.display()),
        format!("restore {} --verify", store.display()),
    );
    ok(&cluster, &backup);
    let chunks = search(&store.join("data"), "").unwrap();
    let chunk = chunks.lines().next().unwrap();
    let mut bytes = fs::read(chunk).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(chunk, bytes).unwrap();
    for _ in 0..2 {
        fill(&cluster, "t", 1);
        ok(&cluster, &backup);
        ok(&cluster, &verify);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_backup_reuses_no_chunk_whose_trimmed_part_has_an_erased_message() {
    let cluster = one_node(&[]).await;
    let store = cluster.dir().join("store");
    ok(&cluster, "topic create t");
    fill(&cluster, "t", 1);
    ok(
        &cluster,
        &format!("produce t --file {}", file(&cluster, "stays\n")),
    );
    let backup = format!("backup {} --keep 1", store.display());
    ok(&cluster, &backup);
    ok(&cluster, "topic trim t --before 2 -y");
    erase(&cluster, "t");
    ok(&cluster, &backup);
    assert_eq!(search(&store, SECRET).unwrap(), "");
}
