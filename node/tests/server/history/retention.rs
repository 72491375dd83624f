//! With `compact,delete`, retention removes history files as it does segments.

use super::{compaction::values, *};
use imprint_corpus::eventually;
use imprint_node_state::retention::mirrored::KafkaCountRecord;
use imprint_proto::envelope::{decode_checked_prefix, encode_checked};

impl Cluster {
    /// Waits until every replica starts at `start`, and has no file of an earlier row.
    pub(super) async fn wait_for_start(&self, start: u64) {
        for node in NODES {
            let journal = self.journal(node).await;
            eventually!("the replica has dropped the expired files", {
                let manifest = journal.manifest();
                let files = std::fs::read_dir(journal.history_dir()).unwrap().count();
                let has_only_rows = files == 2 + 2 * manifest.rows.len();
                journal.log_start() == start && has_only_rows
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_drops_compacted_files_by_size_and_by_age_and_compaction_goes_on() {
    let (mut cluster, mut table) = (Cluster::new().await, BTreeMap::new());
    let policy = [
        ("cleanup_policy", "compact,delete"),
        ("min_compaction_lag_ms", "0"),
    ];
    cluster.alter(&policy).await;
    // Each round leaves a file that is too large to be merged with another.
    for round in 0..2 {
        let keys = 40 * round..40 * round + 40;
        cluster
            .put(&mut table, &values(keys.start..keys.start + 3, 0))
            .await;
        cluster.put(&mut table, &values(keys, 1)).await;
        cluster.compact().await;
    }
    cluster.wait_for_only(&table).await;
    let leader = cluster.partition().await.leader_node;
    let rows = cluster.journal(leader).await.manifest().rows.clone();
    let [first, second] = &rows[..] else {
        panic!("{rows:?}");
    };
    assert_eq!((first.records, second.records, second.to), (40, 40, 86));

    let limit = second.segment.bytes.to_string();
    cluster.alter(&[("retention_bytes", &limit)]).await;
    cluster.wait_for_start(second.from).await;
    table.retain(|_, (offset, ..)| *offset >= second.from as i64);
    cluster.wait_for_only(&table).await;

    cluster.alter(&[("retention_ms", "1000")]).await;
    cluster.wait_for_start(second.to).await;
    cluster.alter(&[("retention_ms", "86400000")]).await;
    table.clear();
    for round in 0..2 {
        cluster.put(&mut table, &values(0..3, round)).await;
    }
    cluster.compact().await;
    cluster.wait_for_only(&table).await;
    cluster.stop(&NODES).await;
}

/// The newest record of each segment in a replica's directory.
fn stored_counts(dir: &std::path::Path) -> BTreeMap<u64, KafkaCountRecord> {
    let bytes = std::fs::read(dir.join("kafka-bytes")).unwrap_or_default();
    let (mut bytes, mut records) = (bytes::Bytes::from(bytes), BTreeMap::new());
    while let Ok((record, rest)) = decode_checked_prefix::<KafkaCountRecord>(bytes) {
        records.insert(record.count.base_offset, record);
        bytes = rest;
    }
    records
}

impl Cluster {
    /// Writes six segments, waits until every replica has stored their counts, and returns the replicas' directories.
    async fn write_counted(&mut self) -> Vec<std::path::PathBuf> {
        self.stop(&NODES).await;
        for config in &mut self.configs {
            config.storage.retention_check = std::time::Duration::from_millis(200);
        }
        self.start(&NODES).await;
        self.alter(&[
            ("retention_in_kafka_bytes", "true"),
            ("retention_bytes", "100000000"),
        ])
        .await;
        for round in 0..2 {
            self.write_transactions(round).await;
        }
        let mut dirs = Vec::new();
        for node in NODES {
            let dir = self.journal(node).await.dir().to_owned();
            eventually!("all is counted", {
                let counts = stored_counts(&dir);
                let ends =
                    std::iter::successors(Some(0), |base| Some(counts.get(base)?.count.next));
                ends.last() == Some(self.partition().await.end_offset)
            })
            .await;
            dirs.push(dir);
        }
        dirs
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_count_of_other_batches_deletes_nothing_and_is_made_again() {
    let mut cluster = Cluster::new().await;
    let dirs = cluster.write_counted().await;
    let bytes_in = |dir: &std::path::Path| {
        Vec::from_iter(stored_counts(dir).values().map(|it| it.count.bytes))
    };
    let right = bytes_in(&dirs[0]);
    let limit = right.iter().sum::<u64>().to_string();
    cluster.alter(&[("retention_bytes", &limit)]).await;
    cluster.stop(&NODES).await;
    let faults: [fn(&mut KafkaCountRecord); 6] = [
        |it| it.cluster += 1,
        |it| it.group += 1,
        |it| it.count.epoch = 0,
        |it| it.count.generation += 1,
        |it| it.count.stored += 1,
        |it| it.count.next += 1,
    ];
    assert!(right.len() >= faults.len(), "{right:?}");
    for dir in &dirs {
        let records = stored_counts(dir).into_values().zip(faults.iter().cycle());
        let records = Vec::from_iter(records.map(|(mut record, fault)| {
            record.count.bytes *= 100;
            fault(&mut record);
            encode_checked(&record)
        }));
        std::fs::write(dir.join("kafka-bytes"), records.concat()).unwrap();
    }
    cluster.start(&NODES).await;
    for dir in &dirs {
        eventually!("the counts are right again", bytes_in(dir) == right).await;
    }
    assert_eq!(cluster.journal(1).await.log_start(), 0);
    cluster.stop(&NODES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kafkas_bytes_are_counted_once_for_all_replicas_and_starts() {
    let mut cluster = Cluster::new().await;
    cluster.set_bucket();
    cluster.write_counted().await;
    let before = cluster.tier_all().await;
    let rows = cluster
        .journal(before.leader_node)
        .await
        .manifest()
        .rows
        .clone();
    assert!(rows.len() >= 4, "{rows:?}");

    // A former follower leads after a start, and can read no batch.
    cluster.stop(&NODES).await;
    for object in super::tiering::objects(&cluster.bucket()) {
        std::fs::remove_file(object).unwrap();
    }
    let followers = Vec::from_iter(NODES.into_iter().filter(|node| *node != before.leader_node));
    cluster.start(&followers).await;
    let leader = cluster.partition().await.leader_node;
    let journal = cluster.journal(leader).await;
    // By their length here, the last two files would reach this limit.
    let last_two = &rows[rows.len() - 2..];
    let limit: u64 = last_two.iter().map(|row| row.segment.bytes).sum();
    let third_last = &rows[rows.len() - 3];
    cluster
        .alter(&[("retention_bytes", &limit.to_string())])
        .await;
    eventually!(
        "the partition is checked",
        journal.log_start() >= third_last.from
    )
    .await;
    assert_eq!(journal.log_start(), third_last.from);
    cluster.alter(&[("retention_bytes", "1")]).await;
    eventually!(
        "only the last file is left",
        journal.log_start(),
        |start| *start == last_two[1].from
    )
    .await;
    assert_eq!(
        cluster.nodes[&leader]
            .raft_groups()
            .tier_counts()
            .cache_misses,
        0
    );
    cluster.stop(&followers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_from_kafka_exceed_a_time_limit_by_their_own_timestamps() {
    use imprint_node_state::controller::mirrors::{MirrorPartition, MirrorRecord};
    use imprint_node_state::retention::{Now, Retention, RetentionState, mirrored::SourceRules};
    use imprint_proto::batch::{BatchBuilder, Message};
    use imprint_raft::seams::{Clock, SystemClock};
    const DAY_US: u64 = 86_400_000_000;

    let (mut cluster, now_us) = (Cluster::new().await, SystemClock.now_micros());
    // Two to a segment.
    for age_days in [9, 8, 7, 7, 7, 3, 9, 9, 9, 9, 9, 9, 0] {
        let mut batch = BatchBuilder::new(Default::default());
        let message = Message {
            id: 1,
            origin_timestamp_us: now_us - age_days * DAY_US,
            payload: &[0; 30_000],
            headers: &[],
        };
        batch.push(message).unwrap();
        let batch = batch.build().unwrap();
        let sent = cluster.client.send("t", 0, &batch, Default::default());
        sent.await.unwrap();
    }
    let partition = cluster.partition().await;
    let group = imprint_proto::ids::GroupId(partition.partition_id);
    let core = Arc::clone(cluster.nodes[&partition.leader_node].core());
    let replica = core.node.replica(group).unwrap();
    let ends = Vec::from_iter(replica.segments().iter().map(|one| one.end_offset));
    assert_eq!(ends, [2, 4, 6, 8, 10, 12, 13]);
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(60);
    replica.trim(1, deadline).await.unwrap();

    let (mut controller, state) = ((*core.node.controller()).clone(), RetentionState::default());
    let topic = Arc::clone(&controller.topics["t"]);
    // Each look follows one that has found more, or less.
    for (source_id, days, end) in [
        ("kafka", 5, 4),
        ("kafka", 2, 10),
        ("kafka", 5, 4),
        ("kafka", 10, 1),
        ("17", 2, 0),
    ] {
        let mirror = MirrorRecord {
            topic_id: topic.topic_id,
            source_id: source_id.into(),
            partitions: vec![MirrorPartition {
                promoted_end: 11,
                ..Default::default()
            }],
            promoted_us: Some(now_us),
            ..Default::default()
        };
        let mirrors = Arc::make_mut(&mut controller.sections.mirrors);
        mirrors.topics.insert("t".into(), mirror);
        let rules = SourceRules::of(&controller, (&topic, 0), replica.as_ref());
        let retention = Retention {
            bytes: None,
            age_us: Some(days * DAY_US),
        };
        let now = Now::at(now_us);
        let found = state.excess_end(group, replica.as_ref(), (retention, rules), now);
        assert_eq!(found.await.unwrap(), end, "{source_id} {days}");
    }
    drop((replica, core));
    cluster.stop(&NODES).await;
}
