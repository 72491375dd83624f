//! Makes the transaction state a replicated state machine.

use super::{PARTITIONS, ProducerEpoch, TransactionsState};
use crate::{
    controller::{
        CommandError, CreateTransactionsTopic, TRANSACTIONS_TOPIC, mutation::Mutation as _,
    },
    failure::{Failure, Reason},
    forward::ForwardReply,
    replicated::{self, Creation, StateMachine},
    version::TRANSACTIONS,
};
use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// One partition of `@transactions` on this node.
pub type Shard = replicated::Shard<TransactionsState>;

/// The coordinator's in-memory state.
#[derive(Debug, Default)]
pub struct Local {
    /// The producer id and number of transactions whose markers are committed, until the state says so too.
    pub marked: Mutex<BTreeSet<(u64, u64)>>,
}

impl StateMachine for TransactionsState {
    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    const FEATURE: &'static str = TRANSACTIONS;
    const TICK: Duration = Duration::from_millis(200);
    /// A node of logical version 3 applies only the first command of an entry.
    const BATCHES: bool = false;

    type Answer = Result<ProducerEpoch, Failure>;
    type Local = Local;

    fn creation(settings: BTreeMap<String, String>) -> Creation {
        let create = CreateTransactionsTopic {
            partitions: PARTITIONS,
            settings,
        };
        Creation::Mutation(create.to_command())
    }

    fn apply_command(
        &mut self,
        command: Bytes,
        stamp_us: u64,
    ) -> Result<(Self::Answer, bool), CommandError> {
        let command = envelope::decode_checked(command)?;
        Ok((self.apply(&command, stamp_us), true))
    }

    fn unsupported(message: String) -> Self::Answer {
        Err(Failure::new(Reason::Unsupported, message))
    }

    fn encode_answers(mut answers: Vec<Self::Answer>) -> Bytes {
        answers.pop().map_or_else(Bytes::new, |answer| {
            let reply = ForwardReply(answer.map(|producer| envelope::encode(&producer)));
            reply.encode().concat().into()
        })
    }

    fn decode_answers(reply: Bytes) -> Result<Vec<Self::Answer>, String> {
        let reply = ForwardReply::decode(reply).map_err(|error| error.to_string())?;
        let decode = |producer| envelope::decode(producer).map_err(Failure::outcome_unknown);
        Ok(vec![reply.0.and_then(decode)])
    }

    fn snapshot(&self) -> Bytes {
        envelope::encode_checked(self.record())
    }

    fn restore(snapshot: Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode_checked(snapshot).map(Self::from_record)
    }

    fn resign(local: &Local) -> bool {
        !std::mem::take(&mut *local.marked.lock()).is_empty()
    }
}
