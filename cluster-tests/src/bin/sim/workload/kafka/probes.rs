//! The Kafka side of [`crate::workload::probes`]. Requests time out only after 30 s, as Java's do.

mod member;

use futures_util::future::join_all;
use imprint_cluster_tests::kafka_batches;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, CreateTopicsRequest, EndTxnRequest, FetchRequest, GroupId,
    InitProducerIdRequest, OffsetCommitRequest, ProduceRequest, ShareAcknowledgeRequest,
    ShareFetchRequest, TransactionalId, share_fetch_request,
};
use kafka_protocol::records::Compression;

use super::client::{Client, Key, Route};
use super::sender::Identity;
use super::wire::Api;
use super::{text, topic_name};
use crate::check::Partition;
use crate::workload::Actor;
use crate::workload::probes::{Attempt, EMPTY_POLL, Operation, PAYLOAD, Probe};
use crate::world::now;

const TIMEOUT_MS: i32 = 30_000;

/// A client of one partition.
struct Prober<'a> {
    client: Client<'a>,
    name: &'static str,
    partition: Partition,
}

pub async fn run(probe: Probe, actor: &Actor) {
    let is_classic = probe.operation == Operation::GroupMember && actor.rng.one_in(2);
    let run_on = async |index| {
        let (client, name) = (connect(actor), probe.name);
        // The id only keys this client's routes.
        let (topic, id) = (name.into(), 0);
        let partition = Partition { topic, index, id };
        let mut prober = Prober {
            client,
            name,
            partition,
        };
        let attempt = async || {
            let outcome = match probe.operation {
                Operation::WriteAndRead => prober.write_and_read().await,
                Operation::CommitOffset => prober.commit().await,
                Operation::Transaction => prober.transact().await,
                Operation::GroupMember if is_classic => prober.join_classic_group().await,
                Operation::GroupMember => prober.join_consumer_group().await,
                Operation::RegisterSchema => unreachable!("only native probes register"),
                Operation::Queue => prober.work().await,
                Operation::CreateTopic => prober.create_topic(probe.replication).await,
            };
            // The application restarts, and so bootstraps during the faults.
            if outcome.is_ok() && actor.known.is_some() && actor.rng.one_in(4) {
                prober.client = connect(actor);
            }
            outcome
        };
        probe.repeat(actor, attempt).await;
    };
    join_all((0..probe.partitions).map(&run_on)).await;
}

fn connect(actor: &Actor) -> Client<'_> {
    let mut client = Client::new(actor);
    client.connections.wait_like_java();
    client
}

fn check(code: i16) -> Attempt {
    ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(error.into()))
}

impl Prober<'_> {
    async fn route(&mut self) -> Attempt<Route> {
        let route = self.client.route(&self.partition).await;
        Ok(route.ok_or("Metadata names no leader")?)
    }

    async fn ask_leader<R: Api>(
        &mut self,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Attempt<R::Response> {
        let leader = self.route().await?.leader;
        let response = self.client.connections.call(leader, request).await;
        if response.as_ref().is_none_or(|response| code(response) != 0) {
            self.client.forget_route(&self.partition);
        }
        let response = response.ok_or("the connection has failed")?;
        check(code(&response))?;
        Ok(response)
    }

    async fn ask_coordinator<R: Api>(
        &mut self,
        key: Key,
        request: R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Attempt<R::Response> {
        let answer = self.client.ask_coordinator(key, &request, code).await;
        answer
            .error
            .map_or(Ok(answer.response), |error| Err(error.into()))
    }

    /// Returns the record's offset.
    async fn produce(&mut self, transaction: Option<Identity>) -> Attempt<i64> {
        let mut record = kafka_batches::record(0, 1, PAYLOAD);
        if let Some(Identity { id, epoch }) = transaction {
            (record.transactional, record.sequence) = (true, 0);
            (record.producer_id, record.producer_epoch) = (id.0, epoch);
        }
        let partition = PartitionProduceData::default()
            .with_index(self.partition.index as i32)
            .with_records(Some(kafka_batches::encode(&[record], Compression::None)));
        let topic = TopicProduceData::default()
            .with_name(topic_name(self.name))
            .with_partition_data(vec![partition]);
        let request = ProduceRequest::default()
            .with_transactional_id(transaction.map(|_| TransactionalId(text(self.name))))
            .with_acks(-1)
            .with_timeout_ms(TIMEOUT_MS)
            .with_topic_data(vec![topic]);
        let response = self
            .ask_leader(&request, |one| {
                one.responses[0].partition_responses[0].error_code
            })
            .await?;
        Ok(response.responses[0].partition_responses[0].base_offset)
    }

    async fn write_and_read(&mut self) -> Attempt {
        let offset = self.produce(None).await?;
        let partition = FetchPartition::default()
            .with_partition(self.partition.index as i32)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default()
            .with_topic(topic_name(self.name))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_min_bytes(1)
            .with_max_wait_ms(500)
            .with_topics(vec![topic]);
        loop {
            let response = self
                .ask_leader(&request, |one| one.responses[0].partitions[0].error_code)
                .await?;
            if response.responses[0].partitions[0].high_watermark > offset {
                return Ok(());
            }
        }
    }

    async fn commit(&mut self) -> Attempt {
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(self.name))
            .with_partitions(vec![OffsetCommitRequestPartition::default()]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(self.name)))
            .with_topics(vec![topic]);
        let key = Key::Group(self.name);
        self.ask_coordinator(key, request, |one| one.topics[0].partitions[0].error_code)
            .await
            .map(drop)
    }

    async fn transact(&mut self) -> Attempt {
        let (id, key) = (
            TransactionalId(text(self.name)),
            Key::Transaction(self.name),
        );
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(60_000);
        let granted = self
            .ask_coordinator(key, init, |one| one.error_code)
            .await?;
        let producer = Identity::granted(&granted);
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(self.name))
            .with_partitions(vec![0]);
        let add = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id.clone())
            .with_v3_and_below_producer_id(producer.id)
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(vec![topic]);
        self.ask_coordinator(key, add, |one| {
            one.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })
        .await?;
        self.produce(Some(producer)).await?;
        let end = EndTxnRequest::default()
            .with_transactional_id(id)
            .with_producer_id(producer.id)
            .with_producer_epoch(producer.epoch)
            .with_committed(true);
        self.ask_coordinator(key, end, |one| one.error_code)
            .await
            .map(drop)
    }

    /// One share session, which is closed by its acknowledgement.
    async fn work(&mut self) -> Attempt {
        self.produce(None).await?;
        let topic_id = uuid::Uuid::from_u128(self.route().await?.topic_id);
        let (group, member) = (Some(GroupId(text(self.name))), Some(text(self.name)));
        let topic = share_fetch_request::FetchTopic::default()
            .with_topic_id(topic_id)
            .with_partitions(vec![share_fetch_request::FetchPartition::default()]);
        let fetch = ShareFetchRequest::default()
            .with_group_id(group.clone())
            .with_member_id(member.clone())
            .with_max_wait_ms(300)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(10)
            .with_batch_size(10)
            .with_topics(vec![topic]);
        let fetched = self
            .ask_leader(&fetch, |one| {
                let mut partitions = one.responses.iter().flat_map(|topic| &topic.partitions);
                partitions
                    .next()
                    .map_or(one.error_code, |first| first.error_code)
            })
            .await?;
        let partitions = fetched.responses.iter().flat_map(|topic| &topic.partitions);
        let acquired = partitions.flat_map(|partition| &partition.acquired_records);
        let accepts = Vec::from_iter(acquired.map(|range| {
            AcknowledgementBatch::default()
                .with_first_offset(range.first_offset)
                .with_last_offset(range.last_offset)
                .with_acknowledge_types(vec![1])
        }));
        if accepts.is_empty() {
            return Err(EMPTY_POLL.into());
        }
        let partition = AcknowledgePartition::default().with_acknowledgement_batches(accepts);
        let topic = AcknowledgeTopic::default()
            .with_topic_id(topic_id)
            .with_partitions(vec![partition]);
        let close = ShareAcknowledgeRequest::default()
            .with_group_id(group)
            .with_member_id(member)
            .with_share_session_epoch(-1)
            .with_topics(vec![topic]);
        self.ask_leader(&close, |one| {
            let mut partitions = one.responses.iter().flat_map(|topic| &topic.partitions);
            partitions
                .next()
                .map_or(one.error_code, |first| first.error_code)
        })
        .await
        .map(drop)
    }

    async fn create_topic(&mut self, replication: u32) -> Attempt {
        let topic = CreatableTopic::default()
            .with_name(topic_name(&format!("{}-{}", self.name, now())))
            .with_num_partitions(1)
            .with_replication_factor(replication as i16);
        let request = CreateTopicsRequest::default()
            .with_timeout_ms(TIMEOUT_MS)
            .with_topics(vec![topic]);
        let response = self.client.ask_any(&request).await;
        check(response.ok_or("the connection has failed")?.topics[0].error_code)
    }
}
