//! Produce, Fetch, offset lookups and trims. With two replicas, the leader changes in between.

mod sessions;

use super::{
    producers::Producer,
    requests::{self, TIMESTAMPS, some_batch, some_records},
    side::Side,
};
use crate::kafka::{batch, fetch_request, produce_request, record, topic_name};
use bytes::Bytes;
use kafka_protocol::messages::{
    OffsetForLeaderEpochRequest, ProduceRequest, ProduceResponse,
    offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
};

const STEPS: usize = 70;
pub const MAX_MESSAGE_BYTES: usize = 5000;

const ODD_BATCHES: [&str; 11] = [
    "no-key",
    "empty-key",
    "near-limit",
    "wrong-crc",
    "truncated",
    "two-batches",
    "control",
    "no-timestamp",
    "unknown-partition",
    "unknown-topic",
    "invalid-acks",
];

/// What the scenario knows of its topic.
pub struct Log {
    pub topic: String,
    partitions: Vec<Partition>,
    is_replicated: bool,
    has_create_times: bool,
}

#[derive(Clone, Default)]
struct Partition {
    start: i64,
    end: i64,
}

pub async fn run(side: &mut Side<'_>, replicas: i16) {
    if replicas == 1 {
        Box::pin(sessions::run(side)).await;
    }
    let count = if replicas == 1 { 3 } else { 1 };
    let limit = MAX_MESSAGE_BYTES.to_string();
    let configs = [
        ("max.message.bytes", limit.as_str()),
        (
            "cleanup.policy",
            side.pick(&["delete", "delete", "compact,delete"]),
        ),
        (
            "message.timestamp.type",
            side.pick(&["CreateTime", "CreateTime", "CreateTime", "LogAppendTime"]),
        ),
        requests::ONE_SEGMENT,
    ];
    let mut log = Log {
        topic: side.create_topic("t", count, replicas, &configs).await,
        partitions: vec![Partition::default(); count as usize],
        is_replicated: replicas > 1,
        has_create_times: configs[2].1 == "CreateTime",
    };
    let mut producer = Producer::new(side, 0).await;
    for _ in 0..STEPS {
        let partition = side.within(0..count);
        match side.within(0..40) {
            0 => producer = Producer::new(side, partition).await,
            1..16 => producer.act(side, &mut log).await,
            16..21 => log.produce_plain(side, partition).await,
            21..23 => {
                let case = side.pick(&ODD_BATCHES);
                log.produce_odd(side, partition, case).await;
            }
            23..28 => log.fetch(side).await,
            28..32 => log.list_offsets(side, partition).await,
            32 => log.trim(side, partition).await,
            33..36 => log.end_of_epoch(side, partition).await,
            36..39 if log.is_replicated => side.move_leader(&log.topic).await,
            39 if log.is_replicated => log.ask_follower(side).await,
            _ => log.fetch_within_limits(side).await,
        }
    }
    for (partition, index) in log.partitions.iter().zip(0..) {
        let request = fetch_request(&log.topic, &[index], partition.start);
        requests::fetch(side, "all", 12, request).await;
        side.system.note_stored_forms(&log.topic, index).await;
    }
    // Last, since only Imprint stores it.
    log.produce_odd(side, 0, "future-timestamp").await;
}

impl Log {
    /// Notes a batch's outcome, and returns whether it was appended just now.
    pub fn note(&mut self, response: &ProduceResponse, records: i32) -> bool {
        let outcome = &response.responses[0].partition_responses[0];
        let partition = self.partitions.get_mut(outcome.index as usize);
        let appended =
            partition.filter(|known| outcome.error_code == 0 && outcome.base_offset == known.end);
        appended
            .map(|known| known.end += i64::from(records))
            .is_some()
    }

    pub fn request(&self, partition: i32, batch: Bytes) -> ProduceRequest {
        produce_request(&self.topic, partition, batch)
    }

    async fn produce_plain(&mut self, side: &mut Side<'_>, partition: i32) {
        let count = side.within(1..5);
        let request = self.request(partition, some_batch(side, &some_records(side, count)));
        // With a follower, Kafka's high watermark moves only some time after `acks=1`.
        let acks = if self.is_replicated {
            -1
        } else {
            side.pick(&[-1, 1])
        };
        let response = requests::produce(side, "plain", &request.with_acks(acks)).await;
        self.note(&response, count);
    }

    async fn produce_odd(&mut self, side: &mut Side<'_>, partition: i32, case: &str) {
        let mut one = some_records(side, 1).remove(0);
        let mut request = self.request(partition, batch(&[one.clone()]));
        let data = &mut request.topic_data[0].partition_data[0];
        let mut bytes = data.records.clone().expect("a batch").to_vec();
        match case {
            "no-key" => one.key = None,
            "empty-key" => one.key = Some(Bytes::new()),
            "near-limit" => {
                let value = vec![b'x'; MAX_MESSAGE_BYTES - side.within(69..74)];
                one = record(one.timestamp, &value);
                one.key = Some("k".into());
            }
            "control" => one.control = true,
            "no-timestamp" => one.timestamp = -1,
            "future-timestamp" => one.timestamp = 100_000_000_000_000,
            _ => {}
        }
        match case {
            "wrong-crc" => bytes[17] ^= 1,
            "truncated" => bytes.truncate(bytes.len() - 1),
            "two-batches" => bytes.extend(bytes.clone()),
            _ => bytes = batch(&[one]).to_vec(),
        }
        data.records = Some(bytes.into());
        match case {
            "unknown-partition" => data.index = side.pick(&[-1, 7]),
            "unknown-topic" => request.topic_data[0].name = topic_name(&side.name("none")),
            "invalid-acks" => request.acks = 2,
            _ => {}
        }
        let response = requests::produce(side, case, &request).await;
        self.note(&response, 1);
    }

    /// The current leader epoch, none, or rarely a wrong one.
    fn known_epoch(side: &Side) -> i32 {
        match side.within(0..10) {
            0 => side.pick(&side.aliases.leader_epochs),
            1 => side.leader_epoch() + 1,
            2..6 => side.leader_epoch(),
            _ => -1,
        }
    }

    fn all_indexes(&self, side: &Side) -> Vec<i32> {
        let mut indexes: Vec<i32> = (0..self.partitions.len() as i32).collect();
        indexes.rotate_left(side.within(0..self.partitions.len()));
        indexes
    }

    async fn fetch(&self, side: &mut Side<'_>) {
        let (version, mut indexes) = (side.within(4..=18), self.all_indexes(side));
        indexes.extend(side.one_in(8).then_some(9));
        let mut request =
            fetch_request(&self.topic, &indexes, 0).with_isolation_level(side.within(0..2));
        for wanted in &mut request.topics[0].partitions {
            let known = self.partitions.get(wanted.partition as usize);
            let Partition { start, end } = known.cloned().unwrap_or_default();
            wanted.fetch_offset = side.within((start - 1).max(end - 12)..=end + 1);
            if version >= 9 {
                wanted.current_leader_epoch = Self::known_epoch(side);
            }
        }
        requests::fetch(side, "anywhere", version, request).await;
    }

    /// Kafka counts a batch that it cuts off against the response's limit. So that limit is tested where no batch follows.
    async fn fetch_within_limits(&self, side: &mut Side<'_>) {
        let mut request = fetch_request(&self.topic, &self.all_indexes(side), 0);
        let case = side.pick(&["partition-limits", "partition-limits", "response-limit"]);
        let limit = || side.pick(&[0, 1, 100, 200, 300, 400, 600, 1000]);
        for wanted in &mut request.topics[0].partitions {
            let Partition { start, end } = self.partitions[wanted.partition as usize];
            if case == "partition-limits" {
                wanted.fetch_offset = side.within(start..=end + 1);
                wanted.partition_max_bytes = limit();
            } else {
                wanted.fetch_offset = start.max(end - 1) + side.pick(&[0, 0, 0, 0, 0, 2]);
            }
        }
        if case == "response-limit" {
            request.max_bytes = limit();
        }
        let version = side.within(4..=18);
        requests::fetch(side, case, version, request).await;
    }

    async fn list_offsets(&self, side: &mut Side<'_>, partition: i32) {
        let time = side.within(TIMESTAMPS.start..TIMESTAMPS.end + 5);
        let cases = [
            ("earliest", -2, 1),
            ("latest", -1, 1),
            ("by-time", time, 1),
            ("earliest-local", -4, 8),
            ("latest-tiered", -5, 9),
            ("newest", -3, 7),
        ];
        let (case, timestamp, oldest) =
            side.pick(&cases[..if self.has_create_times { 6 } else { 5 }]);
        let version = side.within(oldest..=10);
        let epoch = if version >= 4 {
            Self::known_epoch(side)
        } else {
            -1
        };
        let is_trimmed = self.partitions[partition as usize].start > 0;
        let case = format!("{case}{}", if is_trimmed { "-after-trim" } else { "" });
        let request = requests::list_offsets(&self.topic, partition, timestamp, epoch);
        side.step(&case, version..=version, &request).await;
    }

    async fn trim(&mut self, side: &mut Side<'_>, partition: i32) {
        let known = &mut self.partitions[partition as usize];
        let request =
            requests::delete_records(&self.topic, partition, side.within(-2..=known.end + 1));
        let response = side.step("", 0..=2, &request).await;
        known.start = known
            .start
            .max(response.topics[0].partitions[0].low_watermark);
    }

    async fn end_of_epoch(&self, side: &mut Side<'_>, partition: i32) {
        let epoch = match side.within(0..10) {
            0 => -1,
            1 => side.leader_epoch() + 1,
            _ => side.pick(&side.aliases.leader_epochs),
        };
        let wanted = OffsetForLeaderPartition::default()
            .with_partition(partition)
            .with_current_leader_epoch(Self::known_epoch(side))
            .with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(topic_name(&self.topic))
            .with_partitions(vec![wanted]);
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id((-1).into())
            .with_topics(vec![topic]);
        side.step("", 3..=4, &request).await;
    }

    /// What a client with old metadata sends.
    async fn ask_follower(&self, side: &mut Side<'_>) {
        side.node = 3 - side.node;
        let request = self.request(0, batch(&some_records(side, 1)));
        let refused = requests::produce(side, "at-follower", &request).await;
        // Beside an error code, it would not be compared.
        let hint = &refused.responses[0].partition_responses[0].current_leader;
        side.record("hint", 0, &request, hint);
        side.step(
            "at-follower",
            1..=7,
            &requests::list_offsets(&self.topic, 0, -1, -1),
        )
        .await;
        requests::fetch(side, "at-follower", 10, fetch_request(&self.topic, &[0], 0)).await;
        side.node = 3 - side.node;
    }
}
