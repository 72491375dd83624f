//! Readers that build a table from a compacted partition, each in one of the ways in which a client can read past gaps.

use std::collections::BTreeMap;
use std::time::Duration;

use imprint_client::{
    ClientError, Consumer, ConsumerOptions, Isolation, OnTrimmed, PollOptions, Position, ReadFrom,
};
use tokio::time::timeout;

use super::readers::{check_read_error, check_refusal, check_staleness};
use super::{Actor, kafka, sleep};
use crate::check::Partition;
use crate::check::compacted_reads::Removed;
use crate::check::records::Table;
use crate::history::note;
use crate::world::{Host, now};

#[derive(Debug, Clone, Copy)]
enum Kind {
    Poll(Removed),
    Consumer,
    Kafka,
}

const KINDS: [Kind; 5] = [
    Kind::Poll(Removed::InSpans),
    Kind::Poll(Removed::AsFillers),
    Kind::Poll(Removed::AsGaps),
    Kind::Consumer,
    Kind::Kafka,
];

/// Bounds the cost while faults hold up the pass.
const POLLS_PER_ABORTED_RECORD: usize = 30;

/// The result of one read.
pub(super) enum Progress {
    Read {
        shown: Vec<u64>,
        next: u64,
        /// The end of what the replica shows to committed readers.
        end: u64,
    },
    /// The log starts at this later offset.
    Trimmed(u64),
    /// A read without an isolation level has met a transaction.
    Blocked,
}

struct Reader<'a> {
    actor: &'a Actor,
    partition: Partition,
    kind: Kind,
    table: Table,
    consumer: Option<Consumer>,
    kafka: kafka::Client<'a>,
}

/// Builds one table after another, at various speeds, and follows the end for a while.
pub async fn build(actor: &Actor) {
    let rng = &actor.rng;
    while actor.next_turn(1..100).await {
        let partition = actor.any_partition();
        let seen = actor.log(&partition).seen;
        let from = rng.pick(&[0, rng.within(0..seen + 1), seen.saturating_sub(20)]);
        let mut reader = Reader::new(actor, partition, rng.pick(&KINDS), from);
        let pause = rng.pick(&[20, 20, 150, 600]);
        while !rng.one_in(30) && actor.next_turn(1..pause).await {
            match Box::pin(reader.advance()).await {
                None => break,
                Some(true) if rng.one_in(3) => break,
                Some(_) => {}
            }
        }
    }
}

/// Polls the oldest aborted record of history until a pass removes it, so that the step falls within a read.
pub async fn read_aborted(actor: &Actor) {
    let mut polls = BTreeMap::new();
    while actor.next_turn(1..4).await {
        let partition = actor.any_partition();
        let offset = actor.model().first_aborted_in_history(&partition);
        let Some(offset) = offset else {
            sleep(10).await;
            continue;
        };
        let count = polls.entry((partition.id, offset)).or_insert(0);
        *count += 1;
        if *count <= POLLS_PER_ABORTED_RECORD {
            // Not with `packed`: such a poll starts over whenever its file is replaced, which would hide a mistake.
            let mut reader = Reader::new(actor, partition, Kind::Poll(Removed::AsFillers), offset);
            Box::pin(reader.advance()).await;
        }
    }
}

/// Returns once each kind of reader has got from the start to the end of each partition, which is fully compacted.
pub async fn read_to_the_end(actor: Actor) {
    let partitions = actor.partitions();
    for partition in partitions {
        let end = actor.log(&partition).end();
        for kind in KINDS {
            let mut reader = Reader::new(&actor, partition.clone(), kind, 0);
            while reader.table.read.end < end {
                let from = reader.table.read.end;
                if Box::pin(reader.advance()).await.is_none() {
                    let log = actor.log(&partition);
                    log.records().require_removable(from..end, "a blocked poll");
                    break;
                }
                if reader.table.read.end == from {
                    note!("{actor} {partition}: {kind:?} stays at {from}, below the end {end}");
                    sleep(300).await;
                }
            }
        }
    }
}

impl<'a> Reader<'a> {
    fn new(actor: &'a Actor, partition: Partition, kind: Kind, from: u64) -> Self {
        Self {
            actor,
            partition,
            kind,
            table: Table::new(from),
            consumer: None,
            kafka: kafka::Client::new(actor),
        }
    }

    /// Reads once and checks the table. Returns whether it is at the end, or `None` if it cannot go on.
    async fn advance(&mut self) -> Option<bool> {
        let (actor, from) = (self.actor, self.table.read.end);
        let progress = match self.kind {
            Kind::Poll(removed) => self.poll(from, removed).await,
            Kind::Consumer => self.consume(from).await,
            Kind::Kafka => self.kafka.read_committed(&self.partition, from).await,
        };
        let (kind, partition) = (self.kind, &self.partition);
        match progress {
            None => Some(false),
            Some(Progress::Blocked) => None,
            Some(Progress::Trimmed(start)) => {
                actor.log(partition).claim_start(start);
                (self.table, self.consumer) = (Table::new(start), None);
                Some(false)
            }
            Some(Progress::Read { shown, next, end }) => {
                let (log, count) = (actor.log(partition), shown.len());
                note!("{actor} {partition}: {kind:?} read {count} records in {from}..{next}");
                for offset in shown {
                    log.records().apply(&mut self.table, offset);
                }
                self.table.read.end = next;
                let witness = format!("{actor}, which read {:?},", self.table.read);
                log.records()
                    .require_table(&self.table, log.trim_requested, &witness);
                Some(next >= end)
            }
        }
    }

    async fn poll(&self, from: u64, removed: Removed) -> Option<Progress> {
        let (actor, partition, began) = (self.actor, &self.partition, now());
        let nodes: Vec<Host> = actor.log(partition).voters.keys().copied().collect();
        let options = PollOptions {
            at_node: Some(actor.rng.pick(&nodes).0),
            max_bytes: actor.rng.pick(&[1, 12_000, 0, 0]),
            ..PollOptions::default()
        };
        let (topic, index, at) = (&partition.topic, partition.index, Position::Offset(from));
        let committed = actor.client.with_isolation(Isolation::Committed);
        let poll = async {
            match removed {
                Removed::InSpans => committed.poll_stored(topic, index, at, options).await,
                Removed::AsFillers => committed.poll(topic, index, at, options).await,
                Removed::AsGaps => actor.client.poll(topic, index, at, options).await,
            }
        };
        let reply = match actor.call(poll).await {
            Ok(reply) => reply,
            Err(error) => return self.refused(from, &error),
        };
        let shown = actor.log(partition).read_compacted(from, &reply, removed);
        check_staleness(actor, partition, began, &reply);
        Some(Progress::Read {
            shown,
            next: reply.next_offset,
            end: reply.stable_offset.unwrap_or(reply.commit_offset),
        })
    }

    fn refused(&self, from: u64, error: &ClientError) -> Option<Progress> {
        let (actor, partition) = (self.actor, &self.partition);
        note!("{actor} {partition} poll at {from}: {error}");
        check_refusal(actor, partition, from, error);
        match error.reason()? {
            "OFFSET_OUT_OF_RANGE" => Some(Progress::Trimmed(error.offsets()?.0)),
            "CLIENT_TOO_OLD" => Some(Progress::Blocked),
            _ => None,
        }
    }

    async fn consume(&mut self, from: u64) -> Option<Progress> {
        let (actor, partition) = (self.actor, &self.partition);
        let failed = |error: &_| check_read_error(actor, error);
        let mut consumer = match self.consumer.take() {
            Some(consumer) => consumer,
            None => {
                let mut options = ConsumerOptions {
                    partitions: vec![partition.index],
                    from: Position::Offset(from),
                    on_trimmed: OnTrimmed::Start,
                    ..ConsumerOptions::default()
                };
                options.reading.from = actor.rng.pick(&[ReadFrom::Any, ReadFrom::Nearest]);
                let client = actor.client.with_stale_reads();
                let opened = client.consumer(&partition.topic, options).await;
                opened.inspect_err(failed).ok()?
            }
        };
        let Ok(fetched) = timeout(Duration::from_millis(300), consumer.next()).await else {
            self.consumer = Some(consumer);
            return None;
        };
        let fetched = fetched?.inspect_err(failed).ok()?;
        if fetched.skipped > 0 {
            return Some(Progress::Trimmed(from + fetched.skipped));
        }
        self.consumer = Some(consumer);
        let next = fetched.next_offset;
        Some(Progress::Read {
            shown: actor.log(partition).consumed_compacted(from, &fetched),
            next,
            end: if fetched.at_end() { next } else { u64::MAX },
        })
    }
}
