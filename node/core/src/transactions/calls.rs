//! The encoding of forwarded transaction requests.

use crate::verifier;
use imprint_node_state::{
    consumer_groups::pending::{self, AnyCommit},
    controller::CreateTransactionsTopic,
    transactions::{self, Action, ProducerEpoch},
};
use imprint_proto::{envelope, envelope::Kind, envelope_union};
use std::collections::BTreeSet;

envelope! {
    /// A request to a partition's leader.
    #[derive(Debug, Clone, PartialEq)]
    pub struct TransactionCall: version 0, compat 0 {
        partition_id: u64,
        request: TransactionRequest,
    }
}

envelope_union! {
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) enum TransactionRequest: version 0, compat 0 {
        1 => Act(Act),
        2 => Inspect(InspectTransactions),
        3 => Mark(WriteMarker),
        4 => Stage(WriteOffsets),
    }
}

envelope! {
    /// To the coordinator; the reply is a [`ProducerEpoch`].
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct Act: version 0, compat 0 {
        id: String,
        action: Action,
        wait_for_markers: bool,
    }
}

impl Act {
    /// Does not wait for the markers.
    pub fn new(id: String, action: Action) -> Self {
        Self {
            id,
            action,
            wait_for_markers: false,
        }
    }
}

envelope! {
    /// To the coordinator; the reply is a `ListTransactionsResponse`.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct InspectTransactions: version 1, compat 0 {
        id: String,
        /// Lists that many ids after `id`. `None` describes `id` itself.
        following: Option<u32>,
        /// Unless empty: only the unfinished transactions of these producers.
        #[since(1)]
        producers: BTreeSet<u64> = BTreeSet::new(),
    }
}

envelope! {
    /// To a participant. The reply has a byte for each of `others`, which is 1 if it has its marker; an older node's is empty.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct WriteMarker: version 1, compat 0 {
        producer: ProducerEpoch,
        number: u64,
        committed: bool,
        coordinator_term: u64,
        /// The participant is a partition of `@groups`.
        for_offsets: bool,
        /// Further participants, which the same node probably leads.
        #[since(1)]
        others: Vec<u64> = Vec::new(),
    }
}

envelope! {
    /// To a partition of `@groups`.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct WriteOffsets: version 0, compat 0 {
        producer: ProducerEpoch,
        commit: AnyCommit,
    }
}

/// Every envelope of transactions, for the corpus.
#[inline]
pub fn envelopes() -> Vec<Kind> {
    vec![
        Kind::of::<TransactionCall>(),
        Kind::of::<TransactionRequest>(),
        Kind::of::<Act>(),
        Kind::of::<InspectTransactions>(),
        Kind::of::<WriteMarker>(),
        Kind::of::<WriteOffsets>(),
        Kind::of::<super::hanging::AbortProducer>(),
        Kind::of::<super::hanging::AbortProducerReply>(),
        Kind::of::<CreateTransactionsTopic>(),
        Kind::of::<verifier::VerifyTransaction>(),
        Kind::of::<verifier::Verified>(),
        Kind::of::<AnyCommit>(),
        Kind::of::<pending::StageOffsets>(),
        Kind::of::<pending::OffsetsMarker>(),
        Kind::of::<pending::PendingCommit>(),
        Kind::of::<pending::PendingOffsets>(),
        Kind::of::<Action>(),
        Kind::of::<ProducerEpoch>(),
        Kind::of::<transactions::AbortOpen>(),
        Kind::of::<transactions::AddParticipants>(),
        Kind::of::<transactions::Complete>(),
        Kind::of::<transactions::End>(),
        Kind::of::<transactions::Expire>(),
        Kind::of::<transactions::Init>(),
        Kind::of::<transactions::Participant>(),
        Kind::of::<transactions::TransactionCommand>(),
        Kind::of::<transactions::Transaction>(),
        Kind::of::<transactions::TransactionsRecord>(),
    ]
}
