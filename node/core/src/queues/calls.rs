//! The encoding of requests to the coordinators of `@queues`.

use bytes::Bytes;
use imprint_node_state::{
    controller::CreateQueuesTopic,
    queues::{self, Blockage, EditOutcome, Hold, Queue, QueueCommand},
};
use imprint_proto::{envelope, envelope::Kind, envelope_union};
use std::collections::BTreeMap;

envelope! {
    /// The reply is a [`CoordinatorReply`].
    #[derive(Debug, Clone, PartialEq)]
    pub struct QueueCall: version 0, compat 0 {
        /// Of `@queues`.
        partition_id: u64,
        request: CoordinatorRequest,
    }
}

envelope_union! {
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) enum CoordinatorRequest: version 0, compat 0 {
        1 => Commit(QueueCommand),
        2 => Watch(WatchQueues),
        3 => Inspect(InspectQueues),
    }
}

envelope! {
    /// Waits until another process has changed one of a group's queues, and returns those.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct WatchQueues: version 1, compat 0 {
        group: String,
        process: u64,
        /// By partition id, the revision at which the queue was last seen. `None` asks for it at once.
        seen: BTreeMap<u64, Option<u64>>,
        wait_ms: u32,
        /// By partition id, the dispatcher's report on its ordered queues. Empty from a release that has none.
        #[since(1)]
        blockages: BTreeMap<u64, Blockage> = BTreeMap::new(),
    }
}

envelope! {
    /// Reads queues, once the coordinator has confirmed that it leads.
    #[derive(Debug, Clone, PartialEq)]
    pub(crate) struct InspectQueues: version 0, compat 0 {
        /// `None`: all groups.
        group: Option<String>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct CoordinatorReply: version 3, compat 0 {
        /// Of a command's edits.
        outcomes: Vec<EditOutcome>,
        /// The state's revision when the queues were read.
        revision: u64,
        /// By partition id, the queues that a watch or an exchange is about, [condensed](Queue::condensed). `None` if there is none.
        views: BTreeMap<u64, Option<Queue>>,
        /// What an inspection found, by group and partition id.
        groups: BTreeMap<String, BTreeMap<u64, Queue>>,
        /// Of the inspected group, by partition id.
        dead_letter_errors: BTreeMap<u64, String>,
        /// The time of locks and pauses at an inspection. 0 from a release that has no pauses.
        #[since(1)]
        now_us: u64 = 0,
        /// The views of ordered queues are exact, and have their spans here, [packed](Queue::packed). Empty if there are none.
        #[since(2)]
        spans: BTreeMap<u64, Bytes> = BTreeMap::new(),
        /// Of the inspected group, by partition id. Empty if it has no ordered queues.
        #[since(2)]
        blockages: BTreeMap<u64, Blockage> = BTreeMap::new(),
        /// Of the inspected group, by partition id.
        #[since(3)]
        holds: BTreeMap<u64, Hold> = BTreeMap::new(),
        /// The same for [`QueuesRecord::unbegun`](queues::QueuesRecord).
        #[since(3)]
        unbegun: BTreeMap<u64, u64> = BTreeMap::new(),
    }
}

envelope! {
    /// Names the members of a group that a node has messages for, so that other nodes do not keep them waiting.
    #[derive(Debug, Clone, PartialEq)]
    pub struct InviteMembers: version 0, compat 0 {
        group: String,
        /// The sender.
        node: u64,
        /// By holder. `false` withdraws the invitation.
        members: BTreeMap<u64, bool>,
    }
}

/// Every envelope of queues, for the corpus.
#[inline]
pub fn envelopes() -> Vec<Kind> {
    vec![
        Kind::of::<QueueCall>(),
        Kind::of::<CoordinatorRequest>(),
        Kind::of::<WatchQueues>(),
        Kind::of::<InspectQueues>(),
        Kind::of::<CoordinatorReply>(),
        Kind::of::<InviteMembers>(),
        Kind::of::<CreateQueuesTopic>(),
        Kind::of::<QueueCommand>(),
        Kind::of::<EditOutcome>(),
        Kind::of::<Queue>(),
        Kind::of::<queues::AcceptTrimmed>(),
        Kind::of::<queues::AckRun>(),
        Kind::of::<queues::Acknowledge>(),
        Kind::of::<Blockage>(),
        Kind::of::<queues::Claim>(),
        Kind::of::<queues::ClaimRun>(),
        Kind::of::<queues::DeadLettered>(),
        Kind::of::<queues::DeleteQueue>(),
        Kind::of::<queues::EndPauses>(),
        Kind::of::<queues::ExchangeId>(),
        Kind::of::<queues::ExpectWorkers>(),
        Kind::of::<queues::ExpireLocks>(),
        Kind::of::<Hold>(),
        Kind::of::<queues::GroupQueues>(),
        Kind::of::<queues::Kept>(),
        Kind::of::<queues::KeptSet>(),
        Kind::of::<queues::LastExchange>(),
        Kind::of::<queues::PutQueue>(),
        Kind::of::<queues::QueueAnswers>(),
        Kind::of::<queues::QueueChange>(),
        Kind::of::<queues::QueueEdit>(),
        Kind::of::<queues::QueueRules>(),
        Kind::of::<queues::QueuesRecord>(),
        Kind::of::<queues::ReleaseHeld>(),
        Kind::of::<queues::RetryKept>(),
        Kind::of::<queues::RewindQueue>(),
        Kind::of::<queues::SetOrder>(),
        Kind::of::<queues::Span>(),
        Kind::of::<queues::TrimQueue>(),
        Kind::of::<queues::UndoClaim>(),
    ]
}
