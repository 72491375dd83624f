//! Two transactional producers of either version, with their fenced predecessors, and readers at both isolation levels.

use super::{
    requests::{self, some_records, text},
    side::Side,
};
use crate::kafka::{batch, fetch_request, produce_request, topic_name};
use kafka_protocol::messages::{
    add_partitions_to_txn_request::AddPartitionsToTxnTopic,
    describe_producers_request::TopicRequest, *,
};
use std::collections::{BTreeMap, BTreeSet};

const STEPS: usize = 60;
/// Stands for the group's offsets among the partitions of a transaction.
const OFFSETS: i32 = -1;

struct Producer {
    name: String,
    topic: String,
    group: String,
    /// Of transaction version 2: a write adds its partition, and an end raises the epoch.
    is_second: bool,
    id: ProducerId,
    /// The last is the current one.
    epochs: Vec<i16>,
    /// By epoch and partition.
    sequences: BTreeMap<(i16, i32), i32>,
    added: BTreeSet<i32>,
    /// How the last transaction of this epoch ended.
    committed: Option<bool>,
}

pub async fn run(side: &mut Side<'_>) {
    let (topic, group) = (
        side.create_topic("t", 2, 1, &[requests::ONE_SEGMENT]).await,
        side.name("g"),
    );
    side.ask(3, &requests::find_coordinator(0, &group)).await;
    let mut producers = ["x", "y"].map(|short| Producer {
        name: side.name(short),
        topic: topic.clone(),
        group: group.clone(),
        is_second: side.one_in(2),
        id: ProducerId(-1),
        epochs: Vec::new(),
        sequences: BTreeMap::new(),
        added: BTreeSet::new(),
        committed: None,
    });
    for producer in &mut producers {
        side.step("", 1..=3, &requests::find_coordinator(1, &producer.name))
            .await;
        producer
            .init(side, "first", requests::init_producer(Some(&producer.name)))
            .await;
    }
    for _ in 0..STEPS {
        let producer = &mut producers[side.within(0..2usize)];
        let partition = side.within(0..2);
        match side.within(0..32) {
            0..2 => producer.init_again(side).await,
            2..12 => producer.produce(side, partition).await,
            12..15 => producer.commit_offset(side, partition).await,
            15..=20 if producer.is_second => producer.end_with_new_epoch(side).await,
            15..20 => producer.end(side).await,
            20 => producer.add_wrongly(side).await,
            21 => {
                let request = produce_request(&topic, partition, batch(&some_records(side, 1)));
                requests::produce(side, "plain", &request).await;
            }
            22..25 => producer.inspect(side, partition).await,
            _ => read(side, &topic, &group, partition).await,
        }
    }
    let request = fetch_request(&topic, &[0, 1], 0).with_isolation_level(1);
    requests::fetch(side, "committed", 12, request).await;
}

async fn read(side: &mut Side<'_>, topic: &str, group: &str, partition: i32) {
    let (case, isolation) = side.pick(&[("uncommitted", 0), ("committed", 1), ("committed", 1)]);
    if side.one_in(3) {
        let version = side.within(7..=8);
        let request = requests::fetch_offsets(version, group, side.pick(&[None, Some(topic)]));
        side.step(
            case,
            version..=version,
            &request.with_require_stable(isolation == 1),
        )
        .await;
        return;
    }
    let request = requests::list_offsets(topic, partition, -1, -1).with_isolation_level(isolation);
    let end = side.step(case, 2..=10, &request).await.topics[0].partitions[0].offset;
    let request = fetch_request(
        topic,
        &[partition],
        side.within((end - 10).max(0)..=end + 1),
    );
    let version = side.within(4..=18);
    requests::fetch(side, case, version, request.with_isolation_level(isolation)).await;
}

impl Producer {
    fn epoch(&self) -> i16 {
        *self.epochs.last().expect("initialized")
    }

    /// Mostly the current epoch.
    fn any_epoch(&self, side: &Side) -> (&'static str, i16) {
        match self.epochs.len() > 1 && side.one_in(8) {
            true => ("fenced", side.pick(&self.epochs[..self.epochs.len() - 1])),
            false => ("current", self.epoch()),
        }
    }

    fn describe(&self) -> DescribeTransactionsRequest {
        DescribeTransactionsRequest::default().with_transactional_ids(vec![text(&self.name)])
    }

    async fn init(&mut self, side: &mut Side<'_>, case: &str, request: InitProducerIdRequest) {
        let version = side.within(if request.producer_epoch < 0 { 0 } else { 3 }..=5);
        let granted = side.step(case, version..=version, &request).await;
        if granted.error_code != 0 || self.epochs.last() == Some(&granted.producer_epoch) {
            return;
        }
        let raised_by = granted.producer_epoch - self.epochs.last().unwrap_or(&-1);
        side.record(
            &format!("{case}-raises-epoch"),
            version,
            &request,
            &raised_by,
        );
        self.begin_epoch(side, granted.producer_id, granted.producer_epoch)
            .await;
    }

    async fn begin_epoch(&mut self, side: &mut Side<'_>, id: ProducerId, epoch: i16) {
        self.id = id;
        self.epochs.push(epoch);
        side.aliases.grants.insert((id.0, epoch));
        (self.added, self.committed) = Default::default();
        side.await_markers(&self.name).await;
    }

    async fn init_again(&mut self, side: &mut Side<'_>) {
        let request = requests::init_producer(Some(&self.name));
        let own = |epoch| {
            request
                .clone()
                .with_producer_id(self.id)
                .with_producer_epoch(epoch)
        };
        let (case, request) = match side.within(0..10) {
            0 => ("no-timeout", request.with_transaction_timeout_ms(0)),
            1 => (
                "endless-timeout",
                request.with_transaction_timeout_ms(i32::MAX),
            ),
            // Clients abort before they ask for a new epoch.
            2..5 if self.added.is_empty() => ("bump", own(self.epoch())),
            5..7 if self.epochs.len() > 1 && self.committed.is_none() && self.added.is_empty() => {
                ("previous-epoch", own(self.epochs[self.epochs.len() - 2]))
            }
            _ if self.added.is_empty() => ("restart", request),
            _ => ("restart-while-open", request),
        };
        self.init(side, case, request).await;
    }

    fn add_request(&self, epoch: i16, partitions: Vec<i32>) -> AddPartitionsToTxnRequest {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(&self.topic))
            .with_partitions(partitions);
        AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(&self.name))
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(epoch)
            .with_v3_and_below_topics(vec![topic])
    }

    async fn add_wrongly(&self, side: &mut Side<'_>) {
        let request = self.add_request(self.epoch(), vec![0]);
        let (case, request) = match side.within(0..4) {
            0 => (
                "unknown-partition",
                self.add_request(self.epoch(), vec![0, 7]),
            ),
            1 => (
                "unknown-id",
                request.with_v3_and_below_transactional_id(text(&side.name("none"))),
            ),
            2 => (
                "other-producer",
                request.with_v3_and_below_producer_id(ProducerId(1 << 40)),
            ),
            _ => ("future-epoch", self.add_request(self.epoch() + 1, vec![0])),
        };
        side.step(case, 0..=3, &request).await;
    }

    /// The case of a write: who sends it, and whether the transaction has its partition.
    fn write_case(&self, who: &str, partition: i32) -> String {
        let added = if self.added.contains(&partition) {
            "added"
        } else {
            "not-added"
        };
        let version = if self.is_second {
            "second"
        } else {
            "transactional"
        };
        format!("{version}-{who}-{added}")
    }

    async fn produce(&mut self, side: &mut Side<'_>, partition: i32) {
        let (who, epoch) = self.any_epoch(side);
        if !self.is_second && !self.added.contains(&partition) && !side.one_in(8) {
            side.step(who, 0..=3, &self.add_request(epoch, vec![partition]))
                .await;
            self.added.extend((who == "current").then_some(partition));
        }
        let (count, sequence) = (
            side.within(1..3),
            *self.sequences.entry((epoch, partition)).or_default(),
        );
        let mut records = some_records(side, count);
        for record in &mut records {
            (record.producer_id, record.producer_epoch) = (self.id.0, epoch);
            (record.sequence, record.transactional) = (sequence, true);
        }
        let request = produce_request(&self.topic, partition, requests::some_batch(side, &records))
            .with_transactional_id(Some(text(&self.name)));
        let versions = match (self.is_second, side.produces_by_id) {
            (false, _) => 3..=11,
            (true, false) => 12..=12,
            (true, true) => 13..=13,
        };
        let case = self.write_case(who, partition);
        let response = requests::produce_at(side, &case, versions.clone(), &request).await;
        if response.responses[0].partition_responses[0].error_code == 0 {
            self.added.extend(self.is_second.then_some(partition));
            self.sequences.insert((epoch, partition), sequence + count);
            if side.one_in(6) {
                requests::produce_at(side, "transactional-retry", versions, &request).await;
            }
        }
    }

    async fn commit_offset(&mut self, side: &mut Side<'_>, partition: i32) {
        let (who, epoch) = self.any_epoch(side);
        if !self.is_second && !self.added.contains(&OFFSETS) && !side.one_in(8) {
            let request = requests::add_offsets(&self.name, self.id, epoch, &self.group);
            side.step(who, 0..=4, &request).await;
            self.added.extend((who == "current").then_some(OFFSETS));
        }
        let (index, offset) = (
            if side.one_in(10) { 7 } else { partition },
            side.within(0..100),
        );
        let request = requests::commit_in_transaction(
            &self.name,
            self.id,
            epoch,
            &self.group,
            &self.topic,
            index,
            offset,
        );
        let case = self.write_case(who, OFFSETS);
        if self.is_second {
            let response = side.step(&case, 5..=5, &request).await;
            if response.topics[0].partitions[0].error_code == 0 {
                self.added.insert(OFFSETS);
            }
        } else if side.one_in(8) {
            let request = request
                .with_member_id("nobody".into())
                .with_generation_id_or_member_epoch(1);
            side.step(&format!("{case}-stranger"), 3..=4, &request)
                .await;
        } else {
            side.step(&case, 0..=4, &request).await;
        }
    }

    async fn end(&mut self, side: &mut Side<'_>) {
        let ((who, epoch), commit) = (self.any_epoch(side), !side.one_in(3));
        let mut request = requests::end_transaction(&self.name, self.id, epoch, commit);
        if side.one_in(20) {
            request.transactional_id = text(&side.name("none"));
            let verdict = if commit { "commit" } else { "abort" };
            side.step(&format!("unknown-id-{verdict}"), 0..=4, &request)
                .await;
            return;
        }
        let state = match self.committed {
            _ if !self.added.is_empty() => "open",
            Some(committed) if committed == commit => "repeated",
            Some(_) => "reversed",
            None => "empty",
        };
        let ended = side.step(&format!("{who}-{state}"), 0..=4, &request).await;
        if ended.error_code == 0 && state == "open" {
            self.added.clear();
            self.committed = Some(commit);
            side.await_markers(&self.name).await;
        }
    }

    async fn end_with_new_epoch(&mut self, side: &mut Side<'_>) {
        let ((who, epoch), commit) = (self.any_epoch(side), !side.one_in(3));
        let request = requests::end_transaction(&self.name, self.id, epoch, commit);
        let state = if self.added.is_empty() {
            "idle"
        } else {
            "open"
        };
        let verdict = if commit { "commit" } else { "abort" };
        let ended = side.ask(5, &request).await;
        if ended.error_code == 0 && who == "current" {
            self.begin_epoch(side, ended.producer_id, ended.producer_epoch)
                .await;
            self.committed = Some(commit);
        }
        side.record(
            &format!("second-{who}-{state}-{verdict}"),
            5,
            &request,
            &ended,
        );
        if self.epoch() != epoch && who == "current" && side.one_in(3) {
            let (case, again) = side.pick(&[("repeated", commit), ("reversed", !commit)]);
            let case = format!("second-{case}-{state}-{verdict}");
            side.step(&case, 5..=5, &request.with_committed(again))
                .await;
        }
    }

    async fn inspect(&self, side: &mut Side<'_>, partition: i32) {
        let case = if self.added.is_empty() {
            "idle"
        } else {
            "open"
        };
        match side.within(0..4) {
            0 => {
                let request =
                    ListTransactionsRequest::default().with_producer_id_filters(vec![self.id]);
                side.step(case, 0..=2, &request).await;
                let pattern = format!("{}{}", side.name(""), side.pick(&["x", "[xy]", "", "("]));
                let request = request.with_transactional_id_pattern(Some(text(&pattern)));
                let duration = side.pick(&[-1, 3_600_000]);
                let case = format!("{case}{}", if duration < 0 { "" } else { "-for-long" });
                side.step(&case, 2..=2, &request.with_duration_filter(duration))
                    .await;
            }
            1 => {
                let topic = TopicRequest::default()
                    .with_name(topic_name(&self.topic))
                    .with_partition_indexes(vec![partition, 7]);
                side.step(
                    "",
                    0..=0,
                    &DescribeProducersRequest::default().with_topics(vec![topic]),
                )
                .await;
            }
            _ => {
                let mut request = self.describe();
                request.transactional_ids.push(text(&side.name("none")));
                side.step(case, 0..=0, &request).await;
            }
        }
    }
}
