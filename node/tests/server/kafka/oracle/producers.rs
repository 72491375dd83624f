//! An idempotent producer that also retries, skips, restarts its sequence and changes its epoch.

use super::{
    log::{Log, MAX_MESSAGE_BYTES},
    requests::{self, some_records},
    side::Side,
};
use crate::kafka::batch;
use bytes::Bytes;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};

/// The batches of a producer that Kafka remembers.
const REMEMBERED: usize = 5;

pub struct Producer {
    id: i64,
    partition: i32,
    /// Those of its latest epoch.
    stored: Vec<Sent>,
}

#[derive(Clone)]
struct Sent {
    epoch: i16,
    sequence: i32,
    count: i32,
    bytes: Bytes,
}

impl Producer {
    pub async fn new(side: &mut Side<'_>, partition: i32) -> Self {
        let granted = side
            .step("idempotent", 0..=5, &requests::init_producer(None))
            .await;
        Self {
            id: granted.producer_id.0,
            partition,
            stored: Vec::new(),
        }
    }

    fn batch(&self, side: &Side, epoch: i16, sequence: i32, count: i32) -> Sent {
        self.padded_batch(side, epoch, sequence, count, 0)
    }

    fn padded_batch(
        &self,
        side: &Side,
        epoch: i16,
        sequence: i32,
        count: i32,
        padding: usize,
    ) -> Sent {
        let mut records = some_records(side, count);
        for record in &mut records {
            (record.producer_id, record.producer_epoch, record.sequence) =
                (self.id, epoch, sequence);
        }
        if padding > 0 {
            records[0].value = Some(vec![b'x'; padding].into());
        }
        Sent {
            epoch,
            sequence,
            count,
            bytes: if padding > 0 {
                batch(&records)
            } else {
                super::requests::some_batch(side, &records)
            },
        }
    }

    pub async fn act(&mut self, side: &mut Side<'_>, log: &mut Log) {
        let count = side.within(1..4);
        let Some(last) = self.stored.last().cloned() else {
            return self.begin(side, log, count).await;
        };
        let (epoch, next) = (last.epoch, last.sequence + last.count);
        let back = side.within(0..self.stored.len());
        let earlier = self.stored[self.stored.len() - 1 - back].clone();
        let fresh = |epoch, sequence| self.batch(side, epoch, sequence, count);
        let (case, sent) = match side.within(0..28) {
            0..4 if back < REMEMBERED => ("retry", earlier),
            0..4 => ("old-retry", earlier),
            4..6 => (
                "same-range",
                self.batch(side, epoch, earlier.sequence, earlier.count),
            ),
            6..8 => ("gap", fresh(epoch, next + side.within(1..4))),
            8..10 => ("overlap", fresh(epoch, side.within(0..next))),
            10..12 => ("restart", fresh(epoch, 0)),
            12 => ("new-epoch", fresh(epoch + side.within(1..3), 0)),
            13 => ("new-epoch-midway", fresh(epoch + 1, next)),
            14..16 if epoch > 0 => ("old-epoch", fresh(epoch - 1, side.pick(&[0, next]))),
            16..19 => return self.pipeline(side, log, "", epoch, next).await,
            _ => ("next", fresh(epoch, next)),
        };
        self.send(side, log, case, sent).await;
    }

    /// The partition does not know the producer yet.
    async fn begin(&mut self, side: &mut Side<'_>, log: &mut Log, count: i32) {
        let epoch = side.pick(&[0, 0, 0, 2]);
        match side.within(0..10) {
            0..2 => {
                let sent = self.batch(side, epoch, side.within(1..100), count);
                let request = log.request(self.partition, sent.bytes.clone());
                requests::produce(side, "unknown-producer", &request).await;
                self.send(side, log, "unknown-producer-again", sent).await;
            }
            2 => self.pipeline(side, log, "first-", epoch, 0).await,
            _ => {
                let sent = self.batch(side, epoch, 0, count);
                self.send(side, log, "first", sent).await;
            }
        }
    }

    async fn send(&mut self, side: &mut Side<'_>, log: &mut Log, case: &str, sent: Sent) {
        let request = log.request(self.partition, sent.bytes.clone());
        let response = requests::produce(side, case, &request).await;
        self.note(log, &response, sent);
    }

    fn note(&mut self, log: &mut Log, response: &ProduceResponse, sent: Sent) {
        if log.note(response, sent.count) {
            self.stored.retain(|earlier| earlier.epoch == sent.epoch);
            self.stored.push(sent);
        }
    }

    /// Three batches in flight, of which the first may be refused. It is then split, and all are sent again, as Java does.
    async fn pipeline(
        &mut self,
        side: &mut Side<'_>,
        log: &mut Log,
        prefix: &str,
        epoch: i16,
        next: i32,
    ) {
        let fault = side.pick(&["none", "too-large", "wrong-crc"]);
        let padding = if fault == "too-large" {
            MAX_MESSAGE_BYTES
        } else {
            0
        };
        let mut first = self.padded_batch(side, epoch, next, 2, padding);
        if fault == "wrong-crc" {
            let mut bytes = first.bytes.to_vec();
            bytes[17] ^= 1;
            first.bytes = bytes.into();
        }
        let later = [next + 2, next + 3].map(|sequence| self.batch(side, epoch, sequence, 1));
        let all = [first, later[0].clone(), later[1].clone()];
        let mut requests = all
            .each_ref()
            .map(|sent| log.request(self.partition, sent.bytes.clone()));
        let version = if side.produces_by_id { 13 } else { 9 };
        for request in &mut requests {
            request.topic_data[0].topic_id = side.topic_id(&request.topic_data[0].name);
            side.wire().await.send(version, request).await;
        }
        for (at, (sent, request)) in all.into_iter().zip(&requests).enumerate() {
            let response = side.wire().await.receive::<ProduceRequest>(version).await;
            let case = match (fault, at) {
                ("none", _) => "in-flight".to_owned(),
                (_, 0) => fault.to_owned(),
                _ => format!("after-{prefix}refused"),
            };
            side.record(&case, version, request, &response);
            self.note(log, &response, sent);
        }
        if fault != "none" {
            let halves = [next, next + 1].map(|sequence| self.batch(side, epoch, sequence, 1));
            for sent in halves.into_iter().chain(later) {
                self.send(side, log, "sent-again", sent).await;
            }
        }
    }
}
