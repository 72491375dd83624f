//! What blocks a key, and what frees it.

use super::*;
use crate::transactions::read;

#[tokio::test(flavor = "multi_thread")]
async fn a_key_takes_turns_beside_other_keys_and_keyless_messages() {
    for_each_kind(&[], async |queue, mut one, mut two| {
        queue.write("a0 b1 a2 -3 -4 b5 a6").await;
        one.expect("a0 b1 -3 -4").await;
        two.expect("").await;
        // A key belongs to no worker, and a waiting fetch gets its next message.
        tokio::join!(two.expect("b5"), one.finish(Accept, "b1"));
        one.step(Release, "a0", "a0*2").await;
        one.step(Accept, "a0", "a2").await;
        queue.write("b7 c8 -9").await;
        two.expect("c8 -9").await;
        one.step(Accept, "a2", "a6").await;
        two.step(Accept, "b5", "b7").await;
        let state = queue.state().await;
        assert_eq!((state.ordered, state.redeliveries), (true, 1));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_a_batch_take_turns_in_every_stored_form() {
    let broker = Broker::start().await;
    let forms = [
        ("producer", Compression::None),
        ("producer", Compression::Gzip),
        ("producer", Compression::Lz4),
        ("zstd", Compression::None),
        ("uncompressed", Compression::Snappy),
    ];
    for (stored, codec) in forms {
        for kind in KINDS {
            let name = format!("{stored}-{codec:?}-{kind:?}");
            let queue = Queue::create(&broker, &name, &[("compression", stored)]).await;
            let records = ["a0", "a1", "b2", "-3", "a4", "b5"].map(|name| keyed(name, 1000));
            queue.append(compressed(&batch(&records), codec)).await;
            let mut member = queue.member(kind, "one").await;
            member.expect("a0 b2 -3").await;
            member.step(Accept, "a0", "a1").await;
            member.step(Release, "a1", "a1*2").await;
            member.step(Accept, "b2", "b5").await;
            member.step(Accept, "a1", "a4").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_gets_the_successor_of_what_it_accepts_unless_that_is_not_held() {
    let broker = Broker::start().await;
    let queue = Queue::create(&broker, "t", &[]).await;
    queue.append(batch_of("a0 a1 a2")).await;
    let mut holder = queue.member(Kind::Kafka, "holder").await;
    holder.expect("a0").await;
    let mut other = queue.member(Kind::Kafka, "other").await;
    other.expect("").await;
    for (member, code, next) in [
        (other, INVALID_RECORD_STATE, &[][..]),
        (holder, 0, &[(1, 1)][..]),
    ] {
        let mut consumer = member.consumer.unwrap();
        let request = consumer.session.fetch(10, &[(0, 0, &[ACCEPT])]);
        let answer = consumer.exchange(&request).await.remove(0);
        assert_eq!(answer.acknowledge_error_code, code);
        assert_eq!(numbers(&delivered(&answer)), next);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backoff_blocks_only_its_key_until_a_retry() {
    for_each_kind(&[], async |queue, mut one, mut two| {
        queue.back_off().await;
        queue.write("a0 a1 b2 a3 b4").await;
        one.expect("a0 b2").await;
        one.step(Release, "a0", "").await;
        one.step(Accept, "b2", "b4").await;
        queue.wait_blocked(&mut two, 0, 2).await;
        let state = queue.state().await;
        assert_eq!(state.blockers[0].state(), v1::QueueBlockerState::Waiting);
        assert_eq!((state.waiting, state.warnings), (1, Vec::new()));
        assert_eq!(queue.retry().await, 1);
        two.expect("a0*2").await;
        two.step(Accept, "a0", "a1").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delay_holds_back_blocked_messages_too_and_ends_by_itself() {
    for_each_kind(&[], async |queue, mut one, _| {
        let delay = async |ms: u32| queue.configure(|to| to.delay_ms = Some(ms.into())).await;
        delay(HOUR_MS).await;
        queue.write("a0 a1 b2").await;
        one.expect("").await;
        delay(1).await;
        one.expect("a0 b2").await;
        // Offset 1 was passed over, but never delivered.
        delay(HOUR_MS).await;
        one.step(Accept, "a0", "").await;
        one.step(Release, "b2", "b2*2").await;
        delay(1000).await;
        let written = tokio::time::Instant::now();
        queue.write("c3 c4").await;
        one.expect("a1 c3").await;
        assert!(written.elapsed() >= Duration::from_secs(1));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_message_holds_its_key_and_no_other() {
    for_each_kind(&[], async |queue, mut one, _| {
        queue.configure(|to| to.delivery_limit = Some(2)).await;
        queue.write("a0 a1").await;
        one.expect("a0").await;
        one.step(Release, "a0", "a0*2").await;
        one.step(Release, "a0", "").await;
        queue.write("b2").await;
        one.expect("b2").await;
        one.step(Accept, "b2", "").await;
        assert_eq!(queue.retry().await, 2);
        one.expect("a0").await;
        one.step(Accept, "a0", "a1").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drop_or_a_written_dead_letter_frees_the_key() {
    for_each_kind(&[], async |queue, mut one, _| {
        queue
            .configure(|to| (to.delivery_limit, to.drop_exhausted) = (Some(2), Some(true)))
            .await;
        queue.append(batch_of("a0 a1 a2 a3 a4 a5")).await;
        one.expect("a0").await;
        one.step(Reject, "a0", "a1").await;
        one.step(Release, "a1", "a1*2").await;
        one.step(Release, "a1", "a2").await;
        assert_eq!(queue.state().await.dropped, 1);

        let (broker, dead) = (queue.broker, format!("{}-dead", queue.name));
        broker.create_topic(&dead, 1).await;
        let topic = Some(dead.clone());
        queue.configure(|to| to.dead_letter_topic = topic).await;
        one.step(Reject, "a2", "a3").await;
        one.step(Release, "a3", "a3*2").await;
        one.step(Release, "a3", "a4").await;
        assert_eq!(read(&broker.client, &dead).await, ["a2", "a3"]);

        broker.delete_topic(&dead).await;
        one.finish(Reject, "a4").await;
        eventually!("the dead letter fails", queue.state().await, |state| {
            state.dead_letter_error.contains(&dead)
        })
        .await;
        queue.write("b6").await;
        one.expect("b6").await;
        broker.create_topic(&dead, 1).await;
        one.expect("a5").await;
        assert_eq!(read(&broker.client, &dead).await, ["a4"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_window_stops_other_keys_and_names_its_blocker() {
    const CAUSE: &str = "99 message(s) are blocked behind offset 0";
    for_each_kind(&[], async |queue, mut one, mut two| {
        let health_warns = async || {
            let admin = queue.broker.client.admin();
            let warnings = admin.replication_status().await.unwrap().warnings;
            let own = format!("{:?}: in partition 0", queue.name);
            (warnings.iter()).any(|text| text.contains(&own) && text.contains(CAUSE))
        };
        queue.back_off().await;
        queue.configure(|to| to.max_in_flight = Some(100)).await;
        let hot = Vec::from_iter((0..100).map(|offset| format!("a{offset}")));
        queue.append(batch_of(&hot.join(" "))).await;
        queue.write("b100 c101").await;
        one.expect("a0").await;
        queue.wait_blocked(&mut two, 0, 99).await;
        let warnings = queue.state().await.warnings;
        assert!(
            matches!(&warnings[..], [text] if text.contains(CAUSE)),
            "{warnings:?}"
        );
        assert!(!health_warns().await, "a worker is busy with the cause");

        one.step(Release, "a0", "").await;
        eventually!("health warns", health_warns().await).await;
        queue.retry().await;
        one.expect("a0*2").await;
        one.step(Accept, "a0", "a1 b100").await;
        assert!(!health_warns().await);
        queue.configure(|to| to.max_in_flight = Some(101)).await;
        two.expect("c101").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_coordinator_and_dispatcher_keep_the_order() {
    let mut broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    let queue = Queue::create(&broker, "t", &[]).await;
    queue.back_off().await;
    queue.write("a0 b1 c2 a3 b4 c5 a6 c7").await;
    let mut holder = queue.member(Kind::Grpc, "holder").await;
    holder.expect("a0 b1 c2").await;
    holder.finish(Release, "b1").await;

    let coordinator = eventually!("a node coordinates the queue", {
        for (at, node) in broker.cluster.nodes.iter().enumerate() {
            let page = crate::cluster::page(node.addresses().http.port, "/metrics").await;
            if page.contains("imprint_queue_in_flight_messages{") {
                return Some(at);
            }
        }
        None
    })
    .await;
    let (admin, id) = (broker.client.admin(), coordinator as u64 + 1);
    eventually!(
        "it leads the topic too",
        admin.transfer_leader("t", 0, Some(id), false).await
    )
    .await;
    holder.finish(Accept, "c2").await;
    broker.cluster.nodes.remove(coordinator).shutdown().await;
    eventually!("another node leads", {
        let leader = admin.describe_partitions("t").await.ok()?[0].leader_node;
        (![0, id].contains(&leader)).then_some(())
    })
    .await;

    let queue = Queue::existing(&broker, "t");
    let mut consumer = queue.member(Kind::Kafka, "consumer").await;
    consumer.expect("c5").await;
    holder.step(Accept, "a0", "a3").await;
    consumer.step(Accept, "c5", "c7").await;
    queue.retry().await;
    consumer.expect("b1*2").await;
    consumer.finish(Accept, "b1").await;
    holder.expect("b4").await;
}
