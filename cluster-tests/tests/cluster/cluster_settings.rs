//! Nodes whose settings differ, and the commands that set them for all.

use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;
use std::{fs, os::unix::fs::PermissionsExt};

use crate::access::REQUIRED;
use crate::mirror::{ok, says};

const PASSWORD: &str = "of-the-administrator";

/// The exit status and all output.
fn at(cluster: &Cluster, id: u64, line: &str) -> (i32, String) {
    let output = cluster.imprint_at(id, &Vec::from_iter(line.split_whitespace()));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().unwrap_or(-1), text)
}

#[track_caller]
fn says_at(cluster: &Cluster, id: u64, line: &str, status: i32, text: &str) {
    let found = at(cluster, id, line);
    assert!(
        found.0 == status && found.1.contains(text),
        "node {id}: {line}: {found:?}"
    );
}

async fn comes_to_say(cluster: &Cluster, id: u64, line: &str, text: &str) {
    let what = format!("node {id} says {text:?} to {line}");
    eventually!(what, at(cluster, id, line), |found| found.1.contains(text)).await;
}

fn restart(cluster: &mut Cluster, id: u64, settings: &[(&str, &str)]) {
    cluster.stop(id);
    cluster.set(settings);
    cluster.start_node(id);
}

/// Writes a password's file. Returns its path, and the flags that log in with it.
fn login(cluster: &Cluster, user: &str, password: &str) -> (String, String) {
    let path = cluster.dir().join(password).display().to_string();
    fs::write(&path, password).unwrap();
    (
        path.clone(),
        format!("--user {user} --password-file {path}"),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_without_logins_gives_no_stranger_the_cluster_and_only_a_command_opens_it() {
    let mut cluster = Cluster::prepare().await;
    let (file, admin) = login(&cluster, "admin", PASSWORD);
    let open = [("IMPRINT_AUTH_ADMIN_PASSWORD_FILE", file.as_str())];
    let closed = [open[0], REQUIRED];
    for (id, settings) in [(1, &closed[..]), (2, &closed), (3, &open)] {
        cluster.set(settings);
        cluster.start_node(id);
    }
    says_at(&cluster, 1, &format!("cluster wait-ready {admin}"), 0, "");
    for line in [
        "user create mallory --no-password",
        "member add 4 127.0.0.1:1",
        "cluster config set auth.required=false --yes",
    ] {
        says_at(&cluster, 3, line, 1, "another node has auth.required");
    }
    says_at(
        &cluster,
        3,
        &format!("cluster health {admin}"),
        4,
        "but node 3 serves anyone",
    );
    says_at(&cluster, 3, &format!("topic create t {admin}"), 0, "");

    restart(&mut cluster, 3, &closed);
    says_at(&cluster, 3, &format!("cluster wait-ready {admin}"), 0, "");
    // It loses the setting, and then starts without a controller to ask.
    cluster.kill_all();
    cluster.set(&open);
    cluster.start_node(3);
    says_at(
        &cluster,
        3,
        "consume t -e --allow-stale --at 3",
        1,
        "UNAUTHENTICATED",
    );
    for id in [1, 2] {
        cluster.start_node(id);
    }
    says_at(&cluster, 3, &format!("cluster wait-ready {admin}"), 0, "");
    for id in 1..=3 {
        says_at(&cluster, id, "topic list", 1, "UNAUTHENTICATED");
    }

    // Nor does an empty volume open it.
    cluster.kill(3);
    fs::remove_dir_all(&cluster.node(3).data_dir).unwrap();
    eventually!(
        "the volume is retired",
        at(&cluster, 1, &format!("member replace 3 --yes {admin}")),
        |found| found.0 == 0
    )
    .await;
    cluster.start_node(3);
    says_at(
        &cluster,
        3,
        "topic delete t --yes --timeout 60s",
        1,
        "UNAUTHENTICATED",
    );

    let opening = format!("cluster config set auth.required=false {admin}");
    says_at(&cluster, 1, &opening, 2, "lets anyone who reaches a node");
    says_at(&cluster, 1, &format!("{opening} --yes"), 0, "command");
    for id in 1..=3 {
        comes_to_say(&cluster, id, "topic describe t", "replication").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_locks_its_caller_out_and_a_password_file_gets_in_after_all_are_lost() {
    let mut cluster = Cluster::start().await;
    let (file, root) = login(&cluster, "root", PASSWORD);
    ok(
        &cluster,
        &format!("user create root --new-password-file {file}"),
    );
    let closing = "cluster config set auth.required=true auth.admins=root";
    says(&cluster, closing, 2, "you could not undo this");
    ok(&cluster, &format!("{closing} {root}"));
    says(
        &cluster,
        &format!("cluster config unset auth.admins {root}"),
        2,
        "you could not undo this",
    );
    for id in 1..=3 {
        says_at(&cluster, id, "topic list", 1, "UNAUTHENTICATED");
    }

    let (file, root) = login(&cluster, "root", "a-password-for-emergencies");
    let with_file = ("IMPRINT_AUTH_ADMIN_PASSWORD_FILE", file.as_str());
    restart(&mut cluster, 2, &[with_file]);
    eventually!(
        "the log names the administrators",
        cluster.log_of(2).contains("admins=\"root\"")
    )
    .await;
    restart(
        &mut cluster,
        2,
        &[with_file, ("IMPRINT_AUTH_ADMINS", "root")],
    );
    says_at(
        &cluster,
        2,
        &format!("user create other --new-password-file {file} {root}"),
        0,
        "",
    );
    says_at(
        &cluster,
        2,
        &format!("acl grant other admin --cluster {root}"),
        0,
        "",
    );
    says_at(
        &cluster,
        1,
        &format!("user list --user other --password-file {file}"),
        0,
        "root",
    );
    cluster.kill_all();
    let logs = [1, 2, 3].map(|id| cluster.log_of(id)).concat();
    assert!(
        logs.lines()
            .any(|line| line.contains("audit: UpdateClusterConfig")
                && line.contains("user=\"root\""))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_the_closing_admits_no_stranger_while_it_catches_up() {
    let mut cluster = Cluster::prepare().await;
    let (file, admin) = login(&cluster, "admin", PASSWORD);
    cluster.set(&[("IMPRINT_AUTH_ADMIN_PASSWORD_FILE", &file)]);
    cluster.start_all().await;
    says_at(&cluster, 3, "cluster wait-ready", 0, "");
    cluster.stop(3);
    let closing = format!("cluster config set auth.required=true {admin}");
    for flag in ["", "--yes"] {
        let line = format!("{closing} {flag}");
        says_at(&cluster, 1, &line, 4, "node 3 has not confirmed");
    }
    says_at(&cluster, 2, "topic list", 1, "UNAUTHENTICATED");
    cluster.kill_all();
    cluster.start_node(3);
    let server = cluster.node(3).client.clone();
    let stranger = tokio::spawn(async move {
        let options = imprint_client::ClientOptions {
            deadline: imprint_cluster_tests::cluster::PATIENCE,
            ..Default::default()
        };
        let client = imprint_client::Client::connect(&[server], options).unwrap();
        client
            .backups()
            .checkpoint()
            .await
            .map(drop)
            .unwrap_err()
            .code()
    });
    // It is open by all that it knows.
    comes_to_say(&cluster, 3, "cluster config get auth.required", "false").await;
    for id in [1, 2] {
        cluster.start_node(id);
    }
    assert_eq!(
        stranger.await.unwrap(),
        imprint_client::Code::Unauthenticated
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_count_once_all_agree_and_a_command_overrides_them_on_every_node() {
    const GET: &str = "cluster config get topics.default_retention";
    let (week, day) = (
        [("IMPRINT_TOPICS_DEFAULT_RETENTION", "7d")],
        [("IMPRINT_TOPICS_DEFAULT_RETENTION", "24h")],
    );
    let mut cluster = Cluster::start_with(&week).await;
    let retention = |cluster: &Cluster, id, topic: &str| {
        says_at(cluster, id, &format!("topic create {topic}"), 0, "");
        let (_, json) = at(cluster, id, &format!("topic describe {topic} -o json"));
        let topic: serde_json::Value = serde_json::from_str(&json).unwrap();
        topic["settings"]["retention_ms"].clone()
    };
    comes_to_say(&cluster, 1, GET, "nodes").await;
    restart(&mut cluster, 1, &day);
    comes_to_say(&cluster, 1, GET, "earlier").await;
    ok(&cluster, "cluster wait-ready");
    assert_eq!(retention(&cluster, 1, "a"), "604800000");
    comes_to_say(
        &cluster,
        2,
        "cluster health",
        "topics.default_retention differs: node 1 has \"1d\", node 2, 3 has \"7d\"",
    )
    .await;
    for id in [2, 3] {
        restart(&mut cluster, id, &day);
        says_at(&cluster, id, "cluster wait-ready", 0, "");
    }
    assert_eq!(retention(&cluster, 1, "b"), "86400000");

    ok(
        &cluster,
        "cluster config set log.retention.ms=-1 topics.min_replication=3 limits.max_batch_bytes=1KiB",
    );
    assert_eq!(retention(&cluster, 3, "c"), serde_json::Value::Null);
    says(&cluster, "topic create d -r 1", 2, "topics.min_replication");
    says(
        &cluster,
        "topic set-replication c 1",
        2,
        "topics.min_replication",
    );
    let large = cluster.dir().join("large");
    fs::write(&large, "x".repeat(2000)).unwrap();
    let produce = format!("produce c --file {}", large.display());
    assert_ne!(at(&cluster, 3, &produce).0, 0);
    ok(&cluster, "cluster config unset limits.max_batch_bytes");
    eventually!(
        "the limit is back",
        at(&cluster, 3, &produce),
        |found| found.0 == 0
    )
    .await;
    for (line, text) in [
        (
            "set limits.max_batch_bytes=32MiB",
            "limits.max_topic_batch_bytes",
        ),
        ("set groups.max_members=0", "out of range"),
        ("set groups.max_member=9", "did you mean groups.max_members"),
        ("set rack=a", "belongs to each node"),
        ("set topics.min_replication=5", "above the 3 node(s)"),
        ("set kafka.default_replication=1", "is below topics.min"),
        ("set groups.forget_after=1h", "deletes the consumer groups"),
    ] {
        says(&cluster, &format!("cluster config {line}"), 2, text);
    }

    // Its replica of the controller may not know that the last change was committed.
    ok(&cluster, "cluster config set topics.default_retention=30d");
    comes_to_say(&cluster, 3, GET, "30d").await;
    cluster.kill_all();
    cluster.start_node(3);
    says_at(&cluster, 3, GET, 0, "30d");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_loses_its_kafka_listener_leads_nothing_and_health_names_it() {
    let mut cluster = Cluster::prepare().await;
    let fast = ("IMPRINT_BALANCE_INTERVAL", "200ms");
    for id in 1..=3 {
        cluster.set(&[
            fast,
            ("IMPRINT_KAFKA_LISTENERS", &cluster.kafka_address(id)),
        ]);
        cluster.start_node(id);
    }
    cluster.wait_ready().await;
    ok(&cluster, "topic create before -p 6");
    restart(&mut cluster, 3, &[fast]);
    comes_to_say(
        &cluster,
        1,
        "cluster health",
        "node 3 lacks the Kafka listener",
    )
    .await;
    says_at(&cluster, 3, "cluster wait-ready", 0, "");
    // It is the preferred leader of two of these.
    ok(&cluster, "topic create after -p 6");
    let admin = cluster.client().admin();
    let leaders = async || {
        let status = admin.replication_status().await.ok()?;
        Some(Vec::from_iter(status.nodes.iter().map(|node| node.leaders)))
    };
    eventually!("the others lead all", leaders().await, |found| found
        .as_deref()
        == Some(&[6, 6, 0][..]))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_users_lose_their_permissions_on_the_data_and_the_buckets_directory() {
    let mut cluster = Cluster::prepare().await;
    let (data, bucket) = (
        cluster.node(1).data_dir.clone(),
        cluster.dir().join("bucket"),
    );
    for dir in [&data, &bucket] {
        fs::create_dir_all(dir).unwrap();
        fs::set_permissions(dir, PermissionsExt::from_mode(0o755)).unwrap();
    }
    cluster.start_all().await;
    ok(
        &cluster,
        &format!("cluster tiering file://{}", bucket.display()),
    );
    let mode = |path: &std::path::Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode(&data), mode(&bucket)], [0o750; 2]);
    for path in [
        cluster.node(2).data_dir.clone(),
        data.join("identity"),
        data.join("state"),
    ] {
        assert_eq!(mode(&path) & 0o007, 0, "{path:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_opens_or_sends_a_password_beyond_loopback_unless_told() {
    let mut cluster = Cluster::prepare().await;
    cluster.set(&[("IMPRINT_LISTEN_REGISTRY", "0.0.0.0:0")]);
    cluster.start_node(1);
    assert_eq!(cluster.wait_exit(1).await, Some(2));
    assert!(cluster.log_of(1).contains("auth.required = false"));
    let (_, admin) = login(&cluster, "admin", PASSWORD);
    says(
        &cluster,
        &format!("topic list --server node.invalid {admin}"),
        2,
        "--allow-plaintext-login",
    );
}
