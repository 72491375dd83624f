//! The commands of `@queues`, and their results. Ranges of offsets are half open.

use super::Queue;
use crate::failure::{Failure, Reason, Subreason};
use imprint_proto::{envelope, envelope_enum, envelope_union};
use std::collections::BTreeMap;

envelope! {
    /// Edits the queues of one group. Each edit succeeds or fails as a whole.
    #[derive(Debug, Clone, PartialEq)]
    pub struct QueueCommand: version 0, compat 0 {
        group: String,
        /// The coordinator's time, from which locks count.
        now_us: u64,
        rules: QueueRules,
        /// With this, a repeated command gets the first one's outcomes and changes nothing.
        origin: Option<ExchangeId>,
        edits: Vec<QueueEdit>,
    }
}

envelope! {
    /// The group's configs and the node's limit, as the proposer knew them.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct QueueRules: version 5, compat 0 {
        lock_us: u64,
        delivery_limit: u16,
        max_in_flight: u32,
        renews: bool,
        has_dead_letters: bool,
        max_state_bytes: u64,
        /// From logical version 5.
        #[since(1)]
        counts_dropped: bool = false,
        /// From logical version 6: finished offsets do not count towards `max_in_flight`.
        #[since(2)]
        limits_unfinished: bool = false,
        /// Empty before logical version 6.
        #[since(2)]
        backoff_ms: Vec<u32> = Vec::new(),
        /// From logical version 7: the backoff also follows a redelivery whose worker has left.
        #[since(3)]
        pauses_abandoned: bool = false,
        /// From logical version 9: an exhausted message that gets no dead letter is kept.
        #[since(4)]
        keeps_exhausted: bool = false,
        /// From logical version 10: a kept message that the log removes counts as trimmed, and its key stays held.
        #[since(5)]
        trims_kept: bool = false,
    }
}

/// The pause after the failure of a message's delivery with this count.
pub(super) fn pause_after(backoff_ms: &[u32], deliveries: u16) -> u32 {
    let listed = backoff_ms.get(usize::from(deliveries.saturating_sub(1)));
    listed.or(backoff_ms.last()).copied().unwrap_or(0)
}

envelope! {
    /// A node has at most one exchange of a group in flight.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct ExchangeId: version 0, compat 0 {
        node: u64,
        /// Random for each start of the node.
        process: u64,
        /// Rises within the process.
        serial: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct QueueEdit: version 0, compat 0 {
        /// `None`: every queue of the group.
        partition_id: Option<u64>,
        change: QueueChange,
    }
}

impl QueueEdit {
    pub fn of(partition_id: u64, change: QueueChange) -> Self {
        Self {
            partition_id: Some(partition_id),
            change,
        }
    }
}

envelope_union! {
    #[derive(Debug, Clone, PartialEq)]
    pub enum QueueChange: version 0, compat 0 {
        1 => Put(PutQueue),
        2 => Delete(DeleteQueue),
        3 => Claim(Claim),
        4 => Acknowledge(Acknowledge),
        5 => Release(ReleaseHeld),
        6 => Expire(ExpireLocks),
        7 => DeadLettered(DeadLettered),
        8 => Rewind(RewindQueue),
        9 => Undo(UndoClaim),
        10 => Trim(TrimQueue),
        11 => EndPauses(EndPauses),
        12 => SetOrder(SetOrder),
        13 => Retry(RetryKept),
        14 => Fence(FenceQueues),
        15 => Erased(ErasedMessages),
        16 => Expect(ExpectWorkers),
        17 => AcceptTrimmed(AcceptTrimmed),
    }
}

envelope! {
    /// Follows a cut of the log, and concerns every group. From logical version 9.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FenceQueues: version 0, compat 0 {}
}

impl QueueCommand {
    pub fn fence() -> Self {
        let change = QueueChange::Fence(FenceQueues {});
        Self {
            group: String::new(),
            now_us: 0,
            rules: QueueRules::default(),
            origin: None,
            edits: vec![QueueEdit {
                partition_id: None,
                change,
            }],
        }
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct PutQueue: version 2, compat 0 {
        queue: Queue,
        /// Otherwise an existing queue stays as it is.
        replaces: bool,
        /// The id of the topic's first partition. With it, the queue keeps the group's `known_partitions`, and is opened at offset 0
        /// if its partition came later. `None` before logical version 5, and in a restore.
        #[since(1)]
        first_partition_id: Option<u64> = None,
        /// The queue is to start at the log's start, as that was when it was given the topic. False before logical version 10.
        #[since(2)]
        reaches_back: bool = false,
    }
}

envelope! {
    /// Says which partitions a group's settings give it. From logical version 10.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ExpectWorkers: version 0, compat 0 {
        /// By partition id, the log's start if that is known. An earlier note of a partition stays. `None`: it has no topics.
        starts: Option<BTreeMap<u64, Option<u64>>>,
        /// Nothing happens if the group has been deleted.
        renews: bool,
    }
}

envelope! {
    /// An operator gives up the unfinished offsets that the log has removed. From logical version 10.
    #[derive(Debug, Clone, PartialEq)]
    pub struct AcceptTrimmed: version 0, compat 0 {
        /// The [`Queue::trimmed`] that they have seen.
        total: u64,
        /// For a partition that no worker has begun.
        log_start: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct DeleteQueue: version 0, compat 0 {
        /// A queue that has changed later stays.
        unchanged_since_us: u64,
    }
}

impl DeleteQueue {
    pub const ANY: Self = Self {
        unchanged_since_us: u64::MAX,
    };
}

envelope! {
    /// Locks what is still available of some messages.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Claim: version 2, compat 0 {
        holder: u64,
        /// Ascending.
        runs: Vec<ClaimRun>,
        /// For [`Queue::epoch`].
        epoch: u64,
        /// The [`Queue::generation`] that it was planned for. 0 for an unordered queue.
        #[since(1)]
        generation: u64 = 0,
        /// Nothing is locked unless these offsets are done. Empty for an unordered queue.
        #[since(1)]
        after: Vec<u64> = Vec::new(),
        /// Ascending: each offset that has a key, with its hash. Empty for an unordered queue, and unused before logical version 9. It may
        /// list offsets outside the runs, which are kept if their key is held, and otherwise stay as they are.
        #[since(2)]
        keys: Vec<(u64, u64)> = Vec::new(),
    }
}

envelope! {
    /// Turns key order on or off. From logical version 7.
    #[derive(Debug, Clone, PartialEq)]
    pub struct SetOrder: version 0, compat 0 {
        is_ordered: bool,
    }
}

envelope! {
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct ClaimRun: version 0, compat 0 {
        from: u64,
        to: u64,
        /// False for offsets that are trimmed, compacted, aborted or markers: they are done without a delivery.
        has_messages: bool,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct Acknowledge: version 3, compat 0 {
        holder: u64,
        /// Ascending, without overlaps.
        runs: Vec<AckRun>,
        /// Replaces the backoff for its releases. `None` before logical version 6.
        #[since(1)]
        pause_ms: Option<u32> = None,
        /// The backoff for its releases if the rules have none. Empty from a Kafka consumer, and before logical version 9.
        #[since(2)]
        default_backoff_ms: Vec<u32> = Vec::new(),
        /// What it rejects is kept where an exhausted message would be. False from a Kafka consumer, and before logical version 10.
        #[since(3)]
        keeps_rejected: bool = false,
    }
}

envelope! {
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct AckRun: version 0, compat 0 {
        from: u64,
        to: u64,
        kind: AckKind,
    }
}

envelope_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum AckKind: closed {
        /// The client found no record there.
        Gap = 0,
        Accept = 1,
        Release = 2,
        Reject = 3,
        Renew = 4,
    }
}

envelope! {
    /// Gives back messages that no worker began to process, so that their delivery does not count. It spares later deliveries.
    #[derive(Debug, Clone, PartialEq)]
    pub struct UndoClaim: version 0, compat 0 {
        holder: u64,
        /// As in the claim's outcome.
        acquired: Vec<((u64, u64), u16)>,
    }
}

envelope! {
    /// Releases all that a member holds.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReleaseHeld: version 0, compat 0 {
        holder: u64,
    }
}

envelope! {
    /// Releases the locks that have timed out by the command's time, and ends the pauses that are over.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ExpireLocks: version 0, compat 0 {}
}

envelope! {
    /// Makes all waiting messages available. From logical version 7.
    #[derive(Debug, Clone, PartialEq)]
    pub struct EndPauses: version 0, compat 0 {}
}

envelope! {
    /// Brings back the next portion of the kept messages that were retried. From logical version 9.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RetryKept: version 0, compat 0 {
        /// First retries all kept messages.
        begins: bool,
    }
}

envelope! {
    /// The log has no message in these ranges, so none there waits or is kept. From logical version 10.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ErasedMessages: version 0, compat 0 {
        ranges: Vec<(u64, u64)>,
    }
}

envelope! {
    /// The dead letters of these ranges are committed.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct DeadLettered: version 2, compat 0 {
        ranges: Vec<(u64, u64)>,
        /// None was written, since the queue no longer has a topic for them, and the exhausted ones are to be kept. False before
        /// logical version 9.
        #[since(1)]
        keeps_exhausted: bool = false,
        /// So are the rejected ones. False before logical version 10.
        #[since(2)]
        keeps_rejected: bool = false,
        /// With `keeps_rejected` in an ordered queue, as in [`Claim`].
        #[since(2)]
        keys: Vec<(u64, u64)> = Vec::new(),
    }
}

envelope! {
    /// Finishes and counts the offsets that the log no longer has, except held ones and dead letters. From logical version 6.
    #[derive(Debug, Clone, PartialEq)]
    pub struct TrimQueue: version 0, compat 0 {
        log_start: u64,
    }
}

envelope! {
    /// Forgets the offsets from `to` on, which the log has lost in a forced recovery.
    #[derive(Debug, Clone, PartialEq)]
    pub struct RewindQueue: version 0, compat 0 {
        /// Nothing happens unless the queue still ends here.
        from: u64,
        to: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct EditOutcome: version 0, compat 0 {
        /// With this, nothing was changed.
        refusal: Option<QueueRefusal>,
        /// The offset that is not held, or the limit in bytes. Without a refusal, how many messages a claim has kept because their
        /// key is held.
        subject: u64,
        /// What a claim has locked, with the delivery count.
        acquired: Vec<((u64, u64), u16)>,
    }
}

envelope_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum QueueRefusal: closed {
        NotHeld = 0,
        NoQueue = 1,
        RenewalDisabled = 2,
        Full = 3,
        /// The node has given up on this exchange, and sent a later one.
        Superseded = 4,
    }
}

impl EditOutcome {
    pub fn refused(refusal: QueueRefusal, subject: u64) -> Self {
        Self {
            refusal: Some(refusal),
            subject,
            acquired: Vec::new(),
        }
    }

    pub fn check(&self) -> Result<(), Failure> {
        let subject = self.subject;
        Err(match self.refusal {
            None => return Ok(()),
            Some(QueueRefusal::NotHeld) => Subreason::NotHeld
                .failure(format!(
                    "the member does not hold offset {subject}: it was not delivered to it, is already acknowledged, or its lock has timed out"
                ))
                .with_fact("offset", subject),
            Some(QueueRefusal::NoQueue) => Subreason::NotHeld
                .failure("the member holds nothing: the group has no delivery state in this partition"),
            Some(QueueRefusal::RenewalDisabled) => Subreason::NotHeld
                .failure("locks cannot be renewed: the group has share.renew.acknowledge.enable=false"),
            Some(QueueRefusal::Full) => Subreason::QueueLimit.failure(format!(
                "the delivery state has reached {subject} bytes: delete unused share groups or raise queues.max_state_bytes"
            )),
            Some(QueueRefusal::Superseded) => {
                Failure::new(Reason::Stale, "a later request has taken this one's place")
            }
        })
    }
}

envelope! {
    /// The reply to a log entry: for each command, an outcome per edit. An unreadable command has none.
    #[derive(Debug, Clone, PartialEq)]
    pub struct QueueAnswers: version 0, compat 0 {
        answers: Vec<Vec<EditOutcome>>,
    }
}
