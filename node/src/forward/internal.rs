//! The operations that can be forwarded, by pinned number. A node that does not know a number returns `UNSUPPORTED`.

macro_rules! ops {
    (
        released { $($(#[$old_doc:meta])* $old:ident = $old_number:literal, $old_label:literal;)* }
        $($(#[$doc:meta])* $new:ident = $number:literal, $label:literal;)*
    ) => {
        /// What is asked of the other node.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u32)]
        pub(crate) enum Op { $($old = $old_number,)* $($(#[$doc])* $new = $number,)* }

        impl Op {
            pub const fn number(self) -> u32 {
                self as u32
            }

            pub const fn from_number(number: u32) -> Option<Self> {
                match number { $($old_number => Some(Self::$old),)* $($number => Some(Self::$new),)* _ => None }
            }

            /// For metrics and log lines.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$old => $old_label,)* $(Self::$new => $label,)* }
            }
        }

        /// Public and exhaustive, so it cannot gain variants.
        pub(super) mod released {
            #[cfg(doc)]
            use crate::forward::ops::*;

            /// What is asked of the other node.
            #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
            pub enum Op { $($(#[$old_doc])* $old,)* }

            impl Op {
                pub const fn number(self) -> u32 {
                    self.to_private().number()
                }

                pub const fn from_number(number: u32) -> Option<Self> {
                    match number { $($old_number => Some(Self::$old),)* _ => None }
                }

                /// For metrics and log lines.
                pub const fn label(self) -> &'static str {
                    self.to_private().label()
                }

                pub(crate) const fn to_private(self) -> super::Op {
                    match self { $(Self::$old => super::Op::$old,)* }
                }
            }
        }
    };
}

ops! {
    released {
        /// Append at this node's replica: `SendRequest` to `SendResponse`.
        Send = 1, "send";
        /// Poll this node's replica: `PollRequest` to `PollResponse`.
        Poll = 2, "poll";
        /// Propose to the controller: a command to its answer.
        Control = 3, "control";
        /// The state of one replica here: [`ReplicaQuery`] to [`ReplicaState`].
        Describe = 4, "describe";
        /// As `Describe` of the leader, after its leadership was confirmed.
        ReadIndex = 5, "read_index";
        /// The digest of one replica here: [`ReplicaQuery`] to `imprint.v1.ReplicaDigest`.
        Digest = 6, "digest";
        /// Trim at this node's replica: `TrimPartitionRequest` to `TrimPartitionResponse`.
        Trim = 7, "trim";
        /// A call of `imprint.v1.GroupService` at the coordinator: [`GroupCallRecord`] to that call's answer.
        Group = 10, "group";
        /// Where a position lies in a partition, from its leader: [`PlaceQuery`] to [`PlaceState`].
        Place = 11, "place";
        /// A digest of what a replica here has between two offsets: [`ContentsQuery`] to `imprint.v1.ReplicaDigest`.
        Contents = 12, "contents";
        /// Where an epoch ended, at the leader: `OffsetForEpochRequest` to `OffsetForEpochResponse`.
        OffsetForEpoch = 20, "offset_for_epoch";
        /// Look a time up in this node's replicas: `OffsetForTimeRequest` to `OffsetForTimeResponse`.
        OffsetForTime = 21, "offset_for_time";
    }

    /// Registers the caller with the controller, through any member: `NodeRecord` to the controller's answer.
    Join = 40, "join";
    /// The moves that a node leads: an empty body to `MovesStatus`.
    MoveProgress = 41, "move_progress";
    /// A node's leaders and replicas: an empty body to `NodeReport`.
    Report = 30, "report";
    /// Transfer a leadership of this node: `LeaderTransfer` to an empty reply.
    TransferLeader = 31, "transfer_leader";
    /// A node's counters, for the console: an empty body to `NodeActivity`.
    Activity = 32, "activity";
    /// `DescribeNodeRequest` to `NodeDescription`, at that node.
    DescribeNode = 33, "describe_node";
    /// The history of one replica here: `ReplicaQuery` to `imprint.v1.ReplicaHistory`.
    History = 81, "history";
    /// A `TransactionCall` to a transaction's coordinator or participant.
    Transaction = 50, "transaction";
    /// A participant's question to the coordinator: `VerifyTransaction` to `Verified`.
    VerifyTransaction = 51, "verify_transaction";
    /// A partition's request to the coordinator: `AbortProducer` to `AbortProducerReply`.
    AbortProducer = 52, "abort_producer";
    /// `RestoreBatchesRequest` to `RestoreBatchesResponse`, at the partition's leader.
    RestoreBatches = 70, "restore_batches";
    /// `PauseCompactionRequest` for one partition to `PauseCompactionResponse`, at its leader.
    PauseCompaction = 71, "pause_compaction";
    /// `CompactTopicRequest` for one partition to `CompactedPartition`, at its leader.
    Compact = 80, "compact";
    /// `GiveUpHistoryRequest` to `GiveUpHistoryResponse`, at the partition's leader.
    GiveUpHistory = 82, "give_up_history";
    /// Proves this node's access to a bucket: `BucketProbe` to an empty reply.
    ProbeBucket = 90, "probe_bucket";
    /// `PurgePartition` to `PurgeTieringResponse`, at the partition's leader.
    PurgeObjects = 91, "purge_objects";
    /// `VerifyObjectsRequest` to `VerifyObjectsResponse`, at the partition's leader.
    VerifyObjects = 92, "verify_objects";
    /// `QueueCall` to `CoordinatorReply`, at the leader of a partition of `@queues`.
    Queue = 100, "queue";
}
