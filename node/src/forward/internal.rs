//! Forwarded operations outside [`Op`], which is a public exhaustive enum and cannot gain variants.
//!
//! Both share one range of numbers. A node that does not know a number returns `UNSUPPORTED`.

use super::ops::Op;

/// An operation that can be forwarded.
pub(crate) trait Operation: Copy + Send + Sync {
    fn number(self) -> u32;
    /// For metrics and log lines.
    fn label(self) -> &'static str;
}

impl Operation for Op {
    fn number(self) -> u32 {
        Op::number(self)
    }

    fn label(self) -> &'static str {
        Op::label(self)
    }
}

macro_rules! internal_ops {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $label:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum InternalOp { $($(#[$doc])* $name,)* }

        $(const _: () = assert!(Op::from_number($number).is_none());)*

        impl InternalOp {
            pub(crate) const fn from_number(number: u32) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }
        }

        impl Operation for InternalOp {
            fn number(self) -> u32 {
                match self { $(Self::$name => $number,)* }
            }

            fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }
        }
    };
}

internal_ops! {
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
    /// A `TransactionCall` to a transaction's coordinator or participant.
    Transaction = 50, "transaction";
    /// A participant's question to the coordinator: `VerifyTransaction` to `Verified`.
    VerifyTransaction = 51, "verify_transaction";
    /// `RestoreBatchesRequest` to `RestoreBatchesResponse`, at the partition's leader.
    RestoreBatches = 70, "restore_batches";
}
