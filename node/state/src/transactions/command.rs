//! The commands in `@transactions`.

use imprint_proto::{envelope, envelope_union};
use std::collections::BTreeMap;

envelope! {
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct ProducerEpoch: version 0, compat 0 {
        id: u64,
        epoch: u16,
    }
}

envelope! {
    /// A partition that gets a marker. One of `@groups` stands for consumer offsets.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Participant: version 0, compat 0 {
        topic: String,
        partition: u32,
    }
}

envelope! {
    /// An action on one transactional id, with what the coordinator knew when it proposed it.
    #[derive(Debug, Clone, PartialEq)]
    pub struct TransactionCommand: version 1, compat 0 {
        id: String,
        action: Action,
        /// The coordinator's Raft term.
        term: u64,
        /// An unused producer id, if the id is new or its epochs are used up.
        spare_producer_id: Option<u64>,
        /// The producer id and number of a transaction whose markers are all committed. Any command can complete it, so the
        /// next transaction need not wait for a separate one.
        marked: Option<(u64, u64)>,
        /// Sets the size of the state at which new ids evict single-use ones. `None` keeps the limit, as before logical version 4.
        #[since(1)]
        max_state_bytes: Option<u64> = None,
    }
}

envelope_union! {
    #[derive(Debug, Clone, PartialEq)]
    pub enum Action: version 1, compat 0 {
        1 => Init(Init),
        2 => Add(AddParticipants),
        3 => End(End),
        4 => Abort(AbortOpen),
        5 => Complete(Complete),
        6 => Expire(Expire),
        7 => Fence(FenceProducers),
    }
}

envelope! {
    /// Follows a cut of the log, and concerns every id. From logical version 9.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FenceProducers: version 0, compat 0 {}
}

impl TransactionCommand {
    pub fn fence() -> Self {
        Self {
            id: String::new(),
            action: Action::Fence(FenceProducers {}),
            term: 0,
            spare_producer_id: None,
            marked: None,
            max_state_bytes: None,
        }
    }
}

envelope! {
    /// Raises the epoch and aborts what is open.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Init: version 0, compat 0 {
        timeout_ms: u32,
        /// Identifies a retry; 0: none.
        token: u64,
        /// Set by a Kafka producer that raises its own epoch, and must not fence a successor.
        producer: Option<ProducerEpoch>,
    }
}

envelope! {
    /// Adds participants, and opens a transaction if none is open.
    #[derive(Debug, Clone, PartialEq)]
    pub struct AddParticipants: version 0, compat 0 {
        producer: ProducerEpoch,
        /// By partition id.
        participants: BTreeMap<u64, Participant>,
        /// The number of a Kafka client's connection to the coordinator.
        kafka_connection: Option<u64>,
    }
}

envelope! {
    /// The producer's decision. It raises the epoch, except with a Kafka connection, which means transaction version 1.
    #[derive(Debug, Clone, PartialEq)]
    pub struct End: version 0, compat 0 {
        producer: ProducerEpoch,
        commit: bool,
        kafka_connection: Option<u64>,
    }
}

envelope! {
    /// A timeout or an operator aborts a transaction, and raises the epoch.
    #[derive(Debug, Clone, PartialEq)]
    pub struct AbortOpen: version 0, compat 0 {
        number: u64,
    }
}

envelope! {
    /// Records that every marker of a transaction is committed.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Complete: version 0, compat 0 {
        producer_id: u64,
        number: u64,
    }
}

envelope! {
    /// Forgets an id that has not been used since that time.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Expire: version 0, compat 0 {
        updated_us: u64,
    }
}
