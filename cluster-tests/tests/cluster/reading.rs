//! Readers that choose whom they read from, while that node dies: every message comes, in order, once.

use imprint_client::{Consumer, ConsumerOptions, ReadFrom, ReadOptions};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE, binary};
use imprint_cluster_tests::load::{Load, Pace};
use imprint_corpus::eventually;
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::timeout;

const TOPIC: &str = "orders";

/// One reply; `next` moves on with the messages in it. Gives the node that answered.
async fn read(consumer: &mut Consumer, next: &mut u64) -> Option<u64> {
    let reply = timeout(PATIENCE, consumer.next()).await;
    match reply.expect("replies go on").expect("it has no end") {
        Ok(fetched) => {
            for record in fetched.records() {
                assert_eq!(record.offset, *next);
                *next += 1;
            }
            Some(fetched.served_by)
        }
        Err(error) => {
            assert!(error.is_transient(), "{error}");
            None
        }
    }
}

/// Reads so many messages more; gives the node that served the last of them.
async fn read_more(consumer: &mut Consumer, next: &mut u64, more: u64) -> u64 {
    let goal = *next + more;
    let mut served_by = 0;
    while *next < goal {
        served_by = read(consumer, next).await.unwrap_or(served_by);
    }
    served_by
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_goes_on_without_a_gap_when_the_node_it_reads_from_dies() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    let pace = Pace {
        pause: Duration::from_millis(2),
        ..Pace::default()
    };
    let load = Load::start_paced(&cluster, TOPIC, 2, pace);
    load.wait_for(100).await;
    for from in [ReadFrom::Leader, ReadFrom::Nearest, ReadFrom::Any] {
        let reading = ReadOptions {
            from,
            ..ReadOptions::default()
        };
        let options = ConsumerOptions {
            reading,
            ..ConsumerOptions::default()
        };
        let client = cluster.client();
        let mut consumer = client.consumer(TOPIC, options).await.expect("it is there");
        let mut next = 0;
        let seen = load.acknowledged();
        let served_by = read_more(&mut consumer, &mut next, seen).await;
        if from == ReadFrom::Leader {
            assert_eq!(served_by, cluster.leader_of(TOPIC).await);
        }
        cluster.kill(served_by);
        let served_by = read_more(&mut consumer, &mut next, 200).await;
        if from == ReadFrom::Leader {
            let mut served_by = Some(served_by);
            eventually!("the new leader is read", {
                served_by = read(&mut consumer, &mut next).await;
                served_by == Some(cluster.leader_of(TOPIC).await)
            })
            .await;
        }
        for id in 1..=3 {
            if !cluster.is_running(id) {
                cluster.start_node(id);
            }
        }
        cluster.wait_ready().await;
    }
    load.finish().await;
}

/// Like a pager that nobody scrolls.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_whose_output_nobody_takes_ends_when_it_is_asked_to() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    let pace = Pace {
        payload_bytes: 10_000,
        ..Pace::default()
    };
    let load = Load::start_paced(&cluster, TOPIC, 2, pace);
    load.wait_for(300).await;
    load.finish().await;
    let mut reader = Command::new(binary())
        .args(["consume", TOPIC, "--from", "start"])
        .env("IMPRINT_SERVER", &cluster.nodes[0].client)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let mut out = reader.stdout.take().expect("a pipe");
    // More than fits into the pipe is on its way.
    out.read_exact(&mut [0]).expect("it writes");
    imprint_cluster_tests::cluster::signal(&reader, "TERM");
    let ended = eventually!("it ends", reader.try_wait().expect("a child")).await;
    assert_eq!(ended.code(), Some(143));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_message_is_the_last_one_also_at_a_replica_that_lagged() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    for round in 1..=5 {
        let follower = cluster.follower_of(TOPIC).await;
        cluster.pause(follower);
        let load = Load::start(&cluster, TOPIC, 8);
        load.wait_for(300).await;
        let ledger = load.finish().await;
        let last = *ledger.by_offset().keys().next_back().expect("some");
        cluster.resume(follower);
        let args = ["consume", TOPIC, "--from", "-1", "-n", "1", "-f", "%o\\n"];
        let read = cluster.imprint_at(follower, &args);
        let read = String::from_utf8_lossy(&read.stdout).into_owned();
        assert_eq!(read, format!("{last}\n"), "round {round}");
        let at = follower.to_string();
        let args = ["consume", TOPIC, "--from", "-1", "-e", "--at", &at];
        let read = cluster.imprint_ok(&[&args[..], &["-f", "%o\\n"]].concat());
        let lines = read.iter().filter(|byte| **byte == b'\n').count();
        assert_eq!(
            lines,
            1,
            "round {round}: {}",
            String::from_utf8_lossy(&read)
        );
    }
    cluster.wait_ready().await;
}

/// Both ends of what is read come from one look at the log, however fast it grows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_messages_are_as_many_while_somebody_writes() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 4);
    load.wait_for(100).await;
    for (args, count) in [
        (&["--from", "-1", "-e"][..], 1),
        (&["--from", "-20", "--to", "end"], 20),
        (&["--from", "-20", "--to", "-5"], 15),
        (&["--from", "end", "-e"], 0),
    ] {
        let read = cluster.imprint_ok(&[&["consume", TOPIC, "-f", "%o\\n"], args].concat());
        let lines = read.iter().filter(|byte| **byte == b'\n').count();
        assert_eq!(lines, count, "{args:?}");
    }
    load.finish().await;
}
