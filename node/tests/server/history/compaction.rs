//! Compaction on three nodes, whose key map holds 17 keys.

use super::*;
use crate::kafka::{batch, record};
use bytes::Bytes;
use imprint_corpus::eventually;
use std::{sync::atomic::Ordering::Relaxed, time::Duration};

/// A record as a Kafka consumer gets it: offset, key, and value unless it is a tombstone.
type Entry = (i64, Bytes, Option<Bytes>);

impl Cluster {
    pub(super) async fn alter(&self, settings: &[(&str, &str)]) {
        let set = settings
            .iter()
            .map(|&(k, v)| {
                (
                    k.into(),
                    imprint_node_state::controller::settings::spelled(k, v),
                )
            })
            .collect();
        let admin = self.client.admin();
        let updated = admin.update_topic_accepting_deletion("t", set, Vec::new());
        updated.await.unwrap();
    }

    /// Writes one Kafka batch, and adds its records to `table`.
    pub(super) async fn put(
        &self,
        table: &mut BTreeMap<Bytes, Entry>,
        pairs: &[(String, Option<String>)],
    ) {
        let records = Vec::from_iter(pairs.iter().map(|(key, value)| {
            let mut record = record(1, b"");
            (record.key, record.value) = (Some(key.clone().into()), value.clone().map(Into::into));
            record
        }));
        let base = eventually!("the leader takes the batch", {
            let described = self.client.admin().describe_partitions("t").await.ok()?;
            let leader = Some(described[0].leader_node).filter(|id| self.nodes.contains_key(id))?;
            let (code, base) = self
                .connect(leader)
                .await
                .produce("t", 0, batch(&records))
                .await;
            (code == 0).then_some(base)
        })
        .await;
        for (offset, record) in (base..).zip(records) {
            let key = record.key.unwrap();
            table.insert(key.clone(), (offset, key, record.value));
        }
    }

    pub(super) async fn compact(&self) {
        let admin = self.client.admin();
        let asked = admin.compact_topic("t", &[]).await.unwrap();
        eventually!("the topic is compacted", {
            let now = admin
                .compaction_progress("t", &asked)
                .await
                .unwrap()
                .remove(0);
            assert_eq!((&now.reason[..], &now.failure[..]), ("", ""));
            eventually::check(now.clean_offset, |found| *found >= asked[0].target_offset)
        })
        .await;
    }

    /// Every record that `node` has, aborted ones too.
    async fn entries(&self, node: u64) -> Option<Vec<Entry>> {
        let (mut wire, mut entries) = (self.connect(node).await, Vec::new());
        let mut offset = self.journal(node).await.log_start() as i64;
        loop {
            let reply = wire.fetch(12, &fetch_request("t", &[0], offset)).await;
            (reply.error_code == 0).then_some(())?;
            let records = records_in(&reply);
            offset = records.last()?.offset + 1;
            let data = records.into_iter().filter(|record| !record.control);
            entries.extend(data.map(|record| (record.offset, record.key.unwrap(), record.value)));
            if offset >= reply.high_watermark {
                return Some(entries);
            }
        }
    }

    pub(super) async fn wait_for_only(&self, table: &BTreeMap<Bytes, Entry>) {
        let mut expected = Vec::from_iter(table.values().cloned());
        expected.sort();
        for node in self.nodes.keys().copied() {
            eventually!(
                "each replica has only the table",
                (self.entries(node).await? == expected).then_some(())
            )
            .await;
        }
    }
}

pub(super) fn values(keys: std::ops::Range<u32>, round: u32) -> Vec<(String, Option<String>)> {
    let pair = |key| {
        (
            format!("k{key}"),
            Some(format!("{round}{}", "v".repeat(900))),
        )
    };
    keys.map(pair).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_ends_with_the_same_table_and_files_even_one_that_missed_the_tombstones() {
    let (mut cluster, mut table) = (Cluster::new().await, BTreeMap::new());
    cluster
        .alter(&[
            ("cleanup_policy", "compact"),
            ("min_compaction_lag_ms", "0"),
        ])
        .await;
    for round in 0..4 {
        cluster.put(&mut table, &values(round..40, round)).await;
    }
    // An aborted value and an aborted tombstone supersede nothing.
    let mut producer = start(&cluster.client, "one").await;
    let value = NewMessage {
        key: Some(b"k20"),
        payload: b"aborted",
        ..NewMessage::default()
    };
    for message in [value, NewMessage::tombstone(b"k21")] {
        let stored = producer.topic("t").await.unwrap().send(message).await;
        stored.unwrap().wait().await.unwrap();
    }
    producer.abort().await.unwrap();
    producer.close().await.unwrap();
    let absent = cluster.partition().await.leader_node;
    cluster.stop(&[absent]).await;
    cluster
        .put(&mut table, &[("k0".into(), None), ("k30".into(), None)])
        .await;
    cluster.put(&mut table, &[("k39".into(), None)]).await;
    cluster.compact().await;
    cluster.wait_for_only(&table).await;

    // The tombstones expire without a request, except that at the last offset.
    cluster.alter(&[("delete_retention_ms", "100")]).await;
    table.retain(|key, (_, _, value)| value.is_some() || key == "k39");
    cluster.wait_for_only(&table).await;
    cluster.start(&[absent]).await;
    cluster.wait_for_only(&table).await;

    // The maximum lag closes the active segment too.
    cluster.put(&mut table, &values(5..7, 9)).await;
    cluster.alter(&[("max_compaction_lag_ms", "100")]).await;
    table.remove(&b"k39"[..]);
    cluster.wait_for_only(&table).await;
    eventually!("the replicas have equal files", {
        let mut files = BTreeSet::new();
        for node in NODES {
            let journal = cluster.journal(node).await;
            let names = journal
                .manifest()
                .rows
                .iter()
                .flat_map(|row| row.files())
                .collect::<Vec<_>>();
            let content =
                |(name, _): &(String, _)| std::fs::read(journal.history_dir().join(name)).ok();
            files.insert(names.iter().map(content).collect::<Option<Vec<_>>>()?);
        }
        (files.len() == 1).then_some(())
    })
    .await;
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_tombstone_costs_its_own_file_and_later_ones_expire_in_their_turn() {
    let (mut cluster, mut table) = (Cluster::new().await, BTreeMap::new());
    let compacted = [
        ("cleanup_policy", "compact"),
        ("min_compaction_lag_ms", "0"),
    ];
    cluster.alter(&compacted).await;
    // Each value fills more than half a segment, so no two files merge.
    let large = |key: u32| (format!("k{key}"), Some("v".repeat(40_000)));
    for key in 0..12 {
        cluster.put(&mut table, &[large(key)]).await;
    }
    cluster
        .put(&mut table, &[("early".into(), None), large(12)])
        .await;
    cluster.compact().await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.put(&mut table, &[large(13)]).await;
    cluster
        .put(&mut table, &[("late".into(), None), large(14)])
        .await;
    cluster.compact().await;

    let read_bytes = || -> u64 {
        let boards = cluster.nodes.values().map(|node| &node.core().compaction);
        boards.map(|board| board.read_bytes.load(Relaxed)).sum()
    };
    let before = read_bytes();
    cluster.alter(&[("delete_retention_ms", "3000")]).await;
    table.retain(|_, (_, _, value)| value.is_some());
    cluster.wait_for_only(&table).await;
    // The last three files, each at most twice. The table has fifteen.
    let read = read_bytes() - before;
    assert!(read < 6 * 41_000, "{read}");
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_consumer_fails_at_a_tombstone_that_expired_meanwhile() {
    let (mut cluster, mut table) = (Cluster::new().await, BTreeMap::new());
    let compacted = [
        ("cleanup_policy", "compact"),
        ("min_compaction_lag_ms", "0"),
        ("delete_retention_ms", "0"),
    ];
    cluster.alter(&compacted).await;
    cluster.put(&mut table, &values(0..1, 0)).await;
    let consumer = cluster.client.consumer("t", ConsumerOptions::default());
    let mut consumer = consumer.await.unwrap();
    while consumer.next().await.unwrap().unwrap().next_offset == 0 {}
    consumer.pause(0).unwrap();
    // The consumer holds this reply, and stops reading.
    cluster.put(&mut table, &values(1..2, 0)).await;
    let paused = tokio::time::timeout(Duration::from_secs(1), consumer.next());
    paused.await.unwrap_err();

    cluster.put(&mut table, &[("k0".into(), None)]).await;
    cluster.put(&mut table, &values(2..3, 0)).await;
    cluster.compact().await;
    table.retain(|_, (_, _, value)| value.is_some());
    cluster.wait_for_only(&table).await;
    consumer.resume(0).unwrap();
    let error = loop {
        match consumer.next().await.unwrap() {
            Ok(fetched) => assert!(fetched.next_offset <= 2),
            Err(error) => break error.to_string(),
        }
    };
    assert!(error.contains("tombstone at offset 2 "), "{error}");
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_removed_while_compaction_is_off_or_within_the_minimum_lag() {
    let (mut cluster, mut table) = (Cluster::new().await, BTreeMap::new());
    let admin = cluster.client.admin();
    let held_back = [
        ("cleanup_policy", "compact"),
        ("compaction", "false"),
        ("max_compaction_lag_ms", "1"),
    ];
    cluster.alter(&held_back).await;
    for round in 0..2 {
        cluster.put(&mut table, &values(0..3, round)).await;
    }
    let refused = admin.compact_topic("t", &[]).await.unwrap_err();
    assert!(refused.to_string().contains("compaction=true"), "{refused}");
    let leader = cluster.partition().await.leader_node;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!cluster.journal(leader).await.has_history());

    cluster.alter(&[("compaction", "true")]).await;
    let asked = admin.compact_topic("t", &[0]).await.unwrap();
    eventually!(
        "the request says what it waits for",
        admin.compaction_progress("t", &asked).await.unwrap(),
        |now| now[0].waiting_for.contains("min_compaction_lag_ms")
    )
    .await;
    assert_eq!(cluster.entries(leader).await.unwrap().len(), 6);

    cluster.alter(&[("min_compaction_lag_ms", "0")]).await;
    cluster.wait_for_only(&table).await;
    cluster.stop(&NODES).await;
}
