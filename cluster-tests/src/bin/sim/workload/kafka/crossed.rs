//! The Kafka clients of `--crossed`. After any error a producer starts again, as the manual says for a give-up.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use imprint_cluster_tests::kafka_batches;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, TransactionalId,
};
use kafka_protocol::records::Record;

use super::client::{Client, Key};
use super::consumer::{Bound, Fetched, Isolation, visibility};
use super::sender::{Identity, Library, Options, Outcome, Sender};
use super::{text, topic_name};
use crate::check::Partition;
use crate::check::crossed::Id;
use crate::history::note;
use crate::workload::Actor;
use crate::workload::crossed::{Page, id_in};

pub(in crate::workload) struct Transactor<'a> {
    client: Client<'a>,
    name: &'static str,
    identity: Identity,
    is_second_version: bool,
    senders: BTreeMap<u64, Sender<'a, Id>>,
}

impl<'a> Transactor<'a> {
    pub async fn init(actor: &'a Actor, name: &'static str) -> Option<Self> {
        let mut client = Client::new(actor);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(name))))
            .with_transaction_timeout_ms(actor.transaction_timeout() as i32);
        let answer = client
            .ask_coordinator(Key::Transaction(name), &request, |one| one.error_code)
            .await;
        let is_second_version = actor.rng.one_in(2);
        client.connections.is_second_version = is_second_version;
        answer.error.is_none().then(|| Self {
            client,
            name,
            identity: Identity::granted(&answer.response),
            is_second_version,
            senders: BTreeMap::new(),
        })
    }

    /// Runs one transaction. `None` if the producer cannot go on.
    pub async fn transact(&mut self, partitions: &[Partition], commit: bool) -> Option<()> {
        let (actor, producer) = (self.client.actor, self.identity.id.0 as u64);
        let transaction = actor.ledger().outcomes.begin();
        note!(
            "{actor} begins transaction {transaction} as {:?}",
            self.identity
        );
        for partition in partitions {
            if !self.is_second_version {
                self.add(partition).await?;
            }
            let sender = self.senders.entry(partition.id).or_insert_with(|| {
                let options = Options {
                    library: Library::Java,
                    transactional_id: Some(self.name),
                    delivery_timeout: Some(3000),
                };
                let report = move |id, outcome| {
                    if let Outcome::Stored(offset) = outcome {
                        actor.ledger().acknowledged(id, offset);
                    }
                };
                let mut sender =
                    Sender::new(actor, options, self.identity, partition.clone(), report);
                if self.is_second_version {
                    sender.begin_epoch(self.identity);
                }
                sender
            });
            let (id, body) = actor.new_message(partition, Some((transaction, producer)));
            sender
                .deliver(&mut self.client, vec![vec![(id, body.into())]])
                .await
                .ok()?;
            actor.linger().await;
        }
        if commit {
            actor.ledger().outcomes.request_commit(transaction);
        }
        let request = EndTxnRequest::default()
            .with_transactional_id(TransactionalId(text(self.name)))
            .with_producer_id(self.identity.id)
            .with_producer_epoch(self.identity.epoch)
            .with_committed(commit);
        let answer = self
            .client
            .ask_coordinator(Key::Transaction(self.name), &request, |one| one.error_code)
            .await;
        answer.error.is_none().then_some(())?;
        actor.ledger().outcomes.ended(transaction, commit, "EndTxn");
        if self.is_second_version {
            (self.identity.id, self.identity.epoch) =
                (answer.response.producer_id, answer.response.producer_epoch);
            self.senders.clear();
        }
        // In version 1, a request that is still on its way could join or end the next transaction.
        let has_strays = answer.is_repeated
            || self.client.connections.unanswered > 0
            || self.senders.values().any(Sender::has_strays);
        (self.is_second_version || !has_strays).then_some(())
    }

    async fn add(&mut self, partition: &Partition) -> Option<()> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(&partition.topic))
            .with_partitions(vec![partition.index as i32]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(TransactionalId(text(self.name)))
            .with_v3_and_below_producer_id(self.identity.id)
            .with_v3_and_below_producer_epoch(self.identity.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let answer =
            self.client
                .ask_coordinator(Key::Transaction(self.name), &request, |response| {
                    response.results_by_topic_v3_and_below[0].results_by_partition[0]
                        .partition_error_code
                });
        answer.await.error.is_none().then_some(())
    }
}

impl Client<'_> {
    /// One fetch of a `read_committed` consumer.
    pub(in crate::workload) async fn read_page(
        &mut self,
        partition: &Partition,
        from: u64,
    ) -> Option<Page> {
        let route = self.route(partition).await?;
        let Fetched::Records(data, records) = self
            .fetch(partition, &route, from, Isolation::Committed)
            .await?
        else {
            let next = self.list_offset(partition, &route, Bound::Earliest).await?;
            return Some(Page {
                messages: Vec::new(),
                next,
            });
        };
        let message = |(record, is_shown): (&Record, bool)| {
            let headers = record
                .headers
                .iter()
                .map(|(name, value)| (name.as_bytes(), value.as_deref().unwrap_or_default()));
            (
                record.offset as u64,
                id_in(record.value.as_deref().unwrap_or_default(), headers),
                is_shown,
            )
        };
        let messages = visibility(&data, &records).into_iter().map(message);
        let batches = kafka_batches::decode(data.records.clone().unwrap_or_default()).ok()?;
        // An empty batch has a base offset and a last offset delta too.
        let end = |(bytes, _): &(Bytes, _)| {
            (&bytes[..]).get_u64() + u64::from((&bytes[23..]).get_u32()) + 1
        };
        let next = batches.last().map_or(from, end);
        Some(Page {
            messages: messages.filter(|it| it.0 >= from).collect(),
            next,
        })
    }
}
