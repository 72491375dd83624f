//! Verifies all partitions of a request with one question, so that its round trips don't grow with them.
//!
//! Every ticket is taken before the question, and checked by its own append. A partition that gets no [`Confirmation`] asks for itself.

use super::{Verifier, VerifyTransaction};
use crate::routing::lookup::Found;
use imprint_node_base::{
    access::{Resource, Right},
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::transactions::ProducerEpoch;
use imprint_proto::{
    batch::{ProducerStamp, Ticket},
    ids::GroupId,
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout_at};

/// How long a request waits for the last transaction's markers before it takes its tickets.
const MARKER_WAIT: Duration = Duration::from_millis(500);

/// The coordinator's answer for one partition.
pub struct Confirmation {
    pub(super) producer: ProducerEpoch,
    pub(super) answer: Result<Ticket, Failure>,
}

pub type Confirmations = BTreeMap<GroupId, Confirmation>;

impl Verifier {
    /// Asks whether the producer's batches may open its transaction in these partitions.
    pub async fn confirm_writes(
        &self,
        producer: ProducerEpoch,
        partitions: &[Found],
        context: &CallContext,
    ) -> Confirmations {
        self.confirm(producer, None, self.tickets(partitions), context)
            .await
    }

    /// As [`Verifier::confirm_writes`], for partitions that `add` adds to the transaction of `id`. If it returns true, the
    /// coordinator has committed what the question would ask, after the tickets were taken, and so that is the answer.
    pub async fn confirm_by_adding(
        &self,
        id: &str,
        producer: ProducerEpoch,
        partitions: &[Found],
        add: impl Future<Output = Result<bool, Failure>>,
        context: &CallContext,
    ) -> Result<Confirmations, Failure> {
        self.wait_for_last_markers(producer, partitions, context)
            .await;
        let mut tickets = self.tickets(partitions);
        if !add.await? {
            tickets.clear();
        }
        let access = &self.node.access;
        if !tickets.is_empty()
            && let Some(key) = self.unauthorized(producer.id, None, context)
            && access.may(context, Right::Write, Resource::TransactionalId(id))
        {
            self.authorized.insert(key);
        }
        // A marker of this producer may have come meanwhile. Such partitions get a new ticket, and are asked about.
        tickets.retain(|group, ticket| {
            let replica = self.node.replica(*group);
            replica.is_some_and(|replica| replica.ticket_holds(producer.id, *ticket))
        });
        let mut fresh = self.tickets(partitions);
        fresh.retain(|group, _| !tickets.contains_key(group));
        let mut confirmations = self.confirm(producer, None, fresh, context).await;
        for (group, ticket) in tickets {
            let answer = Ok(ticket);
            confirmations.insert(group, Confirmation { producer, answer });
        }
        Ok(confirmations)
    }

    /// Asks about the partitions of these tickets: for batches, or for the markers with this number.
    pub async fn confirm(
        &self,
        producer: ProducerEpoch,
        marker_number: Option<u64>,
        mut tickets: BTreeMap<GroupId, Ticket>,
        context: &CallContext,
    ) -> Confirmations {
        let mut confirmations = Confirmations::new();
        let ids = Vec::from_iter(tickets.keys().map(|group| group.0));
        let [first, _, ..] = ids[..] else {
            return confirmations;
        };
        let query = VerifyTransaction {
            producer,
            partition_id: first,
            marker_number,
            others: ids[1..].to_vec(),
        };
        let unauthorized = self.unauthorized(producer.id, marker_number, context);
        match self.verify(&query, context).await {
            Ok(verified) => {
                if let Some(key) = unauthorized {
                    self.authorized.insert(key);
                }
                for group in verified.others.into_iter().chain([first]).map(GroupId) {
                    if let Some(answer) = tickets.remove(&group).map(Ok) {
                        confirmations.insert(group, Confirmation { producer, answer });
                    }
                }
            }
            // It may concern only the first partition.
            Err(failure) if failure.subreason() == Some(Subreason::InvalidTransactionState) => {}
            Err(failure) => {
                for group in tickets.into_keys() {
                    let answer = Err(failure.clone());
                    confirmations.insert(group, Confirmation { producer, answer });
                }
            }
        }
        confirmations
    }

    /// The term is read first: within its own term, a leader's log only grows.
    fn tickets(&self, partitions: &[Found]) -> BTreeMap<GroupId, Ticket> {
        let mut tickets = BTreeMap::new();
        for group in partitions.iter().map(Found::group) {
            let ticket = self
                .node
                .replica(group)
                .map(|it| Ticket::new(it.epoch(), it.offsets().end));
            tickets.extend(ticket.map(|ticket| (group, ticket)));
        }
        tickets
    }

    /// A producer begins its next transaction while the last one's markers are in flight, and they would void its tickets. The wait
    /// costs no time, since the coordinator adds nothing before they are committed.
    async fn wait_for_last_markers(
        &self,
        producer: ProducerEpoch,
        partitions: &[Found],
        context: &CallContext,
    ) {
        let Some(epoch) = producer.epoch.checked_sub(1) else {
            return;
        };
        let last = ProducerStamp {
            producer_id: producer.id,
            epoch,
            first_sequence: 0,
        };
        let until = Instant::now() + MARKER_WAIT.min(context.left() / 4);
        for found in partitions {
            let replica = self.node.replica(found.group());
            let Some(replica) = replica.filter(|it| it.has_open_transaction(last)) else {
                continue;
            };
            let mut commit = replica.watch_commit();
            while replica.has_open_transaction(last) {
                if !matches!(timeout_at(until, commit.changed()).await, Ok(Ok(()))) {
                    return;
                }
            }
        }
    }
}
