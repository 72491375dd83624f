//! The delivery state of share groups, through failovers and changes of the log.

use std::collections::BTreeSet;

use imprint_client::{
    AckError, Client, NewMessage, Position, ProducerOptions, TrimTopic,
    v1::{
        self,
        QueueAction::{Accept, Reject, Release},
    },
};
use imprint_cluster_tests::{
    cluster::Cluster,
    fixture::{compacted, queues::Member, transactions},
};
use imprint_corpus::eventually;

use super::recovered::{run, wait_replicated};

const TOPIC: &str = "jobs";

async fn start() -> Cluster {
    let cluster = Cluster::start().await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    cluster
}

/// A new topic, and a member of its group.
async fn member(cluster: &Cluster, topic: &str, settings: &[(&str, &str)]) -> Member {
    cluster.create_topic(topic, settings).await;
    let member = Member::new(cluster, topic, "first");
    member.configure(v1::QueueSettings::default()).await;
    member
}

fn client_of(cluster: &Cluster, id: usize) -> Client {
    Client::connect(&cluster.servers()[id - 1..id], Default::default()).unwrap()
}

async fn wait_drained(member: &Member, end: u64) {
    eventually!("the queue has passed the last offset", {
        assert_eq!(member.poll(10).await, []);
        eventually::check(
            member.client.queues().describe(&member.topic).await,
            |described| {
                described
                    .as_ref()
                    .is_ok_and(|queue| queue.partitions[0].start_offset == Some(end))
            },
        )
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_counts_and_acceptances_survive_the_loss_of_every_node_and_a_move() {
    let mut cluster = Cluster::prepare_growing(4, 0).await;
    cluster.start_all().await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    let first = member(&cluster, TOPIC, &[]).await;
    first.produce(0..6).await;
    first.receive(4).await;
    first.acknowledge(Accept, &[0, 2]).await;
    first.acknowledge(Release, &[1]).await;
    for line in [
        "topic move @queues --to 1,2,3",
        "topic move jobs --to 2,3,4",
        "cluster moves --wait",
    ] {
        run(&cluster, line);
    }
    cluster.kill_all();
    cluster.start_all().await;

    // Node 1 has no replica of the topic.
    let mut second = Member::new(&cluster, TOPIC, "second");
    second.client = client_of(&cluster, 1);
    assert_eq!(second.receive(3).await, [(1, 2), (4, 1), (5, 1)]);
    for offsets in [&[1, 3][..], &[0], &[5, 6]] {
        let refused = second.try_acknowledge(Accept, offsets).await;
        assert!(matches!(refused, Err(AckError::NotHeld)), "{refused:?}");
    }
    second.acknowledge(Accept, &[1, 4, 5]).await;
    Member::new(&cluster, TOPIC, "first")
        .acknowledge(Accept, &[3])
        .await;
    wait_drained(&second, 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trimmed_compacted_and_aborted_offsets_are_passed_over() {
    let cluster = start().await;
    let trimmed = member(&cluster, TOPIC, &[]).await;
    trimmed.produce(0..1000).await;
    trimmed.receive(3).await;
    let before = Position::Offset(998);
    let trim = TrimTopic {
        topic: TOPIC.into(),
        partitions: Vec::new(),
        before,
        dry_run: false,
    };
    trimmed.client.admin().trim_topic(trim).await.unwrap();
    for id in 1..=3 {
        eventually!(
            "every replica is trimmed",
            cluster.imprint_at(id, &["consume", TOPIC, "-e", "-f", "%o,"]),
            |output| !output.stdout.starts_with(b"0,")
        )
        .await;
    }
    trimmed.acknowledge(Accept, &[0]).await;
    trimmed.acknowledge(Release, &[1, 2]).await;
    assert_eq!(trimmed.receive(2).await, [(998, 1), (999, 1)]);
    trimmed.acknowledge(Accept, &[998, 999]).await;
    wait_drained(&trimmed, 1000).await;

    compacted::write(&cluster).await;
    let sparse = Member::new(&cluster, "compacted", "first");
    // A follower may install the compacted file a little later, and deliver offsets 0 and 2 until then.
    let mut offsets = Vec::new();
    while offsets.last() != Some(&7) {
        offsets.push(sparse.receive(1).await[0].0);
    }
    sparse.acknowledge(Accept, &offsets).await;
    offsets.retain(|offset| ![0, 2].contains(offset));
    assert_eq!(offsets, [1, 3, 4, 7]);
    wait_drained(&sparse, 8).await;

    let committed = member(&cluster, "committed", &[("transactions", "true")]).await;
    let mut producer = transactions::start(&cluster, "writer").await;
    transactions::store(&mut producer, "committed", "aborted").await;
    producer.abort().await.unwrap();
    transactions::store(&mut producer, "committed", "kept").await;
    wait_drained(&committed, 2).await;
    producer.commit().await.unwrap();
    assert_eq!(committed.receive(1).await, [(2, 1)]);
    committed.acknowledge(Accept, &[2]).await;
    wait_drained(&committed, 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_topic_starts_anew_and_the_state_of_a_deleted_one_goes() {
    let cluster = start().await;
    let member = member(&cluster, TOPIC, &[]).await;
    for _ in 0..2 {
        member.produce(0..2).await;
        assert_eq!(member.receive(2).await, [(0, 1), (1, 1)]);
        member.acknowledge(Accept, &[0]).await;
        member.client.admin().delete_topic(TOPIC).await.unwrap();
        cluster.create_topic(TOPIC, &[]).await;
    }
    eventually!("the state is empty", {
        let metrics = cluster.metrics(1);
        let mut lines = metrics
            .lines()
            .filter(|line| line.starts_with("imprint_capacity_used"));
        lines.any(|line| {
            line.contains("queue_state_bytes") && line.trim_end_matches(".0").ends_with(" 0")
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_wait_for_their_topic_and_name_their_origin() {
    let cluster = start().await;
    let member = member(&cluster, TOPIC, &[]).await;
    let settings = v1::QueueSettings {
        dead_letter_topic: Some("dead".into()),
        dead_letter_copies: Some(true),
        delivery_limit: Some(2),
        ..Default::default()
    };
    member.configure_without_topic(&cluster, settings).await;
    let producer = member
        .client
        .producer(TOPIC, ProducerOptions::default())
        .await
        .unwrap();
    for payload in [&b"rejected"[..], &[b'x'; 100_000], b"timed out"] {
        let message = NewMessage {
            key: Some(b"key"),
            payload,
            ..NewMessage::default()
        };
        producer.send(message).await.unwrap().wait().await.unwrap();
    }
    member.receive(2).await;
    member.acknowledge(Reject, &[0, 1]).await;
    member
        .configure(v1::QueueSettings {
            lock_ms: Some(1000),
            ..Default::default()
        })
        .await;
    eventually!("the last message has timed out twice", {
        member.poll(1).await;
        eventually::check(member.client.queues().describe(TOPIC).await, |described| {
            described
                .as_ref()
                .is_ok_and(|queue| queue.partitions[0].exhausted == 1)
        })
    })
    .await
    .unwrap();
    let is_stalled = |state: &v1::QueuePartition| {
        (state.start_offset, state.dead_letters_pending) == (Some(0), 3)
            && state.dead_letter_error.contains("no topic \"dead\"")
    };
    member
        .wait_for("the missing topic is reported", is_stalled)
        .await;

    cluster
        .create_topic("dead", &[("max_batch_bytes", "64KiB")])
        .await;
    let is_too_small =
        |state: &v1::QueuePartition| state.dead_letter_error.contains("higher max_batch_bytes");
    member.wait_for("the large one waits", is_too_small).await;
    run(&cluster, "topic alter dead --set max_batch_bytes=1MiB");
    wait_drained(&member, 3).await;
    let large = format!("key:{}", "x".repeat(100_000));
    let letter = |copy: &str, offset: u64, count: u32, cause: &str| {
        let origin = format!("topic=jobs,partition=0,offset={offset},group=jobs");
        format!("{copy}:{origin},delivery.count={count},message=Offset {cause}.")
    };
    let expected = [
        letter("key:rejected", 0, 1, "rejected by client"),
        letter(&large, 1, 1, "rejected by client"),
        letter(
            "key:timed out",
            2,
            2,
            "delivery count exceeded the threshold",
        ),
    ];
    let output = cluster.imprint_ok(&["consume", "dead", "-e", "-f", "%k:%s:|%h|"]);
    let output = String::from_utf8_lossy(&output);
    let fields = Vec::from_iter(output.split_terminator('|'));
    // The headers that hold a key or a null value come first.
    let letters = fields.chunks(2).map(|letter| {
        let (_, origin) = letter[1].split_once("__dlq.errors.").unwrap();
        format!("{}{}", letter[0], origin.replace("__dlq.errors.", ""))
    });
    assert_eq!(BTreeSet::from_iter(letters), expected.into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "moves sixteen partitions"]
async fn long_after_a_recovery_new_messages_at_lost_offsets_are_delivered() {
    let mut cluster = Cluster::prepare_growing(5, 0).await;
    cluster.set(&[("IMPRINT_BALANCE_LEADERS", "false")]);
    cluster.start_all().await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    let first = member(&cluster, TOPIC, &[]).await;
    first.produce(0..2).await;
    first.receive(2).await;
    for line in [
        "topic move @groups --to 1,2,3",
        "topic move @queues --to 1,2,3",
        "topic move jobs --to 4,5,1",
        "cluster moves --wait",
        "leader transfer jobs --to 4",
    ] {
        run(&cluster, line);
    }
    wait_replicated(&first.client, TOPIC).await;
    // Node 1 misses two messages, but not their acceptance.
    cluster.kill(1);
    // A send on an old connection to node 1 would have an unknown outcome.
    Member::new(&cluster, TOPIC, "producer").produce(2..4).await;
    first.receive(2).await;
    eventually!("the messages are accepted", {
        let accepted = first.try_acknowledge(Accept, &[0, 1, 2, 3]).await;
        matches!(accepted, Ok(()) | Err(AckError::NotHeld))
    })
    .await;
    cluster.kill(4);
    cluster.kill(5);
    cluster.start_node(1);
    wait_replicated(&first.client, "@queues").await;
    cluster.kill_all();
    (2..=5).for_each(|id| cluster.make_spare(id));
    run(
        &cluster,
        &format!(
            "cluster recover {} --yes",
            cluster.node(1).data_dir.display()
        ),
    );
    cluster.start_all().await;

    let next = Member::new(&cluster, TOPIC, "next");
    next.wait_for("the queue is ahead of the log", |state| {
        (state.start_offset, state.end_offset) == (Some(4), Some(2))
    })
    .await;
    next.produce(2..5).await;
    assert_eq!(next.receive(3).await, [(2, 1), (3, 1), (4, 1)]);
}
