//! Bugs that the simulator plants, to show that its checks catch them.
//!
//! Only a build with debug assertions can plant one, and no flag or setting of the server does. In a release build
//! [`Bug::is_planted`] is constant, so the compiler removes the bugs.

/// A deliberate mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// An append is reported as synced right after its write.
    AckBeforeSync,
    /// A checkpoint empties the write-ahead log before its segments are durable.
    CheckpointSkipsSegments,
    /// A vote is answered while its sync is still in flight.
    VoteNotSynced,
    /// A poll reads up to the end of the log.
    ServeAboveCommit,
    /// A snapshot leaves out the producer table.
    SnapshotWithoutProducers,
    /// A linearizable poll skips the read index.
    SkipReadIndex,
    /// Batches are read from disk without verifying their checksums.
    SkipChecksum,
    /// A trim removes one message too many.
    TrimTooFar,
    /// A consumer group accepts a commit below its committed offset.
    CommitGoesBack,
    /// A partition opens a transaction without asking the coordinator.
    UnverifiedTransaction,
    /// The last stable offset ignores open transactions.
    ServeAboveStable,
    /// A sequence before a producer's remembered batches is reported as stored, without proof.
    OldSequenceIsDuplicate,
    /// An evicted Kafka producer's batch is accepted at any sequence, and the lower ones are then reported as stored.
    ForgottenProducerStartsAnywhere,
    /// OffsetForLeaderEpoch reports an epoch's last offset as its end.
    EpochEndsEarly,
    /// A classic consumer group accepts a commit from any member and generation.
    UnfencedCommit,
    /// A Kafka fetch lists only the aborted transactions that begin in it.
    FetchOmitsEarlierAborts,
    /// Compaction lets an aborted record supersede the earlier records of its key.
    AbortedSupersedes,
    /// A segment is adopted into history although it reaches above the last stable offset.
    AdoptAboveStable,
    /// A tombstone's retention counts from its append, not from the first pass that covered it.
    TombstoneByAppendTime,
    /// A compaction pass rewrites the newest history file first.
    NewestFileFirst,
    /// A replica of a compacted topic serves reads however stale it is.
    StaleReplicaServes,
    /// A read takes its aborted ranges from a later manifest than its batches.
    AbortedFromNewerManifest,
    /// A compacted file's index keeps the aborted ranges whose batches and markers were removed.
    RangeOutlivesMarker,
    /// A snapshot leaves out the manifest.
    SnapshotWithoutManifest,
    /// A start does not apply the committed entries that the stored manifest lacks.
    StartSkipsHistory,
    /// The leader commits a history step before a majority has synced its files.
    CommitBeforeCopy,
    /// The voters change before the new ones have the history files.
    PromoteWithoutFiles,
    /// Compaction removes a marker or a tombstone at the last offset of history.
    DropLastMarker,
    /// A compaction pass that changes no file does not raise the clean end.
    CleanEndStays,
    /// A replica drops its copy of a history file that is not in the bucket.
    EvictBeforeUpload,
    /// The sweep deletes the objects of the pending upload.
    SweepPendingObject,
    /// A queue confirms an acknowledgement before it is committed.
    AcceptBeforeCommit,
    /// A rejected or exhausted message is finished although its dead letter could not be written.
    ArchiveBeforeDeadLetter,
    /// A queue accepts the acknowledgement of a message that another member holds.
    AcknowledgeUnheld,
    /// Followers sleep on under a leader that answers their pings but cannot connect to them.
    SleepHidesFailedDials,
    /// A replica learns of a new term only once it has synced its vote.
    DeposedLeaderWaitsForDisk,
    /// A peer is alive as long as small pings pass, although large messages are lost.
    SmallPingsProveLink,
    /// Followers rely on shared heartbeats and sleep while their leader's disk hangs.
    BlockedLeaderIsVouchedFor,
    /// An EndTxn of transaction version 2 leaves the producer's epoch as it is.
    EndKeepsEpoch,
    /// A cluster deletes objects under its prefix although a copy of it may have uploaded them.
    SweepWithoutProof,
    /// An object counts as missing although the node may be asking the wrong bucket.
    MissingWithoutProof,
    /// A mirror copies the records of aborted transactions.
    MirrorIgnoresAborts,
    /// A mirror deletes whatever its source has deleted.
    MirrorFollowsEveryTrim,
    /// A mirror goes on after a change of the source's leader without comparing its last records.
    MirrorSkipsComparison,
    /// A mirror that may have missed a tombstone is not marked as suspect.
    MirrorNeverSuspect,
    /// A mirror takes a client's batch.
    MirrorAcceptsWrites,
    /// A mirror is promoted while its leaders still append what they have fetched.
    MirrorSkipsSealing,
    /// A mirror is promoted although the source has more records.
    MirrorPromotedEarly,
    /// A checkpoint's group offsets are stored before the mirrors have reached its ends.
    CheckpointAheadOfRecords,
    /// A copied group offset replaces one that was committed here.
    MirroredOffsetReplacesLocal,
    /// A batch of a producer id that the source has issued is a retry if its sequence matches.
    MirrorMatchesBySequence,
    /// A mirror never asks for the source's new leader.
    MirrorKeepsStaleLeader,
    /// A deposed leader reports offsets as lost that its successor has copied.
    DeposedLeaderNotesGap,
    /// The id of a permanently deleted schema is issued again.
    SchemaIdReused,
    /// The registry checks registrations side by side, and applies one that was checked against an older state.
    SchemaChecksRace,
    /// A compressed history file's index lacks the aborted transactions whose markers are in later files.
    CompressionDropsAborted,
    /// A node that becomes a partition's leader during a Produce request proposes its batch without adding it to the transaction.
    NewLeaderSkipsAdd,
    /// A deposed group coordinator tells the members that it does not know them.
    DeposedCoordinatorDropsMembers,
    /// A promoted mirror applies its source's retention to its own sizes and times.
    MirrorCountsOwnBytes,
    /// A mirror keeps cleaning by its old policy after the source has changed it, and is promoted.
    MirrorIgnoresPolicyChange,
    /// Copied offsets stay after the source has deleted them.
    MirrorKeepsDeletedOffsets,
    /// A leader that is cut off from its followers still calls itself the leader, and Metadata believes the first replica that it asks.
    DeposedLeaderIsNamed,
    /// Of more than three new replicas, those that have voted wait for their first entry although their candidate is dead.
    VotersAwaitFirstEntry,
    /// The state log ignores the checkpoints of a Raft group that it has dropped, also once the group has returned.
    ReturnedReplicaRecordsNothing,
    /// Closing a replica neither refuses its disk jobs nor waits for them.
    WorkOutlivesReplica,
    /// A mirror is promoted at the source's high watermark, although too few replicas there are in sync for it to rise.
    MirrorTrustsHighWatermark,
    /// A promoted mirror on a full disk deletes records that a group has yet to read.
    FullDiskDropsUnread,
    /// A group that has committed at the standby is not named as no longer followed.
    DrilledGroupIsNotNamed,
    /// A group is moved onto a mirror that is halted.
    GroupMovesOntoHaltedMirror,
    /// An ordered queue grants a claim although an earlier message, which its plan predicted to be done, is not.
    ClaimTrustsPrediction,
    /// An ordered queue grants a claim that was planned before a reset.
    ClaimIgnoresGeneration,
    /// In an ordered queue, later messages pass a held one that the log no longer has.
    UnknownKeyBlocksNothing,
    /// A reopened state machine publishes the states that it replays.
    StateGoesBack,
    /// A node deletes by its own view of the settings, without asking the controller's leader.
    UnconfirmedRetention,
    /// A search by server time and a truncation trust batch headers without verifying their checksums.
    UncheckedHeader,
    /// A partial repair of the active segment drops the zeros in which its last batch ends.
    RepairDropsTrailingZeros,
    /// A leadership transfer does not tell a restarted target that its log matches.
    TransferSkipsHeartbeat,
    /// Suspect replicas elect the longest log among the voters that are up.
    SuspectsSkipAbsentVoter,
    /// A gap leaves a transaction open whose marker it may have held.
    GapLeavesTransactionOpen,
    /// A gap gets no marker for a commit that was recorded.
    GapOmitsCommit,
    /// A gap gets an abort marker for a commit that was recorded.
    GapAbortsRecordedCommit,
    /// A gap gets no marker for a transaction in a history file, and a Kafka response goes on without it.
    GapIgnoresHistory,
    /// No fence follows a cut of the controller's log.
    ControllerCutIsUnfenced,
    /// None follows a cut of `@schemas`.
    SchemasCutIsUnfenced,
    /// None follows a cut of another internal topic.
    CoordinatorCutIsUnfenced,
}

#[cfg(debug_assertions)]
static PLANTED: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

impl Bug {
    /// Switches the bug on for this process. False if another is planted, or in a release build.
    #[must_use]
    pub fn plant(self) -> bool {
        #[cfg(debug_assertions)]
        PLANTED.get_or_init(|| self);
        self.is_planted()
    }

    /// Whether the code is to make this mistake.
    #[inline]
    pub fn is_planted(self) -> bool {
        cfg_select! {
            debug_assertions => PLANTED.get() == Some(&self),
            _ => false,
        }
    }
}
