//! Finds a transactional id's coordinator, and proposes commands there.

use super::{
    Transactions,
    calls::{Act, TransactionRequest},
    propose,
};
use crate::{
    Confirmations,
    routing::lookup::{Found, check_not_internal, partition_in},
    verifier::{coordinator_unavailable, has_ended},
};
use imprint_node_base::{
    config::keys,
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    support::suggest::suggest,
};
use imprint_node_state::{
    consumer_groups::partition_of,
    controller::{ControllerState, TRANSACTIONS_TOPIC, settings},
    transactions::{
        Action, AddParticipants, PARTITIONS, Participant, ProducerEpoch, Shard, Transaction,
        TransactionCommand, TransactionsState, not_found,
    },
};
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
};
use imprint_raft::consensus::RESERVE_COMMAND_ID;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const MAX_ID_BYTES: usize = 1024;
/// How long a request waits for markers before the client is told to retry.
const MARKER_WAIT: Duration = Duration::from_secs(1);

pub(crate) fn check_id(id: &str) -> Result<(), Failure> {
    match id.len() {
        1..=MAX_ID_BYTES => Ok(()),
        bytes => Err(Failure::invalid(
            "transactional_id",
            format!("{bytes} bytes long; allowed: 1 to {MAX_ID_BYTES}"),
        )),
    }
}

fn partition_of_id(id: &str) -> u32 {
    partition_of(id, PARTITIONS as usize) as u32
}

impl Transactions {
    pub fn check_timeout(&self, timeout_ms: i64) -> Result<u32, Failure> {
        let max_ms = self
            .node
            .settings
            .get(keys::TRANSACTIONS_MAX_TIMEOUT)
            .as_millis();
        match u32::try_from(timeout_ms) {
            Ok(valid) if (1..=max_ms).contains(&u128::from(valid)) => Ok(valid),
            _ => Err(Failure::invalid(
                "timeout_ms",
                format!(
                    "{timeout_ms} is out of range; allowed: 1 to {max_ms} (transactions.max_timeout)"
                ),
            )),
        }
    }

    /// Creates `@transactions` if this is the cluster's first transactional id.
    pub(super) async fn create_topic(&self, context: &CallContext) -> Result<(), Failure> {
        let topic = self.host.topic_or_create::<TransactionsState>(context);
        topic.await.map(drop)
    }

    /// The partition of `@transactions` that holds an id.
    pub(super) async fn place(&self, id: &str, context: &CallContext) -> Result<Found, Failure> {
        check_id(id)?;
        self.node.check_not_stopping()?;
        let found = Box::pin(
            self.router
                .find(TRANSACTIONS_TOPIC, partition_of_id(id), context),
        )
        .await;
        found.map_err(|failure| match failure.reason {
            Reason::TopicNotFound => not_found(id),
            _ => failure,
        })
    }

    pub async fn find_coordinator(
        &self,
        id: &str,
        context: &CallContext,
    ) -> Result<NodeId, Failure> {
        check_id(id)?;
        self.create_topic(context).await?;
        let place = self.place(id, context).await?;
        self.router.find_leader(&place, context).await
    }

    /// For each named partition, whether it accepts transactions.
    pub async fn find_participants(
        &self,
        names: &[(&str, u32)],
        context: &CallContext,
    ) -> Result<Vec<Result<Found, Failure>>, Failure> {
        let find = |state: &ControllerState| -> Vec<_> {
            names
                .iter()
                .map(|(topic, partition)| participant_in(state, topic, *partition))
                .collect()
        };
        let found = find(&self.node.controller());
        if found.iter().all(Result::is_ok) {
            return Ok(found);
        }
        Box::pin(self.router.catch_up_with_controller(context)).await?;
        let found = find(&self.node.controller());
        // Kafka's clients show only an error code.
        for failure in found.iter().filter_map(|one| one.as_ref().err()) {
            if failure.subreason() == Some(Subreason::TransactionsDisabled)
                && let Some(unwritten) = self.refusals.lock().due(&failure.message)
            {
                tracing::warn!(unwritten, "refused a producer: {}", failure.message);
            }
        }
        Ok(found)
    }

    pub fn add_action(
        producer: ProducerEpoch,
        partitions: &[Found],
        kafka_connection: Option<u64>,
    ) -> Action {
        let participants = partitions.iter().map(|found| {
            (
                found.group().0,
                Participant {
                    topic: found.topic.name.clone(),
                    partition: found.index,
                },
            )
        });
        Action::Add(AddParticipants {
            producer,
            participants: participants.collect(),
            kafka_connection,
        })
    }

    /// As [`Transactions::add_for_write`], for batches to partitions that this node leads. They need no further question.
    pub async fn add_for_batches(
        &self,
        id: &str,
        producer: ProducerEpoch,
        partitions: &[Found],
        context: &CallContext,
    ) -> Result<Confirmations, Failure> {
        let add = self.add_for_write(id, producer, partitions, context);
        let verifier = &self.produce.verifier;
        verifier
            .confirm_by_adding(id, producer, partitions, add, context)
            .await
    }

    /// Adds partitions for a write of transaction version 2, which reaches their leader and not the coordinator. False if the
    /// transaction has ended.
    pub async fn add_for_write(
        &self,
        id: &str,
        producer: ProducerEpoch,
        partitions: &[Found],
        context: &CallContext,
    ) -> Result<bool, Failure> {
        let act = Act::new(id.to_owned(), Self::add_action(producer, partitions, None));
        match Box::pin(self.act(act, context)).await {
            // The write's own checks refuse it, unless it is the retry of a stored batch.
            Err(failure) if has_ended(&failure) => Ok(false),
            Err(failure) if failure.is_safe_to_retry() => Err(coordinator_unavailable(&failure)),
            added => added.map(|_| true),
        }
    }

    /// Has the coordinator apply an action.
    pub(super) async fn act(
        &self,
        act: Act,
        context: &CallContext,
    ) -> Result<ProducerEpoch, Failure> {
        let place = self.place(&act.id, context).await?;
        let reply = self
            .ask(&place, TransactionRequest::Act(act), context)
            .await?;
        envelope::decode(reply).map_err(Failure::outcome_unknown)
    }

    pub(super) async fn act_here(
        &self,
        log: GroupId,
        act: &Act,
        context: &CallContext,
    ) -> Result<ProducerEpoch, Failure> {
        let coordinator = self.coordinator(log)?;
        let (id, shard) = (&act.id, &coordinator.shard);
        let is_init = matches!(act.action, Action::Init(_));
        let needs_id =
            shard.read(|state| state.get(id).map_or(is_init, Transaction::is_at_last_epoch));
        let command = TransactionCommand {
            id: id.clone(),
            action: act.action.clone(),
            term: coordinator.log.replica.epoch(),
            spare_producer_id: match needs_id {
                true => Some(self.new_producer_id(id, context).await?),
                false => None,
            },
            marked: match act.action {
                Action::Add(_) => wait_marked(shard, id, context).await.unwrap_or(None),
                Action::Init(_) => shard
                    .read(|state| state.get(id).and_then(Transaction::unmarked))
                    .filter(|transaction| shard.marked.lock().contains(transaction)),
                _ => None,
            },
            max_state_bytes: Some(self.node.settings.get(keys::TRANSACTIONS_MAX_STATE_BYTES)),
        };
        let message_id = match act.action {
            Action::Complete(_) => RESERVE_COMMAND_ID,
            Action::End(_) | Action::Abort(_)
                if shard.read(|state| state.get(id).is_some_and(Transaction::is_unfinished)) =>
            {
                RESERVE_COMMAND_ID
            }
            _ => 0,
        };
        let command = envelope::encode_checked(&command);
        let producer = propose(&coordinator, command, message_id, context).await??;
        if act.wait_for_markers {
            wait_marked(shard, id, context).await?;
        } else if is_init {
            // The new producer should see its predecessor's outcome. If this takes long, its first Add waits instead.
            let _ = wait_marked(shard, id, context).await;
        }
        Ok(producer)
    }

    /// An unused producer id that maps to the same coordinator as `id`.
    async fn new_producer_id(&self, id: &str, context: &CallContext) -> Result<u64, Failure> {
        let partition = u64::from(partition_of_id(id));
        let maps_here = move |producer_id: u64| producer_id % u64::from(PARTITIONS) == partition;
        let granted = Box::pin(self.produce.fresh_producer_id(maps_here, context)).await;
        granted.map_err(|failure| failure.with_leader(None))
    }
}

fn participant_in(state: &ControllerState, topic: &str, partition: u32) -> Result<Found, Failure> {
    check_not_internal(topic)?;
    let found = partition_in(state, topic, partition)?;
    if settings::TopicSettings::of(&found.topic.settings).transactions {
        return Ok(found);
    }
    let message = format!(
        "topic {topic:?} does not accept transactions: run `{}`",
        suggest("topic alter")
            .arg(topic)
            .flag("--set", "transactions=true")
    );
    Err(Subreason::TransactionsDisabled
        .failure(message)
        .with_fact("topic", topic))
}

/// Waits until an id has no markers left to write. Returns its transaction if the state does not record that yet.
pub(super) async fn wait_marked(
    shard: &Shard,
    id: &str,
    context: &CallContext,
) -> Result<Option<(u64, u64)>, Failure> {
    let until = Instant::now() + MARKER_WAIT.min(context.left() / 2);
    let mut changes = shard.watch();
    loop {
        let unmarked = shard.read(|state| state.get(id).and_then(Transaction::unmarked));
        if unmarked.is_none_or(|transaction| shard.marked.lock().contains(&transaction)) {
            return Ok(unmarked);
        }
        if Instant::now() >= until {
            return Err(Failure::new(
                Reason::NotUsableYet,
                "the transaction is decided, but not every partition has its marker yet",
            ));
        }
        let _ = timeout_at(until, changes.changed()).await;
    }
}
