//! Logs with transactions, with removed messages, and with more blocked bytes than a window keeps.

use super::*;
use crate::transactions::start;
use imprint_client::TransactionalProducer;

const TRANSACTIONS: &[(&str, &str)] = &[("transactions", "true")];

impl Queue<'_> {
    async fn write_in(&self, transaction: &mut TransactionalProducer, name: &str) {
        let message = NewMessage {
            key: key_of(name),
            payload: name.as_bytes(),
            ..NewMessage::default()
        };
        let sent = transaction.topic(&self.name).await.unwrap().send(message);
        sent.await.unwrap().wait().await.unwrap();
    }

    /// Waits for the marker that ends there.
    async fn wait_end(&self, end: u64) {
        let ends = async || self.broker.client.confirmed_ends(&self.name, &[0]).await;
        eventually!("the marker is written", ends().await.unwrap(), |ends| {
            ends[&0] == end
        })
        .await;
    }

    /// Leaves `a0` with the gRPC worker `holder`, `b1` waiting, and `a2 b3 a4 b5` blocked.
    async fn block_two_keys(&self) -> Member {
        self.back_off().await;
        self.write("a0 b1 a2 b3 a4 b5").await;
        let mut holder = self.member(Kind::Grpc, "holder").await;
        holder.expect("a0 b1").await;
        holder.step(Release, "b1", "").await;
        holder
    }

    async fn compact(&self) {
        let admin = self.broker.client.admin();
        let settings = owned(&[("cleanup_policy", "compact")]);
        let updated = admin.update_topic_accepting_deletion(&self.name, settings, Vec::new());
        updated.await.unwrap();
        let asked = admin.compact_topic(&self.name, &[]).await.unwrap();
        eventually!("the topic is compacted", {
            let progress = admin.compaction_progress(&self.name, &asked).await.unwrap();
            progress[0].clean_offset >= asked[0].target_offset
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aborted_message_blocks_nothing_and_an_open_one_keeps_its_turn() {
    for_each_kind(TRANSACTIONS, async |queue, mut one, _| {
        let committed = v1::Isolation::Committed;
        queue.configure(|to| to.set_isolation(committed)).await;
        let mut writer = start(&queue.broker.client, &queue.name).await;
        queue.write("a0").await;
        queue.write_in(&mut writer, "a1").await;
        queue.write_in(&mut writer, "b2").await;
        writer.abort().await.unwrap();
        queue.wait_end(4).await;
        queue.write("b4").await;
        queue.write_in(&mut writer, "a5").await;
        queue.write("a6").await;
        one.expect("a0 b4").await;
        one.step(Accept, "a0", "").await;
        writer.commit().await.unwrap();
        one.expect("a5").await;
        one.step(Accept, "a5", "a6").await;
        one.step(Accept, "a6", "").await;
        one.step(Accept, "b4", "").await;
        let state = queue.state().await;
        assert_eq!((state.start_offset, state.accepted), (Some(8), 4));
    })
    .await;
}

/// By default, the share consumer reads uncommitted messages and the gRPC worker does not.
#[tokio::test(flavor = "multi_thread")]
async fn workers_of_both_isolation_levels_keep_one_order() {
    let broker = Broker::start().await;
    let queue = Queue::create(&broker, "t", TRANSACTIONS).await;
    let mut writer = start(&broker.client, "writer").await;
    let mut worker = queue.member(Kind::Grpc, "worker").await;
    let mut consumer = queue.member(Kind::Kafka, "consumer").await;
    queue.write_in(&mut writer, "a0").await;
    consumer.expect("a0").await;
    writer.abort().await.unwrap();
    queue.wait_end(2).await;
    queue.write("a2").await;
    worker.expect("").await;
    consumer.finish(Accept, "a0").await;
    worker.expect("a2").await;

    queue.write_in(&mut writer, "a3").await;
    queue.write("a4").await;
    consumer.expect("").await;
    worker.step(Accept, "a2", "").await;
    writer.commit().await.unwrap();
    worker.expect("a3").await;
    consumer.expect("").await;
    worker.finish(Accept, "a3").await;
    consumer.expect("a4").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_counts_waiting_and_blocked_messages_and_a_held_one_still_blocks_its_key() {
    for_each_kind(&[], async |queue, mut one, _| {
        let mut holder = queue.block_two_keys().await;
        queue.broker.trim(&queue.name, 0, 4).await;
        one.expect("b5").await;
        assert_eq!(queue.state().await.trimmed, 3);
        holder.finish(Accept, "a0").await;
        one.expect("a4").await;
        assert_eq!(queue.state().await.trimmed, 3);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_frees_the_key_of_a_waiting_message_and_a_held_one_still_blocks_its_own() {
    for_each_kind(&[], async |queue, mut one, _| {
        let mut holder = queue.block_two_keys().await;
        queue.compact().await;
        one.expect("b5").await;
        holder.finish(Accept, "a0").await;
        one.expect("a4").await;
        assert_eq!(queue.state().await.trimmed, 0);
    })
    .await;
}

/// After a restart, no dispatcher knows the keys of removed messages.
#[tokio::test(flavor = "multi_thread")]
async fn a_held_message_whose_key_is_gone_blocks_all_later_ones() {
    let name = |removal: &str, kind: Kind| format!("{removal}-{kind:?}");
    let broker = Broker::start().await;
    for kind in KINDS {
        let compacted = Queue::create(&broker, &name("compacted", kind), &[]).await;
        compacted.block_two_keys().await;
        compacted.compact().await;
        let trimmed = Queue::create(&broker, &name("trimmed", kind), &[]).await;
        trimmed.block_two_keys().await;
        broker.trim(&trimmed.name, 0, 4).await;
    }
    let broker = broker.restart().await;
    let run = async |removal, kind, trimmed| {
        let queue = Queue::existing(&broker, &name(removal, kind));
        let mut member = queue.member(kind, "next").await;
        queue.wait_blocked(&mut member, 0, 2).await;
        let mut holder = queue.member(Kind::Grpc, "holder").await;
        holder.finish(Release, "a0").await;
        member.expect("a4 b5").await;
        let state = queue.state().await;
        assert_eq!((state.start_offset, state.trimmed), (Some(4), trimmed));
    };
    let both = async |kind| tokio::join!(run("compacted", kind, 0), run("trimmed", kind, 4));
    tokio::join!(Box::pin(both(Kind::Grpc)), Box::pin(both(Kind::Kafka)));
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_messages_do_not_stay_in_memory() {
    const BLOCKED: u64 = 100;
    const MESSAGE_BYTES: usize = 600_000;
    /// A window's batches, and a few reads and replies in progress.
    const MAX_BYTES: u64 = 20 << 20;
    let broker = Broker::start().await;
    let queue = Queue::create(&broker, "t", &[]).await;
    let hot = Vec::from_iter((0..=BLOCKED).map(|offset| format!("a{offset}")));
    let other = format!("b{}", BLOCKED + 1);
    for name in hot.iter().chain([&other]) {
        queue.append(batch(&[keyed(name, MESSAGE_BYTES)])).await;
    }
    let mut members = [
        queue.member(Kind::Grpc, "worker").await,
        queue.member(Kind::Kafka, "consumer").await,
    ];
    members[0].expect(&format!("a0 {other}")).await;
    for (turn, pair) in hot.windows(2).enumerate() {
        let used = broker.cluster.nodes[0].core().read_bytes_in_flight();
        assert!(used <= MAX_BYTES, "{used} bytes at {}", pair[0]);
        members[turn % 2].finish(Accept, &pair[0]).await;
        members[(turn + 1) % 2].expect(&pair[1]).await;
    }
}
