//! Actions of Kafka clients, which find the coordinator themselves.
//!
//! Where Kafka takes more steps than a native call, each step is a command. The local state only chooses the steps: it may be
//! outdated, and a command that no longer applies is refused.

use super::{Coordinator, Transactions, calls::Act, coordinator::wait_marked};
use crate::verifier::has_ended;
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_node_state::transactions::{
    Action, AddParticipants, End, Init, Phase, ProducerEpoch, Transaction,
};

/// One request at the coordinator of its transactional id.
struct Request<'a> {
    transactions: &'a Transactions,
    coordinator: Coordinator,
    id: &'a str,
    context: &'a CallContext,
}

impl Transactions {
    /// Applies a Kafka client's action, if this node is the coordinator.
    pub async fn act_locally(
        &self,
        id: &str,
        action: Action,
        context: &CallContext,
    ) -> Result<ProducerEpoch, Failure> {
        let log = self.place(id, context).await?.group();
        let request = Request {
            transactions: self,
            coordinator: self.coordinator(log)?,
            id,
            context,
        };
        match &action {
            Action::Init(init) => request.prepare_init(init).await?,
            Action::End(end) if end.kafka_connection.is_none() => request.prepare_end(end).await?,
            _ => {}
        }
        match action {
            Action::Add(AddParticipants { producer, .. }) | Action::End(End { producer, .. }) => {
                let acted = request.act(action).await;
                acted.map_err(|failure| request.explain(failure, producer))
            }
            _ => request.act(action).await,
        }
    }
}

impl Request<'_> {
    /// Fences the predecessor and ends its transaction in an epoch of their own, so that the new epoch starts `Empty`.
    async fn prepare_init(&self, init: &Init) -> Result<(), Failure> {
        if init.producer.is_none() && self.read(|last| last.phase) == Some(Phase::Open) {
            self.act(Action::Init(init.clone())).await?;
        }
        let marked = wait_marked(&self.coordinator.shard, self.id, self.context).await;
        marked
            .map(drop)
            .map_err(|failure| Subreason::ConcurrentTransaction.failure(failure.message))
    }

    /// In transaction version 2, a repeat is fenced once the producer has moved on, and an abort of nothing is an empty transaction.
    async fn prepare_end(&self, end: &End) -> Result<(), Failure> {
        let Some((phase, current, previous)) =
            self.read(|last| (last.phase, last.producer, last.previous))
        else {
            return self.open_to_abort(end).await;
        };
        let is_repeat = previous.is_some_and(|(producer, _)| producer == end.producer);
        match phase {
            Phase::Open if end.producer == current => Ok(()),
            _ if !is_repeat => self.open_to_abort(end).await,
            Phase::Decided | Phase::Complete => Ok(()),
            Phase::Open | Phase::Empty => {
                let message = format!("the producer has gone on to epoch {}", current.epoch);
                Err(Failure::new(Reason::ProducerFenced, message))
            }
        }
    }

    /// If the transaction has ended meanwhile, the request's own command gives the answer.
    async fn open_to_abort(&self, end: &End) -> Result<(), Failure> {
        if end.commit {
            return Ok(());
        }
        let open = Transactions::add_action(end.producer, &[], None);
        match self.act(open).await {
            Err(failure) if !has_ended(&failure) => Err(failure),
            _ => Ok(()),
        }
    }

    /// Kafka tells another producer id from an old epoch.
    fn explain(&self, failure: Failure, producer: ProducerEpoch) -> Failure {
        let is_fenced = failure.reason == Reason::ProducerFenced && failure.subreason().is_none();
        match self.read(|last| last.producer.id) {
            Some(current) if is_fenced && current != producer.id => {
                Subreason::TransactionalIdNotFound.failure(failure.message)
            }
            _ => failure,
        }
    }

    fn read<T>(&self, look: impl FnOnce(&Transaction) -> T) -> Option<T> {
        self.coordinator
            .shard
            .read(|state| state.get(self.id).map(look))
    }

    async fn act(&self, action: Action) -> Result<ProducerEpoch, Failure> {
        let (log, act) = (
            self.coordinator.log.id,
            Act::new(self.id.to_owned(), action),
        );
        Box::pin(self.transactions.act_here(log, &act, self.context)).await
    }
}
