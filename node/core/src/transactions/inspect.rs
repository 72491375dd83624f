//! Describes transactional ids, for operators and metrics.

use super::{
    Transactions,
    calls::{InspectTransactions, TransactionRequest},
};
use crate::routing::{
    leader::confirm_leader,
    lookup::{Found, all_partitions, partitions_of},
    query::ask_each,
};
use bytes::Bytes;
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::{
    controller::TRANSACTIONS_TOPIC,
    transactions::{Phase, Transaction, TransactionsState, not_found},
};
use imprint_proto::{
    ids::GroupId,
    v1::{self, TransactionState},
};
use prost::Message;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

type Descriptions = Vec<v1::TransactionDescription>;

impl Transactions {
    /// Has only the partitions whose topics the caller may describe.
    pub async fn describe(
        &self,
        id: &str,
        context: &CallContext,
    ) -> Result<v1::TransactionDescription, Failure> {
        let place = self.place(id, context).await?;
        let found = self.inspect(&place, id, None, context).await?.pop();
        let (mut described, access) = (found.ok_or_else(|| not_found(id))?, &self.node.access);
        described
            .partitions
            .retain(|one| access.may(context, Right::Describe, Resource::Topic(&one.topic)));
        Ok(described)
    }

    /// The first `count` ids after `after`, from all coordinators.
    pub(super) async fn list(
        &self,
        after: &str,
        count: u32,
        context: &CallContext,
    ) -> Result<Descriptions, Failure> {
        let topic = self.host.topic::<TransactionsState>(context).await?;
        let mut all = Vec::new();
        for place in &topic.as_ref().map(all_partitions).unwrap_or_default() {
            all.extend(self.inspect(place, after, Some(count), context).await?);
        }
        all.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        all.truncate(count as usize);
        Ok(all)
    }

    /// By producer, the ids of their unfinished transactions that the caller may describe.
    pub(crate) async fn ids_of(
        &self,
        producers: BTreeSet<u64>,
        context: &CallContext,
    ) -> BTreeMap<u64, String> {
        let query = InspectTransactions {
            id: String::new(),
            following: None,
            producers,
        };
        let places = self.places();
        let replies = ask_each(
            places
                .iter()
                .map(|place| self.ask_about(place, query.clone(), context)),
        )
        .await;
        let all = replies
            .into_iter()
            .flatten()
            .flatten()
            .map(|one| (one.producer_id, one.transactional_id));
        all.filter(|(_, id)| {
            self.node
                .access
                .may(context, Right::Describe, Resource::TransactionalId(id))
        })
        .collect()
    }

    /// The ids that this node coordinates.
    pub async fn list_local(&self, context: &CallContext) -> Result<Descriptions, Failure> {
        let mut all = Vec::new();
        for place in self.places() {
            if self.host.coordinates(&place, context).await? {
                all.extend(self.inspect(&place, "", Some(u32::MAX), context).await?);
            }
        }
        Ok(all)
    }

    /// The ages of the unfinished transactions that this node coordinates.
    pub fn open_ages(&self) -> Vec<Duration> {
        let (now_us, mut ages) = (self.clock.now_micros(), Vec::new());
        let places = self.places().into_iter();
        for coordinator in places.filter_map(|place| self.coordinator(place.group()).ok()) {
            coordinator.shard.read(|state| {
                let unfinished = state.open().chain(state.decided());
                ages.extend(
                    unfinished.map(|(_, one)| {
                        Duration::from_micros(now_us.saturating_sub(one.opened_us))
                    }),
                );
            });
        }
        ages
    }

    fn places(&self) -> Vec<Found> {
        partitions_of(&self.node.controller(), TRANSACTIONS_TOPIC)
    }

    async fn inspect(
        &self,
        place: &Found,
        id: &str,
        following: Option<u32>,
        context: &CallContext,
    ) -> Result<Descriptions, Failure> {
        let query = InspectTransactions {
            id: id.to_owned(),
            following,
            producers: BTreeSet::new(),
        };
        self.ask_about(place, query, context).await
    }

    async fn ask_about(
        &self,
        place: &Found,
        query: InspectTransactions,
        context: &CallContext,
    ) -> Result<Descriptions, Failure> {
        let request = TransactionRequest::Inspect(query);
        let reply = v1::ListTransactionsResponse::decode(self.ask(place, request, context).await?);
        Ok(reply.map_err(Failure::internal)?.transactions)
    }

    pub(super) async fn inspect_here(
        &self,
        log: GroupId,
        query: &InspectTransactions,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        let coordinator = self.coordinator(log)?;
        confirm_leader(coordinator.log.replica.as_ref(), context.deadline).await?;
        let transactions = coordinator.shard.read(|state| match query.following {
            _ if !query.producers.is_empty() => {
                let unfinished = state.open().chain(state.decided());
                unfinished
                    .filter(|(_, one)| query.producers.contains(&one.producer.id))
                    .map(|(id, one)| self.summary(id, one))
                    .collect()
            }
            Some(count) => {
                let after = state
                    .record()
                    .ids
                    .range::<String, _>((Bound::Excluded(&query.id), Bound::Unbounded));
                after
                    .take(count as usize)
                    .map(|(id, latest)| self.summary(id, latest))
                    .collect()
            }
            None => Vec::from_iter(state.get(&query.id).map(|latest| {
                let partitions = latest.participants.values().map(|one| v1::PartitionRef {
                    topic: one.topic.clone(),
                    partition: one.partition,
                });
                v1::TransactionDescription {
                    partitions: partitions.collect(),
                    ..self.summary(&query.id, latest)
                }
            })),
        });
        Ok(v1::ListTransactionsResponse {
            transactions,
            next_page_token: String::new(),
        }
        .encode_to_vec()
        .into())
    }

    fn summary(&self, id: &str, latest: &Transaction) -> v1::TransactionDescription {
        let state = match (latest.phase, latest.committed) {
            (Phase::Empty, _) => TransactionState::Empty,
            (Phase::Open, _) => TransactionState::Open,
            (Phase::Decided, true) => TransactionState::Committing,
            (Phase::Decided, false) => TransactionState::Aborting,
            (Phase::Complete, true) => TransactionState::Committed,
            (Phase::Complete, false) => TransactionState::Aborted,
        };
        let has_start = latest.is_unfinished() || latest.phase == Phase::Complete;
        v1::TransactionDescription {
            transactional_id: id.to_owned(),
            producer_id: latest.producer.id,
            epoch: latest.producer.epoch.into(),
            state: state.into(),
            number: latest.number,
            timeout_ms: latest.timeout_ms,
            opened_at_us: has_start.then_some(latest.opened_us),
            partitions: Vec::new(),
            coordinator_node: self.node.node_id().0,
        }
    }
}
