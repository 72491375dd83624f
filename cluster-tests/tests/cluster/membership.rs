//! Clusters that grow, shrink, move replicas and recover from a lost majority.

use std::path::Path;
use std::time::{Duration, Instant};

use imprint_client::{SendOptions, v1};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::disk;
use imprint_cluster_tests::fixture::{self, Expected, clients};
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::ledger::Ledger;
use imprint_cluster_tests::load::{Load, Pace, batch_of};
use imprint_cluster_tests::tamper::{copy_dir, noise};
use imprint_corpus::eventually;

const TOPIC: &str = fixture::TOPIC;
/// Large enough to be caught in the middle of a throttled move.
const BULK: &str = "bulk";
const SETTINGS: [(&str, &str); 2] = [
    // What is cached is not throttled.
    ("IMPRINT_STORAGE_TAIL_CACHE_BYTES", "64KiB"),
    ("IMPRINT_GROUPS_FORGET_AFTER", "3650d"),
];
const PACE: Pace = Pace {
    payload_bytes: 500,
    pause: Duration::from_millis(20),
};

fn run(cluster: &Cluster, line: &str) -> String {
    eprintln!("imprint {line}");
    let args: Vec<&str> = line.split(' ').chain(["--timeout", "60"]).collect();
    String::from_utf8(cluster.imprint_ok(&args)).expect("text")
}

#[track_caller]
fn refused(cluster: &Cluster, line: &str, why: &str) {
    let output = cluster.imprint(&Vec::from_iter(line.split(' ')));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains(why),
        "{line}: {stderr}"
    );
}

async fn start(founders: usize, spares: usize) -> Cluster {
    let mut cluster = Cluster::prepare_growing(founders, spares).await;
    cluster.set(&SETTINGS);
    cluster.start_all().await;
    cluster.wait_version(3).await;
    run(
        &cluster,
        &format!("topic create {TOPIC} --set segment_bytes=64KiB"),
    );
    cluster
}

/// Three founders on the data of the last release, and three spares.
async fn prepare_released() -> (Cluster, Expected) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/data-v2");
    let mut cluster = Cluster::prepare_growing(3, 3).await;
    cluster.set(&SETTINGS);
    for node in &cluster.nodes {
        copy_dir(&dir.join(format!("node-{}", node.id)), &node.data_dir);
    }
    (cluster, Expected::read(&dir))
}

async fn fill(cluster: &Cluster, options: &str, mebibytes: u64) {
    run(cluster, &format!("topic create {BULK} {options}"));
    let (client, batch) = (cluster.client(), batch_of(&noise(256 << 10)));
    for _ in 0..mebibytes * 4 {
        client
            .send(BULK, 0, &batch, SendOptions::default())
            .await
            .expect("all are up");
    }
}

async fn fill_and_throttle(cluster: &Cluster, replication: u32) {
    fill(
        cluster,
        &format!("-r {replication} --set segment_bytes=1MiB"),
        12,
    )
    .await;
    run(cluster, "cluster moves throttle 2MiB");
}

async fn topic(cluster: &Cluster, name: &str) -> v1::Topic {
    cluster
        .client()
        .admin()
        .get_topic(name)
        .await
        .expect("it exists")
}

/// Waits until every partition of the topic is on exactly these nodes.
async fn wait_placed(cluster: &Cluster, name: &str, nodes: &[u64]) {
    eventually!(
        format!("{name} is on {nodes:?}"),
        topic(cluster, name).await.partitions,
        |partitions| {
            partitions.iter().all(|partition| {
                partition.replicas.len() == nodes.len()
                    && partition
                        .replicas
                        .iter()
                        .all(|replica| nodes.contains(&replica.node_id))
            })
        }
    )
    .await;
}

/// Waits until a part of the bulk topic is copied, and slows the rest to a crawl.
async fn wait_mid_move(cluster: &Cluster) {
    let admin = cluster.client().admin();
    let is_midway =
        |one: &v1::ReplicaMove| one.topic == BULK && one.state == "copying" && one.copied_bytes > 0;
    eventually!(
        "the move is partly done",
        admin.list_moves().await,
        |found| {
            found
                .as_ref()
                .is_ok_and(|status| status.moves.iter().any(is_midway))
        }
    )
    .await
    .unwrap();
    admin
        .set_move_throttle(64 << 10)
        .await
        .expect("the minimum");
}

/// Waits until every running node sees exactly these members as down.
async fn wait_down(cluster: &Cluster, down: &[u64]) {
    for node in cluster.nodes.iter().filter(|node| !down.contains(&node.id)) {
        eventually!(
            "liveness is known",
            cluster.imprint_at(node.id, &["member", "list", "-o", "json"]),
            |output| {
                serde_json::from_slice::<Vec<serde_json::Value>>(&output.stdout).is_ok_and(
                    |members| {
                        members.iter().all(|member| {
                            member["alive"] != down.iter().any(|id| member["node_id"] == *id)
                        })
                    },
                )
            }
        )
        .await;
    }
}

async fn voters(cluster: &Cluster) -> Vec<u64> {
    let members = cluster
        .client()
        .admin()
        .list_members()
        .await
        .expect("a node answers");
    members
        .iter()
        .filter(|member| member.controller_voter)
        .map(|member| member.node_id)
        .collect()
}

/// The names and SHA-256 digests of a node's sealed segments of the bulk topic.
async fn sealed(cluster: &Cluster, id: u64) -> Vec<(String, String)> {
    let group = topic(cluster, BULK).await.partitions[0].partition_id;
    let mut files = disk::segments(&cluster.node(id).data_dir, group).unwrap_or_default();
    files.pop();
    files
        .into_iter()
        .map(|file| (file.name, file.sha256))
        .collect()
}

/// What [`sealed`] gives once the node has all of the bulk topic: 16 segments of three batches.
async fn all_sealed(cluster: &Cluster, id: u64) -> Vec<(String, String)> {
    eventually!(
        "every segment is there",
        sealed(cluster, id).await.len(),
        |count| *count == 15
    )
    .await;
    sealed(cluster, id).await
}

async fn audit(cluster: &Cluster, load: Load) {
    load.wait_for(10).await;
    hold_audit(cluster, &topic(cluster, TOPIC).await, &load.finish().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_default_factor_follows_a_single_node_that_is_replaced() {
    let mut cluster = start(1, 2).await;
    cluster.add_node(2, 1);
    wait_placed(&cluster, TOPIC, &[1, 2]).await;
    run(&cluster, "topic create chosen -r 2");
    refused(&cluster, "member remove 1 --yes", "topic \"chosen\" has");
    run(&cluster, "topic delete chosen --yes");
    run(&cluster, "member remove 1 --yes --wait");
    wait_placed(&cluster, TOPIC, &[2]).await;
    cluster.add_node(3, 2);
    wait_placed(&cluster, TOPIC, &[2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_forms_a_second_cluster_on_an_empty_volume_serves_nothing() {
    let mut cluster = start(1, 1).await;
    cluster.add_node(2, 1);
    cluster.kill(1);
    std::fs::remove_dir_all(&cluster.node(1).data_dir).expect("a stopped node's directory");
    cluster.start_node(1);
    let ask = |line: &str| {
        let args = Vec::from_iter(line.split(' ').chain(["--timeout", "2"]));
        String::from_utf8_lossy(&cluster.imprint_at(1, &args).stderr).into_owned()
    };
    let cause = "node 2 of another cluster expects a member";
    eventually!("it names the cause", ask("topic list"), |said| said
        .contains(cause))
    .await;
    let said = ask(&format!("topic create {TOPIC}"));
    assert!(said.contains(cause), "{said}");
    let ready = cluster.imprint_at(1, &["cluster", "wait-ready", "--local", "--timeout", "1"]);
    assert!(!ready.status.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_grows_to_three_with_a_kill_during_the_move() {
    let mut cluster = start(1, 2).await;
    let load = Load::start_paced(&cluster, TOPIC, 2, PACE);
    let read_one = format!("consume {TOPIC} --group readers -n 1 -f %o");
    assert_eq!(run(&cluster, &read_one), "0");
    fill_and_throttle(&cluster, 1).await;
    refused(&cluster, "member remove 1 --yes", "the last member");
    run(&cluster, "topic create chosen -r 1");
    cluster.add_node(2, 1);
    // Its seed does not lead the controller.
    cluster.add_node(3, 2);
    wait_down(&cluster, &[]).await;
    // The other topic took the default factor, and grows by itself.
    run(&cluster, "topic set-replication bulk 3");
    wait_mid_move(&cluster).await;
    cluster.kill(3);
    wait_down(&cluster, &[3]).await;
    eventually!(
        "the blocker is named",
        run(&cluster, "cluster moves"),
        |said| said.contains("node 3 is down")
    )
    .await;
    load.wait_for(10).await;
    cluster.start_node(3);
    run(&cluster, "cluster moves throttle 0");
    for name in [TOPIC, BULK, "@groups"] {
        wait_placed(&cluster, name, &[1, 2, 3]).await;
    }
    run(&cluster, "cluster moves --wait");
    assert_eq!(voters(&cluster).await, [1, 2, 3]);
    assert_eq!(topic(&cluster, "chosen").await.replication, 1);
    assert!(!run(&cluster, "cluster status").contains("fewer replicas"));
    run(&cluster, "topic delete chosen --yes");
    for id in [2, 3] {
        assert_eq!(
            all_sealed(&cluster, id).await,
            all_sealed(&cluster, 1).await
        );
    }
    cluster.kill(1);
    load.wait_for(10).await;
    assert_eq!(run(&cluster, &read_one), "1", "without the founder");
    cluster.start_node(1);
    audit(&cluster, load).await;
}

/// Three nodes become five, then nodes 4, 5 and 6. Node 3 is removed while it is dead.
async fn replace_all_founders(cluster: &mut Cluster) -> Ledger {
    let load = Load::start_paced(cluster, TOPIC, 2, PACE);
    fill_and_throttle(cluster, 3).await;
    let original = all_sealed(cluster, 1).await;
    cluster.add_node(4, 1);
    cluster.add_node(5, 4);
    wait_down(cluster, &[]).await;
    run(cluster, "member remove 1 --yes");
    wait_mid_move(cluster).await;
    let status = cluster
        .client()
        .admin()
        .status()
        .await
        .expect("a node answers");
    for victim in [
        status.controller_leader.max(1),
        cluster.leader_of(BULK).await,
    ] {
        cluster.kill(victim);
        load.wait_for(10).await;
        cluster.start_node(victim);
    }
    run(cluster, "cluster moves throttle 0");
    cluster.wait_removed(1).await;
    cluster.add_node(6, 5);
    wait_down(cluster, &[]).await;
    run(cluster, "member remove 2 --yes --wait");
    cluster.wait_removed(2).await;
    cluster.kill(3);
    run(cluster, "member remove 3 --yes --wait");
    cluster.start_node(3);
    cluster.wait_removed(3).await;
    assert_eq!(voters(cluster).await, [4, 5, 6]);
    for id in 4..=6 {
        assert_eq!(all_sealed(cluster, id).await, original);
    }
    // Node 4 starts although its only seed is gone.
    cluster.kill_all();
    cluster.start_all().await;
    load.wait_for(10).await;
    wait_placed(cluster, "@groups", &[4, 5, 6]).await;
    clients::check(cluster).await;
    load.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_three_nodes_become_five_and_three_others() {
    let mut cluster = start(3, 3).await;
    clients::write(&cluster).await;
    let ledger = replace_all_founders(&mut cluster).await;
    hold_audit(&cluster, &topic(&cluster, TOPIC).await, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_of_the_last_release_become_five_and_three_others() {
    let (mut cluster, expected) = prepare_released().await;
    cluster.start_all().await;
    cluster.wait_version(3).await;
    let mut ledger = replace_all_founders(&mut cluster).await;
    expected.add_to(&mut ledger);
    hold_audit(&cluster, &topic(&cluster, TOPIC).await, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_dry_runs_and_cancellations_leave_the_replicas_where_they_were() {
    let mut cluster = start(3, 0).await;
    fill_and_throttle(&cluster, 1).await;
    let before = topic(&cluster, BULK).await;
    let home = before.partitions[0].replicas[0].node_id;
    let other = home % 3 + 1;
    for (line, why) in [
        ("member add 0 a:1", "1 or more"),
        ("member add 4 0.0.0.0:7461", "cannot be connected to"),
        ("member add 2 a:1", "MEMBER_EXISTS"),
        ("member remove 9 --yes", "NODE_NOT_FOUND"),
        ("member remove 3 --yes", "replication factor 3"),
        ("topic move kept --to 1,2", "has 3 replica(s)"),
        ("topic move kept --to 1,2,2", "named twice"),
        ("topic move kept --to 1,2,9", "NODE_NOT_FOUND"),
        ("topic move kept -p 1 --to 1,2,3", "PARTITION_NOT_FOUND"),
        ("topic set-replication kept 0", "minimum of 1"),
        ("topic set-replication kept 4", "NOT_ENOUGH_NODES"),
        ("cluster moves throttle 1", "minimum of 65536"),
    ] {
        refused(&cluster, line, why);
    }
    run(&cluster, "member add 4 node-4.invalid:7461 --dry-run");
    assert!(run(&cluster, "topic set-replication bulk 2 --dry-run").contains("planned"));
    assert!(run(&cluster, "cluster moves").starts_with("no moves"));
    run(&cluster, "member add 5 node-5.invalid:7461");
    run(&cluster, "member remove 5 --yes --wait");

    run(&cluster, "topic set-replication kept 2 --wait");
    run(&cluster, "cluster moves throttle 64KiB");
    run(&cluster, &format!("member remove {home} --yes"));
    refused(&cluster, "cluster moves cancel bulk", "is leaving");
    run(&cluster, &format!("member remove {home} --cancel --wait"));
    eventually!(
        "all three are active",
        cluster
            .client()
            .admin()
            .list_members()
            .await
            .expect("all are up"),
        |members| members.len() == 3 && members.iter().all(|member| member.state == "active")
    )
    .await;

    run(&cluster, &format!("topic move bulk --to {other}"));
    cluster.kill(other);
    wait_down(&cluster, &[other]).await;
    refused(&cluster, "cluster moves --wait --timeout 1", "timed out");
    run(&cluster, "cluster moves cancel --wait");
    refused(
        &cluster,
        &format!("topic move bulk --to {other}"),
        "NODE_INELIGIBLE",
    );
    refused(
        &cluster,
        &format!("member remove {home} --yes"),
        "QUORUM_AT_RISK",
    );
    cluster.start_node(other);
    let copy = cluster
        .node(other)
        .data_dir
        .join(format!("groups/{:020}", before.partitions[0].partition_id));
    eventually!("the partial copy is deleted", !copy.exists()).await;
    wait_placed(&cluster, BULK, &[home]).await;
    assert_eq!(
        topic(&cluster, BULK).await.partitions[0].replicas,
        before.partitions[0].replicas
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moves_without_a_quorum_do_not_hold_up_the_others() {
    let mut cluster = Cluster::prepare().await;
    cluster.set(&[SETTINGS[0], ("IMPRINT_BALANCE_LEADERS", "false")]);
    cluster.start_all().await;
    cluster.wait_version(3).await;
    for (name, partitions) in [("stuck", 9), ("free", 1)] {
        run(
            &cluster,
            &format!("topic create {name} -r 1 --partitions {partitions}"),
        );
        run(&cluster, &format!("topic move {name} --to 1 --wait"));
    }
    run(&cluster, "topic set-replication stuck 2 --wait");
    run(&cluster, "topic move stuck --to 1,2 --wait");
    let (client, batch) = (cluster.client(), batch_of(&noise(256 << 10)));
    let stuck = (0..9).map(|partition| ("stuck", partition));
    for (name, partition) in stuck.chain([("free", 0)]) {
        for _ in 0..6 {
            let sent = client.send(name, partition, &batch, SendOptions::default());
            sent.await.expect("all are up");
        }
    }
    run(&cluster, "cluster moves throttle 64KiB");
    run(&cluster, "topic move stuck --to 1,3");
    cluster.kill(2);
    wait_down(&cluster, &[2]).await;
    run(&cluster, "cluster moves throttle 0");
    run(&cluster, "topic move free --to 3");
    wait_placed(&cluster, "free", &[3]).await;
    eventually!(
        "the others are shown as blocked",
        client.admin().list_moves().await.expect("a quorum").moves,
        |moves| moves.len() == 9 && moves.iter().all(|one| one.state == "blocked")
    )
    .await;
    cluster.start_node(2);
    wait_placed(&cluster, "stuck", &[1, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_surviving_directory_becomes_a_new_cluster_that_grows_again() {
    let mut cluster = start(3, 0).await;
    clients::write(&cluster).await;
    run(&cluster, "topic create elsewhere -r 1");
    run(&cluster, "topic move elsewhere --to 3 --wait");
    run(&cluster, "topic create alone -r 1");
    run(&cluster, "topic move alone --to 1 --wait");
    let load = Load::start_paced(&cluster, TOPIC, 2, PACE);
    load.wait_for(20).await;
    let (ledger, kept) = (load.finish().await, topic(&cluster, TOPIC).await);
    hold_audit(&cluster, &kept, &ledger).await;
    let old = cluster
        .client()
        .admin()
        .status()
        .await
        .expect("all are up")
        .cluster_id;
    let recover = format!("cluster recover {}", cluster.node(1).data_dir.display());
    refused(&cluster, &format!("{recover} --yes"), "another process");
    cluster.kill_all();
    refused(&cluster, &recover, "--yes is required");
    let assert_loses = |partition: &str, loss: &str| {
        let plan = run(&cluster, &format!("{recover} --dry-run"));
        let says = |line: &str| line.starts_with(partition) && line.contains(loss);
        assert!(plan.lines().any(says), "{plan}");
    };
    assert_loses("payments/0", "messages from offset 4");
    assert_loses("elsewhere/0", "everything");
    assert_loses("alone/0", "nothing");
    let marker = cluster.node(1).data_dir.join("suspect");
    std::fs::write(&marker, "").unwrap();
    assert_loses("alone/0", "messages from offset 0");
    std::fs::remove_file(marker).unwrap();
    // Twice, as after an interruption.
    run(&cluster, &format!("{recover} --yes"));
    run(&cluster, &format!("{recover} --yes"));
    cluster.start_node(1);
    cluster.start_node(2);
    eventually!("a former member is refused", cluster.log_of(2), |log| {
        log.contains("belongs to cluster")
    })
    .await;
    cluster.kill(2);
    cluster.make_spare(2);
    cluster.make_spare(3);
    cluster.wait_ready().await;
    let client = cluster.client();
    assert_ne!(
        client.admin().status().await.expect("it is up").cluster_id,
        old
    );
    let sent = client
        .send("elsewhere", 0, &batch_of(b"anew"), SendOptions::default())
        .await;
    assert_eq!(sent.expect("it is writable").base_offset, 0);
    cluster.add_node(2, 1);
    cluster.add_node(3, 1);
    wait_down(&cluster, &[]).await;
    run(&cluster, "topic set-replication kept 3 --wait");
    hold_audit(&cluster, &kept, &ledger).await;
    clients::check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_the_last_release_is_recovered() {
    let (mut cluster, expected) = prepare_released().await;
    cluster.make_spare(1);
    cluster.make_spare(3);
    run(
        &cluster,
        &format!(
            "cluster recover {} --yes",
            cluster.node(2).data_dir.display()
        ),
    );
    cluster.start_all().await;
    let mut ledger = Ledger::default();
    expected.add_to(&mut ledger);
    hold_audit(&cluster, &topic(&cluster, TOPIC).await, &ledger).await;
    clients::check(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_the_controller_keeps_five_voters_and_an_absent_node_finds_the_new_members() {
    let mut cluster = start(3, 3).await;
    let load = Load::start_paced(&cluster, TOPIC, 1, PACE);
    cluster.kill(3);
    for id in 4..=6 {
        cluster.add_node(id, 1);
    }
    wait_down(&cluster, &[3]).await;
    assert_eq!(voters(&cluster).await, [1, 2, 3, 4, 5]);
    run(&cluster, "member remove 1 --yes --wait");
    cluster.wait_removed(1).await;
    assert_eq!(voters(&cluster).await, [2, 3, 4, 5, 6]);
    run(&cluster, "member remove 2 --yes --wait");
    cluster.wait_removed(2).await;
    // Every node that it knows is gone.
    cluster.start_node(3);
    wait_down(&cluster, &[]).await;
    run(&cluster, "topic set-replication kept 4 --wait");
    audit(&cluster, load).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_an_added_node_survives_the_loss_of_its_volume() {
    let mut cluster = start(3, 1).await;
    let load = Load::start_paced(&cluster, TOPIC, 1, PACE);
    fill(&cluster, "-r 3", 1).await;
    cluster.add_node(4, 2);
    wait_down(&cluster, &[]).await;
    run(&cluster, "topic move kept --to 4,2,3 --wait");
    cluster.kill(4);
    std::fs::remove_dir_all(&cluster.node(4).data_dir).expect("a stopped node's directory");
    wait_down(&cluster, &[4]).await;
    run(&cluster, "member replace 4 --yes");
    cluster.start_node(4);
    cluster.wait_serves(TOPIC, 4).await;
    // Its new replica of the bulk topic must not wait for the dead node's vote.
    cluster.kill(1);
    wait_down(&cluster, &[1]).await;
    run(&cluster, "member remove 1 --yes --wait");
    cluster.make_spare(1);
    audit(&cluster, load).await;
}

/// The 99th percentile of the latency of small writes until `end` completes.
async fn p99_until(cluster: &Cluster, end: impl Future<Output = ()>) -> Duration {
    let (client, batch, mut latencies) = (cluster.client(), batch_of(&noise(1024)), Vec::new());
    let produce = async {
        loop {
            let began = Instant::now();
            client
                .send(TOPIC, 0, &batch, SendOptions::default())
                .await
                .expect("all are up");
            latencies.push(began.elapsed());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::select! {
        () = end => {}
        () = produce => {}
    }
    latencies.sort();
    latencies[latencies.len() * 99 / 100]
}

/// Moves the bulk topic's only replica to the next node, and returns the seconds that took.
async fn timed_move(cluster: &Cluster) -> f64 {
    let (admin, nodes) = (
        cluster.client().admin(),
        vec![cluster.leader_of(BULK).await % 3 + 1],
    );
    let began = Instant::now();
    let moves = vec![v1::ReplicaAssignment {
        topic: BULK.into(),
        partition: 0,
        nodes,
    }];
    admin.move_replicas(moves, false).await.expect("all are up");
    while !admin
        .list_moves()
        .await
        .expect("all are up")
        .moves
        .is_empty()
    {
        assert!(began.elapsed().as_secs() < 300, "the move is stuck");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    began.elapsed().as_secs_f64()
}

/// `BENCH_MOVE_MIB` sets the size of the partition.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_bench_move() {
    let mebibytes: u64 =
        std::env::var("BENCH_MOVE_MIB").map_or(512, |text| text.parse().expect("a number"));
    let megabytes = (mebibytes << 20) as f64 / 1e6;
    let cluster = Cluster::start_direct().await;
    cluster.create_topic(TOPIC, &[]).await;
    fill(&cluster, "-r 1", mebibytes).await;
    let quiet = p99_until(&cluster, tokio::time::sleep(Duration::from_secs(8))).await;
    let mut throttled = 0.0;
    let moving = p99_until(&cluster, async {
        throttled = megabytes / timed_move(&cluster).await
    })
    .await;
    println!(
        "default throttle: {throttled:.0} MB/s; p99 of another producer {moving:.1?} against {quiet:.1?}: {:.2} times",
        moving.div_duration_f64(quiet)
    );
    run(&cluster, "cluster moves throttle 0");
    let unthrottled = megabytes / timed_move(&cluster).await;
    let mut file = std::fs::File::create(cluster.dir().join("baseline")).expect("a temporary file");
    let (block, began) = (noise(1 << 20), Instant::now());
    for _ in 0..mebibytes {
        std::io::Write::write_all(&mut file, &block)
            .and_then(|()| file.sync_data())
            .expect("disk space");
    }
    let disk = megabytes / began.elapsed().as_secs_f64();
    println!(
        "no throttle: {unthrottled:.0} MB/s, {:.2} of synced 1 MiB writes to a file ({disk:.0} MB/s)",
        unthrottled / disk
    );
    let offsets = cluster
        .client()
        .offsets(BULK, &[0], None)
        .await
        .expect("a leader");
    assert_eq!(offsets[0].commit_offset, mebibytes * 4);
}
