//! A standby: one cluster mirrors another. `kafka_clients::mirror` has Kafka as the source.

mod verdict;

use std::collections::BTreeMap;

use imprint_client::{NewMessage, Position, ProducerOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::seaweed::Seaweed;
use imprint_corpus::eventually;
use serde_json::Value;

use crate::access::{self, PASSWORD, REQUIRED};
use crate::tour::{blocks, document, run};

pub const QUICK: (&str, &str) = ("IMPRINT_MIRROR_INTERVAL", "500ms");

/// Runs a command line, and checks its exit status and that its output has `text`. Returns stdout.
#[track_caller]
pub fn says(cluster: &Cluster, line: &str, status: i32, text: &str) -> String {
    let output = cluster.imprint(&Vec::from_iter(line.split_whitespace()));
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    let has_text = stdout.contains(text) || stderr.contains(text);
    assert!(
        output.status.code() == Some(status) && has_text,
        "{line}: {}: {stdout}{stderr}",
        output.status
    );
    stdout
}

#[track_caller]
pub fn ok(cluster: &Cluster, line: &str) -> String {
    says(cluster, line, 0, "")
}

/// By topic, over all links.
pub fn mirrors(cluster: &Cluster) -> BTreeMap<String, Value> {
    let links: Value =
        serde_json::from_slice(&cluster.imprint(&["mirror", "status", "-o", "json"]).stdout)
            .unwrap_or_default();
    let all = links
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(|link| link["mirrors"].as_array().unwrap());
    all.map(|mirror| (mirror["topic"].as_str().unwrap().to_owned(), mirror.clone()))
        .collect()
}

/// Waits until these mirrors are in a state, and unless that is `halted`, have all that their source was last seen to have.
pub async fn wait_state(cluster: &Cluster, topics: &[&str], state: &str) {
    eventually!(format!("{topics:?} are {state}"), {
        let mirrors = mirrors(cluster);
        let is_there = |mirror: &Value| {
            mirror["state"] == state && (state == "halted" || mirror["lag_records"] == 0)
        };
        topics
            .iter()
            .all(|topic| mirrors.get(*topic).is_some_and(is_there))
    })
    .await;
}

/// Waits until a command's output has `text`.
pub async fn wait_says(cluster: &Cluster, line: &str, text: &str) {
    let args = Vec::from_iter(line.split_whitespace());
    eventually!(
        format!("{line} says {text:?}"),
        String::from_utf8_lossy(&cluster.imprint(&args).stdout).into_owned(),
        |found| found.contains(text)
    )
    .await;
}

async fn write(cluster: &Cluster, topic: &str, count: usize, bytes: usize) {
    let producer = cluster
        .client()
        .producer(topic, ProducerOptions::default())
        .await
        .unwrap();
    for number in 0..count {
        let (key, payload) = (format!("k{}", number % 10), format!("{number:bytes$}"));
        let message = NewMessage {
            key: Some(key.as_bytes()),
            payload: payload.as_bytes(),
            ..NewMessage::default()
        };
        drop(producer.send(message).await.unwrap());
    }
    producer.close().await.unwrap();
}

/// With ids, and the server's and the producer's times.
fn messages(cluster: &Cluster, topic: &str) -> Vec<String> {
    let mut lines = Vec::from_iter(
        ok(cluster, &format!("consume {topic} -e -o json"))
            .lines()
            .map(str::to_owned),
    );
    lines.sort();
    lines
}

fn link(source: &Cluster, options: &str) -> String {
    format!(
        "mirror create main --imprint {} --topics * {options}",
        source.servers().join(",")
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_takes_over_as_its_page_says_with_messages_groups_and_queues() {
    let _pair = Cluster::lock_pair();
    let (mut main, mut standby) = (Cluster::start().await, Cluster::start_with(&[QUICK]).await);
    ok(&main, "topic create orders jobs -p 2");
    ok(&main, "topic create table --set cleanup_policy=compact");
    for topic in ["orders", "jobs", "table"] {
        write(&main, topic, 100, 1).await;
    }
    ok(&main, "topic compact table --wait");
    ok(&main, "group configure workers --from start");
    let read = ok(&main, "consume orders -g billing -n 30")
        + &ok(&main, "consume jobs --queue workers -n 40");
    let page = document("docs/standby.md").replace("main1:7460", &main.servers().join(","));
    let step = |standby: &Cluster, fence| {
        run(&format!(
            "export IMPRINT_SERVER={}\n{}",
            standby.servers().join(","),
            blocks(&page, fence)
        ))
    };
    step(&standby, "```sh standby");
    standby.kill(1);
    write(&main, "orders", 100, 1).await;
    standby.start_node(1);
    wait_state(&standby, &["orders", "jobs", "table"], "mirroring").await;
    says(&standby, "mirror verify", 0, "are equal");
    let expected = ["orders", "jobs", "table"].map(|topic| (topic, messages(&main, topic)));
    says(
        &standby,
        "topic add-partitions orders --total 3",
        1,
        "TOPIC_IS_MIRROR",
    );
    says(&standby, "topic erase table -k k -y", 1, "TOPIC_IS_MIRROR");

    main.kill_all();
    step(&standby, "```sh failover");
    for (topic, expected) in expected {
        assert_eq!(messages(&standby, topic), expected, "{topic}");
    }
    let rest = ok(&standby, "consume orders -g billing -e")
        + &ok(&standby, "consume jobs --queue workers -e");
    assert_eq!(read.lines().count() + rest.lines().count(), 300);
    write(&standby, "orders", 10, 1).await;
    assert_eq!(messages(&standby, "orders").len(), 210);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trial_run_of_a_group_or_queue_is_replaced_only_on_request() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (Cluster::start().await, Cluster::start_with(&[QUICK]).await);
    ok(&main, "topic create jobs");
    write(&main, "jobs", 30, 1).await;
    let readers = [("billing", "-g"), ("workers", "--queue")];
    for (name, flag) in readers {
        ok(&main, &format!("consume jobs {flag} {name} -n 10"));
    }
    ok(&standby, &link(&main, ""));
    wait_state(&standby, &["jobs"], "mirroring").await;
    for (name, flag) in readers {
        let rest = || ok(&standby, &format!("consume jobs {flag} {name} -e"));
        let trial = rest();
        assert_eq!(trial.lines().count(), 20, "{name}");
        says(
            &standby,
            &format!("mirror move-group {name}"),
            1,
            "--overwrite",
        );
        ok(&standby, &format!("mirror move-group {name} --overwrite"));
        assert_eq!(rest(), trial, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resets_and_deletions_reach_only_the_groups_and_queues_that_are_still_copies() {
    let _pair = Cluster::lock_pair();
    let (main, standby) = (Cluster::start().await, Cluster::start_with(&[QUICK]).await);
    ok(&main, "topic create jobs other");
    let kinds = [("group", "-g"), ("queue", "--queue")];
    let left = [("reset", 25), ("deleted", 30), ("moved", 10), ("used", 10)];
    for topic in ["jobs", "other"] {
        write(&main, topic, 30, 1).await;
    }
    for (kind, flag) in kinds {
        for (fate, _) in left {
            ok(&main, &format!("consume jobs {flag} {fate}-{kind} -n 20"));
        }
    }
    ok(&standby, &link(&main, ""));
    wait_state(&standby, &["jobs", "other"], "mirroring").await;
    for (kind, flag) in kinds {
        ok(&standby, &format!("mirror move-group moved-{kind}"));
        ok(&standby, &format!("consume other {flag} used-{kind} -n 1"));
        let seek = if kind == "group" { "seek" } else { "reset" };
        for fate in ["reset", "moved"] {
            ok(
                &main,
                &format!("group {seek} {fate}-{kind} jobs --to 5 --yes"),
            );
        }
        for fate in ["deleted", "used"] {
            ok(&main, &format!("group delete {fate}-{kind} --yes"));
        }
    }
    ok(&standby, "mirror promote *");
    for (kind, flag) in kinds {
        let rest = |fate| ok(&standby, &format!("consume jobs {flag} {fate}-{kind} -e"));
        assert_eq!(
            left.map(|(fate, _)| (fate, rest(fate).lines().count())),
            left,
            "{kind}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_and_promote_wait_for_the_topics_that_have_no_mirror_yet() {
    let _pair = Cluster::lock_pair();
    let main = Cluster::start().await;
    let standby = Cluster::start_with(&[("IMPRINT_MIRROR_INTERVAL", "4s")]).await;
    ok(&main, "topic create first");
    ok(&standby, &link(&main, ""));
    wait_state(&standby, &["first"], "mirroring").await;
    for (topic, command, text) in [
        ("second", "verify", "7 record(s)"),
        ("third", "promote *", "promoted third"),
    ] {
        ok(&main, &format!("topic create {topic}"));
        write(&main, topic, 7, 1).await;
        says(&standby, &format!("mirror {command}"), 0, text);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secured_source_is_read_with_the_backup_right_and_hands_over_its_users() {
    let _pair = Cluster::lock_pair();
    let main = Cluster::start_tls(&[REQUIRED]).await;
    access::create_app(&main);
    access::admin(&main, "user create standby --new-password-file password");
    let directory = main.dir().display().to_string();
    let standby = Cluster::start_with(&[QUICK, ("IMPRINT_MIRROR_SOURCES_DIR", &directory)]).await;
    let file = format!(
        "imprint = '{}'\nca = 'tls/ca.crt'\nuser = 'standby'\npassword = '{PASSWORD}'",
        main.servers().join(",")
    );
    std::fs::write(main.dir().join("main.toml"), file).unwrap();

    says(
        &standby,
        "mirror create main --source main --topics *",
        1,
        "--allow-open",
    );
    let create = "mirror create main --source main --topics app.* --allow-open";
    says(&standby, create, 1, "lacks the backup right");
    access::admin(&main, "acl grant standby backup --cluster");
    ok(&standby, create);
    wait_state(&standby, &["app.events"], "mirroring").await;
    says(
        &standby,
        "mirror promote app.events",
        0,
        "promoted app.events",
    );

    ok(&standby, "user create standby --no-password");
    says(
        &standby,
        &format!("mirror access export main {directory}/access.json"),
        0,
        "2 user(s)",
    );
    let file = main.dir().join("access.json");
    let reviewed = std::fs::read_to_string(&file)
        .unwrap()
        .replace("\"write\"", "\"read\"");
    std::fs::write(file, reviewed).unwrap();
    access::admin(&main, "acl revoke app write --topic app.* --group app.*");
    says(
        &standby,
        &format!("mirror access import {directory}/access.json"),
        0,
        "user standby exists here",
    );
    assert_eq!(
        ok(&standby, "acl list app"),
        access::admin(&main, "acl list app")
    );
    assert!(!ok(&standby, "acl list standby").contains("backup"));
    assert!((1..=3).all(|id| !standby.log_of(id).contains(PASSWORD)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistake_at_the_source_deletes_nothing_and_a_backup_restores_an_ordinary_topic() {
    let _pair = Cluster::lock_pair();
    let main = Cluster::start().await;
    let standby = Cluster::start_with(&[QUICK, ("IMPRINT_STORAGE_RETENTION_CHECK", "200ms")]).await;
    let topics = ["gone", "trimmed", "short", "a-repartition"];
    ok(&main, &format!("topic create {}", topics.join(" ")));
    for topic in topics {
        write(&main, topic, 20, 1).await;
    }
    ok(&standby, &link(&main, ""));
    wait_state(&standby, &topics, "mirroring").await;
    ok(&standby, "topic alter trimmed --set retention_ms=1ms --yes");
    ok(&main, "topic delete gone --yes");
    ok(&main, "topic create gone");
    write(&main, "gone", 30, 2).await;
    ok(&main, "topic alter short --set retention_ms=1ms --yes");
    for topic in ["trimmed", "a-repartition"] {
        ok(&main, &format!("topic trim {topic} --before 5 --yes"));
    }
    wait_state(&standby, &["gone"], "halted").await;
    wait_says(&standby, "cluster health", "mirror accept").await;
    let counts = || topics.map(|topic| messages(&standby, topic).len());
    eventually!(
        "only what the source has trimmed expires",
        counts(),
        |counts| *counts == [20, 15, 20, 15]
    )
    .await;
    says(&standby, "mirror failover short --yes", 1, "--force");
    says(&standby, "mirror promote gone", 1, "created again");
    let status = says(&standby, "mirror status", 0, "fail it over to keep");
    assert!(!status.contains("--ignore halted"), "{status}");
    ok(&standby, "mirror accept short --yes");
    eventually!("the accepted retention applies", counts(), |counts| {
        *counts == [20, 15, 0, 15]
    })
    .await;

    let backup = standby.dir().join("backup").display().to_string();
    ok(&standby, &format!("backup {backup}"));
    ok(&standby, "mirror update main --exclude kept");
    ok(
        &standby,
        &format!("restore {backup} --topic gone --as kept"),
    );
    write(&standby, "kept", 1, 1).await;
    assert_eq!(messages(&standby, "kept").len(), 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_cleanup_policy_deletes_nothing_that_the_source_keeps() {
    let _pair = Cluster::lock_pair();
    let main = Cluster::start().await;
    let standby = Cluster::start_with(&[("IMPRINT_MIRROR_INTERVAL", "3s")]).await;
    let topics = ["stream", "table", "thinned"];
    ok(&main, "topic create stream");
    ok(
        &main,
        "topic create table thinned --set cleanup_policy=compact",
    );
    for topic in topics {
        write(&main, topic, 30, 1).await;
    }
    ok(&standby, &link(&main, ""));
    wait_state(&standby, &topics, "mirroring").await;
    ok(&standby, "mirror verify");
    ok(&standby, "topic compact thinned --wait");

    ok(&main, "topic alter thinned --set cleanup_policy=delete");
    ok(&main, "topic alter table --set cleanup_policy=delete");
    ok(
        &main,
        "topic alter stream --set cleanup_policy=compact --yes",
    );
    for topic in topics {
        says(
            &standby,
            &format!("mirror promote {topic}"),
            1,
            "mirror accept",
        );
    }
    let client = standby.client();
    let requested = client.admin().compact_topic("table", &[]).await.unwrap();
    assert!(requested[0].waiting_for.contains("mirror accept"));
    says(&standby, "mirror verify thinned", 5, "only the source has");
    ok(&standby, "mirror accept * --yes");
    says(&standby, "mirror promote thinned", 5, "only the source has");
    ok(&standby, "mirror promote stream table");
    assert_eq!(
        topics.map(|topic| messages(&standby, topic).len()),
        [30, 30, 10]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs SeaweedFS"]
async fn a_tiered_mirror_is_verified_from_the_bucket() {
    let _pair = Cluster::lock_pair();
    let (main, s3, mut standby) = (
        Cluster::start().await,
        Seaweed::start().await,
        Cluster::prepare().await,
    );
    crate::tiering::start_on_s3(
        &mut standby,
        &s3,
        &[QUICK, ("IMPRINT_STORAGE_RETENTION_CHECK", "200ms")],
    )
    .await;
    ok(&main, "topic create archive --set segment_bytes=256KiB");
    for _ in 0..8 {
        write(&main, "archive", 50, 4096).await;
    }
    ok(&standby, &link(&main, "--tiered"));
    ok(
        &standby,
        "topic alter archive --set local_retention_bytes=0",
    );
    eventually!(
        "the mirror's first file is only in the bucket",
        standby
            .client()
            .admin()
            .describe_partitions("archive")
            .await,
        |described| {
            described.as_ref().is_ok_and(|partitions| {
                partitions[0].commit_offset == 400 && partitions[0].bytes < 1 << 20
            })
        }
    )
    .await
    .unwrap();
    says(&standby, "mirror verify", 0, "400 record(s)");
    let first = standby
        .client()
        .poll("archive", 0, Position::First, Default::default())
        .await;
    assert_eq!(first.unwrap().position_offset, 0);
}
