//! Reasons that refine a [`Reason`]. A client or node that does not know one still acts on the reason.
//!
//! Clients see only the subreason's name and code. Inside the cluster it travels as a fact of a [`Failure`], whose base reason
//! decides about retries and is what an older node reports.

use super::{Failure, Reason};
use tonic::Code;

/// The fact that holds the name.
pub(super) const FACT: &str = "subreason";

macro_rules! subreasons {
    ($($(#[doc = $doc:literal])* $variant:ident = $name:literal, $code:ident, $base:ident;)*) => {
        /// Why a call failed, more precisely than its [`Reason`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Subreason { $($(#[doc = $doc])* $variant,)* }

        impl Subreason {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name that clients see.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The canonical gRPC code.
            pub const fn code(self) -> Code {
                match self { $(Self::$variant => Code::$code,)* }
            }

            /// The reason that it refines.
            pub const fn base(self) -> Reason {
                match self { $(Self::$variant => Reason::$base,)* }
            }

            /// What it means, for the reference page.
            pub fn meaning(self) -> String {
                let text = match self { $(Self::$variant => concat!($($doc,)*),)* };
                text.trim().to_string()
            }
        }
    };
}

subreasons! {
    /// A member already has that node id or peer address.
    MemberExists = "MEMBER_EXISTS", AlreadyExists, InvalidArgument;
    /// A node that would get a replica is down, leaving the cluster or short of disk space. Nothing was changed.
    NodeIneligible = "NODE_INELIGIBLE", FailedPrecondition, NotEnoughNodes;
    /// The operation would leave a Raft group without a quorum; the message names it. Nothing was changed.
    QuorumAtRisk = "QUORUM_AT_RISK", FailedPrecondition, NotEnoughNodes;
    /// No suitable replica can take over leadership; the message says why.
    NoEligibleLeader = "NO_ELIGIBLE_LEADER", FailedPrecondition, NotEnoughNodes;
    /// A replica has or may have a good copy of the history file, or no lost file has those offsets. Nothing was changed.
    HistoryNotLost = "HISTORY_NOT_LOST", FailedPrecondition, InvalidArgument;
    /// The bucket is down or slow, refuses the node, or lacks an object; the message says which. Offsets on the disk are still readable.
    BucketUnavailable = "BUCKET_UNAVAILABLE", Unavailable, NotReady;
    /// The next batch is transactional and the read does not set `isolation`, or a backup tool cannot copy compacted topics. Upgrade the client.
    ClientTooOld = "CLIENT_TOO_OLD", FailedPrecondition, FeatureInactive;
    /// The topic does not have the setting `transactions=true`.
    TransactionsDisabled = "TRANSACTIONS_DISABLED", FailedPrecondition, AppendRefused;
    /// The transactional id was never initialized, or has expired.
    TransactionalIdNotFound = "TRANSACTIONAL_ID_NOT_FOUND", NotFound, GroupNotFound;
    /// The call is out of order, such as a batch for a partition that was not added, or a commit with no open transaction.
    InvalidTransactionState = "INVALID_TRANSACTION_STATE", FailedPrecondition, AppendRefused;
    /// The transaction timed out or was aborted. The producer can abort it too, and then start the next.
    TransactionAborted = "TRANSACTION_ABORTED", FailedPrecondition, ProducerFenced;
    /// The producer's previous transaction is still being completed.
    ConcurrentTransaction = "CONCURRENT_TRANSACTION", Unavailable, NotReady;
    /// A limit on transactions is reached; the message names it.
    TransactionLimit = "TRANSACTION_LIMIT", ResourceExhausted, GroupLimit;
    /// An open transaction, or a link that is still copying, may yet change the consumer group's committed offsets.
    UnstableOffsets = "UNSTABLE_OFFSETS", Unavailable, NotReady;
    /// The member does not hold a message that it acknowledges, as after a lock timeout. Nothing was changed in that partition.
    NotHeld = "MESSAGE_NOT_HELD", FailedPrecondition, InvalidArgument;
    /// The delivery state of share groups has reached `queues.max_state_bytes`.
    QueueLimit = "QUEUE_LIMIT", ResourceExhausted, GroupLimit;
    /// Too many erasures are running. `imprint topic erasures` shows what they wait for.
    ErasureLimit = "ERASURE_LIMIT", ResourceExhausted, GroupLimit;
    /// A restored topic stays closed until its erased keys are removed again. Repeat the call.
    ErasureRunning = "ERASURE_RUNNING", FailedPrecondition, InvalidArgument;
    /// The node requires authentication, and the credentials are missing, wrong, revoked or expired.
    Unauthenticated = "UNAUTHENTICATED", Unauthenticated, InvalidArgument;
    /// Too many logins from the client's address have failed, so this password was not checked.
    LoginsLimited = "LOGINS_LIMITED", ResourceExhausted, OverloadedCalls;
    /// The user lacks a right; the message names it. `imprint acl grant` adds it.
    PermissionDenied = "PERMISSION_DENIED", PermissionDenied, InvalidArgument;
    /// The user's write quota is used up; the details say for how long.
    QuotaExceeded = "QUOTA_EXCEEDED", ResourceExhausted, OverloadedBytes;
    /// No user of that name.
    UserNotFound = "USER_NOT_FOUND", NotFound, InvalidArgument;
    /// A user of that name already exists.
    UserExists = "USER_EXISTS", AlreadyExists, InvalidArgument;
    /// The user cannot be deleted, since a queue writes dead letters with their rights. The message names it.
    UserInUse = "USER_IN_USE", FailedPrecondition, InvalidArgument;
    /// No token with that id.
    TokenNotFound = "TOKEN_NOT_FOUND", NotFound, InvalidArgument;
    /// `imprint acl revoke` named a right that was not granted in that form.
    AclNotFound = "ACL_NOT_FOUND", NotFound, InvalidArgument;
    /// A limit on users, tokens or ACLs is reached; the message names it.
    AccessLimit = "ACCESS_LIMIT", FailedPrecondition, InvalidArgument;
    /// A restore needs an empty cluster; the message says what is there. Nothing was changed.
    ClusterNotEmpty = "CLUSTER_NOT_EMPTY", FailedPrecondition, InvalidArgument;
    /// Restored topics and consumer groups cannot be used until `imprint restore` has finished.
    RestoreInProgress = "RESTORE_IN_PROGRESS", Unavailable, NotReady;
    /// The call belongs to a restore that has not begun, has finished, or whose topic was deleted.
    NotRestoring = "NOT_RESTORING", FailedPrecondition, InvalidArgument;
    /// The topic has the setting `protected=true`, and the call could delete records or replicas. Nothing was changed.
    TopicProtected = "TOPIC_PROTECTED", FailedPrecondition, InvalidArgument;
    /// The call would lose, skip, reorder or expose data, and the request does not accept that. The message says what, and names the flag. Nothing was changed.
    ConfirmationRequired = "CONFIRMATION_REQUIRED", FailedPrecondition, InvalidArgument;
    /// The change is made, and takes access away, but a node is down or cut off. If that node runs, it allows the former access until it is back.
    NodeUnconfirmed = "NODE_UNCONFIRMED", DeadlineExceeded, OutcomeUnknownDeadline;
    /// No tenant has that prefix.
    TenantNotFound = "TENANT_NOT_FOUND", NotFound, InvalidArgument;
    /// The topic's tenant does not allow that many partitions, that number of replicas or that setting. Nothing was changed.
    TenantLimit = "TENANT_LIMIT", FailedPrecondition, InvalidArgument;
    /// The topic's tenant has reached its `max_bytes`. Writes are refused until its topics shrink or the limit is raised.
    TenantFull = "TENANT_FULL", ResourceExhausted, InvalidArgument;
    /// The topic is a mirror, and takes no writes or added partitions until it is promoted.
    TopicIsMirror = "TOPIC_IS_MIRROR", FailedPrecondition, InvalidArgument;
    /// No link of that name.
    LinkNotFound = "LINK_NOT_FOUND", NotFound, InvalidArgument;
    /// The state of a link, a mirror or their source does not allow the call; the message says what has to come first.
    MirrorRefused = "MIRROR_REFUSED", FailedPrecondition, InvalidArgument;
    /// A link's source is down, refuses the link, or sends what can't be read; the message says which.
    SourceUnavailable = "SOURCE_UNAVAILABLE", FailedPrecondition, InvalidArgument;
    /// The schema registry has no such subject, version or id.
    SchemaNotFound = "SCHEMA_NOT_FOUND", NotFound, InvalidArgument;
    /// The schema breaks its subject's compatibility level; the message names the version, the field and the rule.
    SchemaIncompatible = "SCHEMA_INCOMPATIBLE", FailedPrecondition, InvalidArgument;
    /// The registry's mode, its size limit or a reference does not allow the change; the message says which.
    SchemaRefused = "SCHEMA_REFUSED", FailedPrecondition, InvalidArgument;
}

impl Subreason {
    pub fn failure(self, message: impl Into<String>) -> Failure {
        Failure::new(self.base(), message).with_fact(FACT, self.name())
    }
}

impl Failure {
    pub fn subreason(&self) -> Option<Subreason> {
        let (_, name) = self.facts.iter().find(|(fact, _)| fact == FACT)?;
        let mut all = Subreason::ALL.iter().copied();
        all.find(|known| known.name() == name.as_str())
    }

    /// The reason that clients see.
    pub fn reason_name(&self) -> &'static str {
        self.subreason().map_or(self.reason.name(), Subreason::name)
    }

    /// The gRPC code that clients see.
    pub fn code(&self) -> Code {
        self.subreason().map_or(self.reason.code(), Subreason::code)
    }
}

/// Every reason that clients can see: name, code, the reason that decides about retries, and meaning.
pub fn catalog() -> impl Iterator<Item = (&'static str, Code, Reason, String)> {
    let reasons = Reason::ALL.iter();
    let subreasons = Subreason::ALL.iter();
    reasons
        .map(|reason| (reason.name(), reason.code(), *reason, reason.meaning()))
        .chain(subreasons.map(|sub| (sub.name(), sub.code(), sub.base(), sub.meaning())))
}
