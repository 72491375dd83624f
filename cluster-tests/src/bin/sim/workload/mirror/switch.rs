//! The promotion or failover, under faults and while the source is still written, and the first writes afterwards.

use std::collections::BTreeMap;

use imprint_client::v1;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, TopicName};

use super::log::{Batch, Record};
use super::observe::PROBE;
use super::{INPUT, LINK, OUTPUT, Run, TABLE};
use crate::check::Invariant::{MirrorPromotion, MirrorReadOnly, MirrorTable, MirrorWrites};
use crate::history::{note, require};
use crate::workload::kafka::Client;
use crate::workload::sleep;

/// The source's transactional producer has this id too.
const PRODUCER_ID: i64 = 7;
/// A backlog makes a verification outlast its call, and the next one puts the source beyond the verified ends.
pub(super) const BACKLOGS: u32 = 4;

fn is_probe(record: &Record) -> bool {
    record.value.as_deref() == Some(PROBE)
}

impl Run {
    pub async fn switch(&self, topics: Vec<&'static str>) {
        let (rng, is_failover) = (&self.actor.rng, self.actor.rng.one_in(2));
        self.is_writing.set(true);
        self.stage.has_faults.set(rng.one_in(2));
        let calm_down = async {
            sleep(rng.within(500..3000)).await;
            self.stage.has_faults.set(false);
            self.is_writing.set(is_failover);
        };
        let switch = async {
            sleep(rng.within(0..500)).await;
            let topics = if is_failover {
                self.fail_over(topics).await
            } else {
                self.promote(topics, rng.pick(&[0, BACKLOGS])).await
            };
            note!("{topics:?} are promoted; by a failover: {is_failover}");
            let mut ends = BTreeMap::new();
            for topic in topics {
                ends.insert(
                    topic,
                    self.in_time("the ends are read", async || self.ends(topic).await)
                        .await,
                );
            }
            ends
        };
        let ((), promoted) = tokio::join!(calm_down, switch);
        self.is_writing.set(true);
        sleep(1500).await;
        for (topic, ends) in promoted {
            let later = self
                .in_time("the ends are read", async || self.ends(topic).await)
                .await;
            require!(
                MirrorReadOnly,
                later.len() == ends.len(),
                "{topic} has got a partition after its promotion"
            );
            for (index, (end, later)) in ends.into_iter().zip(later).enumerate() {
                let (start, mut records) = self.read_all((topic, index), later).await;
                let probes = Vec::from_iter(records.extract_if(.., |_, record| is_probe(record)));
                let end = probes.first().map_or(end, |(offset, _)| end.min(*offset));
                require!(
                    MirrorReadOnly,
                    later.max(start) == end.max(start) + probes.len() as u64,
                    "{topic}/{index} has grown from {end} to {later} after its promotion"
                );
                self.check_copied((topic, index), &records, false);
                let differs = self.compare((topic, index), start.min(end)..end, &records);
                require!(
                    MirrorTable,
                    is_failover || !differs,
                    "a table that differs was promoted"
                );
            }
        }
        self.write_as_two_producers().await;
    }

    fn selection(topics: &[&str]) -> Option<v1::MirrorSelection> {
        Some(v1::MirrorSelection {
            link: LINK.into(),
            topics: topics.iter().map(|topic| topic.to_string()).collect(),
            ..Default::default()
        })
    }

    async fn fail_over(&self, topics: Vec<&'static str>) -> Vec<&'static str> {
        let request = v1::FailOverMirrorsRequest {
            mirrors: Self::selection(&topics),
            force: true,
            keep_groups: vec!["*".into()],
            ignore: imprint_cluster_tests::moves::all_failover_findings(),
            ..Default::default()
        };
        self.in_time("the failover", async || {
            self.actor
                .client
                .mirrors()
                .fail_over(request.clone())
                .await
                .ok()
        })
        .await;
        topics
    }

    /// Puts the source many fetches ahead of its mirror.
    fn write_backlog(&self) {
        let mut source = self.source.borrow_mut();
        let log = &mut source.topics.get_mut(INPUT).expect("it stays").logs[0];
        for _ in 0..200 {
            let record = Record {
                key: "backlog".into(),
                value: Some(format!("{:01000}", log.end)),
                time_ms: crate::world::now().cast_signed(),
            };
            log.append(vec![record], None, false, &self.actor.rng);
        }
    }

    /// Whether a refusal is about a transaction that the source has indeed not committed.
    fn names_aborted_transaction(&self, refusal: &str) -> bool {
        let source = self.source.borrow();
        let mut logs = source.topics[INPUT].logs.iter().enumerate();
        logs.any(|(index, log)| {
            refusal
                .split_once(&format!("{INPUT}/{index} from offset "))
                .and_then(|(_, rest)| rest.split_once(',')?.0.parse().ok())
                .is_some_and(|offset: u64| {
                    offset < log.stable() && !log.committed.contains_key(&offset)
                })
        })
    }

    /// The first attempts each meet one of `backlogs`. The table may miss a tombstone meanwhile, and is then left out.
    pub(super) async fn promote(
        &self,
        mut topics: Vec<&'static str>,
        backlogs: u32,
    ) -> Vec<&'static str> {
        let mut backlogs = 0..backlogs;
        // From before the earliest call that may yet promote.
        let mut least = None;
        let mut accept_aborted = false;
        self.in_time("the promotion", async || {
            if backlogs.next().is_some() {
                self.write_backlog();
            }
            let ends =
                BTreeMap::from_iter(topics.iter().map(|topic| (*topic, self.source_ends(topic))));
            let request = v1::PromoteMirrorsRequest {
                mirrors: Self::selection(&topics),
                accept_aborted,
                keep_groups: vec!["*".into()],
                ..Default::default()
            };
            let (began, result) = (
                crate::world::now(),
                self.actor.client.mirrors().promote(request).await,
            );
            if let Err(error) = &result {
                note!("the promotion fails: {error}");
                accept_aborted |= self.names_aborted_transaction(&error.to_string());
            }
            let is_done = result.as_ref().is_ok_and(|promoted| promoted.done);
            if is_done
                || result.is_err()
                || self.stage.has_faults.get()
                || crate::world::now() > began + 2000
            {
                least.get_or_insert(ends);
            }
            let differences = result
                .ok()
                .filter(|_| is_done)?
                .verification
                .unwrap_or_default()
                .differences;
            require!(
                MirrorPromotion,
                differences.iter().all(|one| one.topic == TABLE),
                "an equal mirror has {differences:?}"
            );
            topics.retain(|topic| differences.is_empty() || *topic != TABLE);
            differences.is_empty().then_some(())
        })
        .await;
        for topic in &topics {
            let (ours, theirs) = (
                self.in_time("the ends are read", async || self.ends(topic).await)
                    .await,
                &least.as_ref().expect("it is done")[topic],
            );
            let has_all = ours.len() == theirs.len()
                && ours.iter().zip(theirs).all(|(ours, theirs)| ours >= theirs);
            require!(
                MirrorPromotion,
                has_all,
                "{topic} is promoted at {ours:?}, and its source had {theirs:?}"
            );
        }
        topics
    }

    /// A local producer and one that has not restarted since it wrote to the source may have the same id and sequence.
    async fn write_as_two_producers(&self) {
        let (mut client, mut acknowledged) = (Client::new(&self.actor), Vec::new());
        let from = self
            .in_time("the end is read", async || self.ends(OUTPUT).await)
            .await[0];
        for value in ["local", "foreign"] {
            let record = Record {
                key: "k".into(),
                value: Some(value.into()),
                time_ms: 1,
            };
            let records =
                Batch::of(0, vec![record.clone()], &self.actor.rng).encode_as(Some(PRODUCER_ID));
            let partition = PartitionProduceData::default().with_records(Some(records.into()));
            let topic = TopicProduceData::default()
                .with_name(TopicName(OUTPUT.into()))
                .with_partition_data(vec![partition]);
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(1000)
                .with_topic_data(vec![topic]);
            let code = self.in_time("a write is answered", async || {
                let code =
                    client.ask_any(&request).await?.responses[0].partition_responses[0].error_code;
                (!kafka_protocol::ResponseError::try_from_code(code)
                    .is_some_and(|error| error.is_retriable()))
                .then_some(code)
            });
            let code = code.await;
            require!(
                MirrorWrites,
                code == 0 || !acknowledged.is_empty(),
                "the first write after the promotion gets error {code}"
            );
            acknowledged.extend((code == 0).then_some(record));
        }
        let end = self
            .in_time("the end is read", async || self.ends(OUTPUT).await)
            .await[0];
        let stored = Vec::from_iter(
            self.read_all((OUTPUT, 0), end)
                .await
                .1
                .split_off(&from)
                .into_values()
                .filter(|record| !is_probe(record)),
        );
        require!(
            MirrorWrites,
            stored == acknowledged,
            "{acknowledged:?} were acknowledged, and {stored:?} stored"
        );
    }
}
