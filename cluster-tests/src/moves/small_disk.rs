//! A full topic is promoted onto disks that cannot hold it twice, and is written on.
//!
//! Writes may be refused only while a group has yet to read what would have to go, and health then names that group. The topic always
//! keeps what its limit promises, and what a group has not read.

use std::time::Duration;

use imprint_client::v1::link_source::Kind;
use imprint_client::{Client, SendOptions};
use tokio::time::{Instant, sleep};

use super::users::{Link, Reader, bounds, check_writes, equal, read, require, text, until};
use super::{Checked, Sites};
use crate::load::batch_of;

const RECORDS_PER_SEGMENT: u64 = 8;
/// The topic's size limit, and what its source has.
const LIMIT_RECORDS: u64 = 12 * RECORDS_PER_SEGMENT;
/// What the disks take after the promotion, before they are low.
const ROOM_RECORDS: u64 = 4 * RECORDS_PER_SEGMENT;
/// More than a batch takes in Kafka besides its value.
const OVERHEAD_BYTES: u64 = 256;
/// Slow enough that a node notices a low disk before it is full.
const WRITE_EVERY: Duration = Duration::from_millis(60);
/// Health must have named the group once writes have been refused for so long.
const NAMED_WITHIN: Duration = Duration::from_secs(30);
const FAULTS_FOR: Duration = Duration::from_secs(4);

struct Run<'a> {
    client: &'a Client,
    record_bytes: u64,
    /// The end of the topic.
    end: u64,
    /// It reads each record at once.
    fast: Reader<'a>,
    slow: Reader<'a>,
    slow_at: u64,
}

/// `leave_free` shrinks each disk, so that it has that many bytes above its soft floor.
///
/// # Errors
/// How the promise was broken.
pub async fn run<S: Sites>(
    seed: u64,
    sites: &S,
    client: &Client,
    leave_free: impl FnOnce(u64),
) -> Checked {
    let (segment, name) = (S::SEGMENT_BYTES, format!("s{seed}-"));
    let link = Link { client, name };
    let [full, other] = ["full", "other"].map(|topic| link.named(topic));
    let reader = |group| Reader {
        client,
        group: link.named(group),
        topic: full.clone(),
    };
    let mut run = Run {
        client,
        record_bytes: segment / RECORDS_PER_SEGMENT,
        end: LIMIT_RECORDS,
        fast: reader("fast"),
        slow: reader(["slow", "slow-queue"][seed as usize % 2]),
        slow_at: [0, 8, 20][seed as usize % 3],
    };
    let (bytes, limit) = (run.record_bytes, LIMIT_RECORDS * run.record_bytes);
    sites.steps(&format!(
        "create {full} 1 1 segment.bytes={segment} retention.bytes={limit}; bulk {full} {LIMIT_RECORDS} {bytes}; \
         create {other} 1 1; batches {other} 0 25; commit {} {full} {LIMIT_RECORDS} 0; commit {} {full} {} 0",
        run.fast.group, run.slow.group, run.slow_at
    )).await;
    link.create(Kind::Kafka(sites.bootstrap()), None).await?;
    link.promote(&link.named("*")).await?;
    leave_free(ROOM_RECORDS * bytes);

    let named = run.fill_disks().await?;
    sites.begin_faults();
    sleep(FAULTS_FOR).await;
    sites.end_faults();
    run.check_kept().await?;
    run.write_on().await?;
    let takes_writes = async || {
        client
            .send(&other, 0, &batch_of(b"on"), SendOptions::default())
            .await
            .map_err(text)
    };
    until("another topic takes writes", takes_writes).await?;
    equal(
        "the start of a topic without limits",
        bounds(client, &other, 0).await?.0,
        0,
    )?;
    check_writes(client, &[&other], async { Ok(()) }).await?;
    named
}

impl Run<'_> {
    fn payload(&self, offset: u64) -> Vec<u8> {
        let mut payload = offset.to_string().into_bytes();
        payload.resize(self.record_bytes as usize, b' ');
        payload
    }

    /// What `imprint cluster health` says of disks and readers, or why a call has failed.
    async fn health(&self) -> Vec<String> {
        let admin = self.client.admin();
        let status = admin.status().await.map(|it| vec![it.not_ready_reason]);
        let survey = admin.replication_status().await;
        let survey = survey.map(|it| [it.problems, it.warnings].concat());
        let failed = |error| vec![format!("a call has failed: {error}")];
        [status, survey]
            .map(|lines| lines.unwrap_or_else(failed))
            .concat()
    }

    /// Tries to append the next record, which is stored at most once.
    async fn append(&self) -> Checked {
        let (topic, batch) = (&self.fast.topic, batch_of(&self.payload(self.end)));
        let options = SendOptions {
            expected_offset: Some(self.end),
            ..SendOptions::default()
        };
        let Err(error) = self.client.send(topic, 0, &batch, options).await else {
            return Ok(());
        };
        require(bounds(self.client, topic, 0).await?.1 > self.end, || {
            text(error)
        })
    }

    async fn note_appended(&mut self) -> Checked {
        self.end += 1;
        if self.end.is_multiple_of(RECORDS_PER_SEGMENT) {
            self.check_kept().await?;
            self.fast.read_to(self.end).await?;
        }
        sleep(WRITE_EVERY).await;
        Ok(())
    }

    async fn check_kept(&self) -> Checked {
        let start = bounds(self.client, &self.fast.topic, 0).await?.0;
        require(start <= self.slow_at, || {
            format!(
                "{} is at offset {}, and the records before {start} are deleted",
                self.slow.group, self.slow_at
            )
        })?;
        let (kept, limit) = (self.end - start, LIMIT_RECORDS * self.record_bytes);
        require(kept * (self.record_bytes + OVERHEAD_BYTES) >= limit, || {
            format!("{kept} records are left, and the limit holds {LIMIT_RECORDS}")
        })
    }

    /// Writes until the slow group holds the disks full. The inner result is whether health says so.
    async fn fill_disks(&mut self) -> Checked<Checked> {
        let mut written_at = Instant::now();
        // From then on, ordinary retention would pass the slow group.
        while self.end < 2 * LIMIT_RECORDS {
            if self.append().await.is_ok() {
                self.note_appended().await?;
                written_at = Instant::now();
                continue;
            }
            let lines = self.health().await;
            // A queue that nears its retention limit is named too, whatever the disks have.
            let names_holder = |line: &String| {
                line.contains("is still unread by") && line.contains(&self.slow.group)
            };
            let named = require(lines.iter().any(names_holder), || {
                format!(
                    "writes are refused, and health does not name {}: {lines:?}",
                    self.slow.group
                )
            });
            if named.is_ok() || written_at.elapsed() > NAMED_WITHIN {
                return Ok(named);
            }
            sleep(WRITE_EVERY).await;
        }
        Err(text("the disks have not filled"))
    }

    /// With both groups keeping up, the topic is written until no copied record is left.
    async fn write_on(&mut self) -> Checked {
        let first = self.end;
        while self.end < LIMIT_RECORDS * 5 / 2 {
            if self.end == first || self.end.is_multiple_of(RECORDS_PER_SEGMENT) {
                self.slow_at = self.end;
                self.slow.read_to(self.end).await?;
            }
            let append = async || match self.append().await {
                Err(error) => Err(format!("{error}; health: {:?}", self.health().await)),
                done => done,
            };
            until("a write succeeds once all is read", append).await?;
            self.note_appended().await?;
        }
        let from = self.end - (LIMIT_RECORDS - RECORDS_PER_SEGMENT);
        let stored = read(self.client, &self.fast.topic, 0, from).await?;
        require(
            stored
                .into_iter()
                .eq((from..self.end).map(|offset| self.payload(offset))),
            || format!("the records from {from} on are not those that were acknowledged"),
        )
    }
}
