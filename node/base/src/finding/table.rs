//! The one table of codes. JSON, `imprint explain`, `docs/reference/findings.md`, the console and a gauge get them from here.
//!
//! A code is promised once it is released.

use super::{Flag, Kind};
use imprint_proto::v1::{Party, Severity, SwitchStep};

const PROBLEM: Kind = Kind::Health(Severity::Problem, Party::Cluster);
const WARNING: Kind = Kind::Health(Severity::Warning, Party::Cluster);
const CLIENT_PROBLEM: Kind = Kind::Health(Severity::Problem, Party::Client);
const CLIENT_WARNING: Kind = Kind::Health(Severity::Warning, Party::Client);

const fn kafka_goes_on(accepted_by: &'static str) -> Kind {
    Kind::Risk {
        kafka_goes_on: true,
        accepted_by,
    }
}

const fn kafka_refused(accepted_by: &'static str) -> Kind {
    Kind::Risk {
        kafka_goes_on: false,
        accepted_by,
    }
}

macro_rules! switch {
    ($($step:ident: $flag:ident),*) => {
        Kind::Switch(&[$((SwitchStep::$step, Flag::$flag)),*])
    };
}

macro_rules! codes {
    ($($code:ident = $name:literal, $kind:expr, $meaning:literal $(, $remedy:literal)?;)*) => {
        /// The kind of a finding.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Code {
            $($code),*
        }

        impl Code {
            /// Each kind is sorted by name.
            pub const ALL: &[Self] = &[$(Self::$code),*];

            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name),*
                }
            }

            pub fn kind(self) -> Kind {
                match self {
                    $(Self::$code => $kind),*
                }
            }

            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$code => $meaning),*
                }
            }

            /// Empty if it depends on the case.
            pub fn remedy(self) -> &'static str {
                match self {
                    $(Self::$code => concat!($($remedy)?)),*
                }
            }
        }
    };
}

codes! {
    AwaitsVoter = "awaits-voter", PROBLEM,
        "A Raft group elects no leader, since a replica may have lost acknowledged entries.",
        "Start the node that it names, or accept the loss with `imprint cluster elect-without`.";
    BatchLimitClamped = "batch-limit-clamped", WARNING,
        "A node takes smaller batches than the cluster's limit allows.",
        "Raise its `limits.max_topic_batch_bytes`, and restart it.";
    CertificateExpired = "certificate-expired", PROBLEM,
        "A node's certificate has expired, so new TLS connections to it fail.",
        "Renew it. The node reloads it without a restart.";
    CertificateExpiring = "certificate-expiring", WARNING,
        "A certificate, a CA or a revocation list of a node expires soon, or has expired.",
        "Renew or replace it.";
    CleanupPaused = "cleanup-paused", PROBLEM,
        "A node has `storage.pause_cleanup`, so it frees no disk space.",
        "Remove the setting, and restart the node.";
    ClockSkew = "clock-skew", PROBLEM,
        "A node's clock is over 5 s from the cluster's time.",
        "Fix NTP on that node.";
    CompactionFailing = "compaction-failing", PROBLEM,
        "A partition cannot be compacted.",
        "Remove the cause that the finding names. Compaction then goes on.";
    CompressionFailing = "compression-failing", PROBLEM,
        "A partition's history cannot be compressed.",
        "Remove the cause that the finding names. Compression then goes on.";
    ConfigUnenforced = "config-unenforced", CLIENT_WARNING,
        "A topic has a Kafka config that is accepted but has no effect.",
        "Unset it, or give the topic more replicas.";
    ConnectionShare = "connection-share", CLIENT_PROBLEM,
        "One user or address has its whole share of a node's connections.",
        "Close its idle clients, or raise `limits.max_connections`.";
    ConnectionsRefused = "connections-refused", CLIENT_WARNING,
        "A node has refused connections at a limit that an operator has set.",
        "Find the client with `imprint client list`, or raise the limit.";
    CpuStarved = "cpu-starved", WARNING,
        "A node's tasks wait for CPU time.",
        "Check its CPU limit, the machine's load and `worker_threads`.";
    DeadLettersStuck = "dead-letters-stuck", CLIENT_WARNING,
        "A queue cannot write its dead letters.",
        "`imprint group describe` says why. Restore the topic or the right.";
    DeadLettersUnchecked = "dead-letters-unchecked", WARNING,
        "A queue writes dead letters without a check of anyone's rights.",
        "Repeat its `imprint group configure --dead-letter`.";
    DiskFull = "disk-full", PROBLEM,
        "A node's disk is below its hard floor, or refuses writes.",
        "Trim or delete a topic, or enlarge the disk. Never delete files in the data directory.";
    DiskHangs = "disk-hangs", PROBLEM,
        "A disk call of a replica does not return.",
        "Drain the node, and check its device.";
    DiskLow = "disk-low", PROBLEM,
        "A node's disk is below its soft floor.",
        "Trim or delete a topic, or enlarge the disk.";
    DiskSlow = "disk-slow", PROBLEM,
        "A read, write or sync of a node has taken too long.",
        "Check the device, its IOPS limit and its other users.";
    ErasureStuck = "erasure-stuck", PROBLEM,
        "An erasure has been held up for over 30 s.",
        "`imprint topic erasures` says what it waits for.";
    ExpiryPaused = "expiry-paused", PROBLEM,
        "Nothing expires, since no majority of the clocks agrees.",
        "Start the nodes that are down, and fix NTP.";
    FilesUnchecked = "files-unchecked", PROBLEM,
        "A replica cannot read some of its files to check them.",
        "Check the device, and the files' permissions.";
    HistoryMissing = "history-missing", PROBLEM,
        "A replica lacks a history file, or has trouble with its history.",
        "Start all nodes. If none has the file, restore it with `imprint log repair --from`, or see `imprint topic give-up`.";
    JobsKept = "jobs-kept", CLIENT_WARNING,
        "A queue keeps messages that were rejected, or have failed too often.",
        "Fix what made them fail, and run `imprint group retry`.";
    KeysMixed = "keys-mixed", CLIENT_WARNING,
        "A topic's keys arrive by two partitioners.",
        "Give all its producers the same one.";
    Leaderless = "leaderless", PROBLEM,
        "A partition has no leader, so it takes no writes.",
        "Start or reconnect a majority of its replicas.";
    LimitNear = "limit-near", WARNING,
        "A limit of a node is at least 80% used.",
        "Take the step that the finding names.";
    LimitReached = "limit-reached", PROBLEM,
        "A limit of a node is at least 95% used, so requests may be refused.",
        "Take the step that the finding names.";
    ListenerMissing = "listener-missing", WARNING,
        "A node lacks a listener that other nodes have.",
        "Add the listener to its configuration, and restart it.";
    LoginsDiffer = "logins-differ", PROBLEM,
        "One node requires logins, and another serves anyone.",
        "Set `auth.required` for the cluster.";
    MessagesRemoved = "messages-removed", CLIENT_WARNING,
        "Retention or a trim has removed messages that a queue had not finished, so Imprint's workers stop. A consumer group has this only in its description.",
        "Raise the retention, and run `imprint group accept-loss`.";
    NameTaken = "name-taken", WARNING,
        "A link does not copy a topic, since its name exists here.",
        "`imprint mirror status` lists them. Delete the topic here, or exclude it from the link.";
    NoCode = "no-code", WARNING,
        "A node of an earlier release reports a problem or a warning without a code.",
        "Act on its sentence.";
    NodeAbsent = "node-absent", PROBLEM,
        "A node is not in the cluster, for a cause that the others know.",
        "Remove the cause that the finding names.";
    NodeDown = "node-down", PROBLEM,
        "A node does not answer.",
        "Start or reconnect it. Stop no other node meanwhile.";
    NodeRelayed = "node-relayed", PROBLEM,
        "One node reaches another only through a third.",
        "Check the firewall and `advertise.peer`.";
    NodeSick = "node-sick", PROBLEM,
        "A node is up, but is not fit to lead.",
        "Remove the cause that the finding names. Stop no other node meanwhile.";
    NotReady = "not-ready", PROBLEM,
        "The answering node, or the cluster as it sees it, is not ready.",
        "Remove the cause that the finding names.";
    OffsetBeyondEnd = "offset-beyond-end", CLIENT_PROBLEM,
        "A consumer group has committed an offset beyond the end, and would skip messages.",
        "Reset it with `imprint group seek`.";
    PartitionsHidden = "partitions-hidden", WARNING,
        "The check left out partitions that the caller may not describe.",
        "Check as a user with `describe` on the whole cluster.";
    PeerPortOpen = "peer-port-open", PROBLEM,
        "Logins are required, but a peer port lets anyone bypass them.",
        "Give the nodes TLS, or `tls.peer = \"off\"` to accept that.";
    ProviderKeys = "provider-keys", WARNING,
        "A node has no current keys of the OpenID Connect provider.",
        "The node's log says why.";
    QuarantineKept = "quarantine-kept", WARNING,
        "A node's quarantine has entries that may have no other copy.",
        "Save what you need, and remove them with `imprint cluster quarantine`.";
    QuarantineLost = "quarantine-lost", PROBLEM,
        "A node's quarantine has committed entries that the other replicas have lost.",
        "Save what you need, and remove them with `imprint cluster quarantine`.";
    QueueBlocked = "queue-blocked", CLIENT_WARNING,
        "A queue with key order stands still behind one message.",
        "`imprint group describe` names the offset and its state.";
    QueueExpires = "queue-expires", CLIENT_WARNING,
        "Retention may delete a queue's messages before they are finished.",
        "Raise the topic's retention, or add workers.";
    ReplicaClosed = "replica-closed", PROBLEM,
        "A replica is closed until it is repaired.",
        "Start all nodes. If no replica has its range, repair it with `imprint log repair`.";
    ReplicaDamaged = "replica-damaged", PROBLEM,
        "A replica has a damaged range.",
        "Start all nodes, so that it can fetch the range, and check its disk.";
    ReplicaDisputed = "replica-disputed", PROBLEM,
        "A replica differs from the others, and no majority agrees.",
        "Run `imprint verify`.";
    ReplicaFailing = "replica-failing", PROBLEM,
        "A replica has stopped, cannot catch up, or answers with an error.",
        "Read its node's log.";
    ReplicaLagging = "replica-lagging", PROBLEM,
        "A replica is over a second behind.",
        "If its lag does not shrink, check its disk and network.";
    ReplicaUnreachable = "replica-unreachable", PROBLEM,
        "A replica does not answer, although its node is up.",
        "Check the node's load and network.";
    ReplicasMissing = "replicas-missing", WARNING,
        "A topic has fewer replicas than it had, or than the default.",
        "Add nodes, or run `imprint topic set-replication`.";
    RestoreUnfinished = "restore-unfinished", PROBLEM,
        "A restore has begun and has not finished, so its topics are closed to clients.",
        "Run `imprint restore` again, or delete its topics.";
    RetentionHeld = "retention-held", PROBLEM,
        "A promoted mirror keeps records beyond its retention limits on a low disk.",
        "Let its readers catch up, trim it, or enlarge the disk.";
    RoundTripSlow = "round-trip-slow", PROBLEM,
        "The round trip between two nodes is too long for the election timeout.",
        "Raise `raft.election_timeout_min` and `raft.election_timeout_max` on all nodes.";
    SettingsDiffer = "settings-differ", WARNING,
        "The nodes' own configurations differ in a setting that should be equal.",
        "Make them equal, or run `imprint cluster config set`.";
    SettingsUnconfirmed = "settings-unconfirmed", PROBLEM,
        "A node deletes nothing, since the controller has not confirmed its settings.",
        "Reconnect it to the controller's leader.";
    TenantFull = "tenant-full", CLIENT_PROBLEM,
        "A tenant has reached its `max_bytes`, and takes no writes.",
        "Trim or delete its topics, or raise the limit.";
    TenantNearlyFull = "tenant-nearly-full", CLIENT_WARNING,
        "A tenant stores at least 80% of its `max_bytes`.",
        "Trim or delete its topics, or raise the limit.";
    TieringFailing = "tiering-failing", PROBLEM,
        "Reads, uploads or deletes in the bucket fail.",
        "Check the bucket and its credentials. `imprint cluster tiering URL` tests each node's access.";
    TieringPaused = "tiering-paused", PROBLEM,
        "Tiered storage uploads and deletes nothing.",
        "Take the step that the finding names.";
    TimeDoubted = "time-doubted", WARNING,
        "Data expires late, since the clock jumped ahead or the cluster was stopped.",
        "Correct the clocks, or run `imprint cluster accept-time`.";
    TlsFilesUnusable = "tls-files-unusable", WARNING,
        "A node's TLS files are unusable, so it would not start again.",
        "The node's log says why.";
    TransactionStuck = "transaction-stuck", PROBLEM,
        "A partition has an open transaction that its coordinator does not have, so committed reads stop there.",
        "Abort it with Kafka's `kafka-transactions abort`.";
    TwoReplicas = "two-replicas", WARNING,
        "A topic has two replicas, which survive no failure.",
        "Run `imprint topic set-replication` with 3.";
    Unchecked = "unchecked", PROBLEM,
        "A part of the health check failed or did not end in time.",
        "Check again. If it persists, remove the cause that the finding names.";
    VolumeAwaited = "volume-awaited", PROBLEM,
        "A node's volume was retired, and the node has not returned.",
        "Start it on an empty data directory.";

    BringsBack = "brings-back", kafka_refused(""),
        "A backup is older than an erasure whose key the cluster cannot recognise, so a restore may bring erased messages back.",
        "restore a newer backup, or pass --ignore brings-back and erase those keys again";
    DeletesMessages = "deletes-messages", kafka_goes_on("`topic trim`; `topic alter --yes`"),
        "Stored messages go now, or sooner than before.",
        "pass --yes (accept_deletion in gRPC)";
    DeletesTopic = "deletes-topic", kafka_goes_on("`topic delete`; `--prune`, if it is empty"),
        "A topic goes, with its messages and the offsets in it.";
    DropsJobs = "drops-jobs", kafka_goes_on(""),
        "A queue goes, and with it the record of its kept messages.",
        "pass --ignore drops-jobs, or first run `imprint group retry`";
    ForgetsSooner = "forgets-sooner", kafka_goes_on("`cluster config --yes`"),
        "A lower setting of the cluster deletes groups, producers or transactional ids, or gives up on jobs.",
        "pass --yes (accept_risks in gRPC)";
    HasReaders = "has-readers", kafka_goes_on("`topic delete`"),
        "A topic goes that a consumer group or a queue reads.";
    LimitsNobody = "limits-nobody", kafka_goes_on("`cluster config --yes`"),
        "A limit on connections names a user who is not stored, and may be misspelt.",
        "pass --yes (accept_risks in gRPC)";
    LosesDeadLetters = "loses-dead-letters", kafka_goes_on("`group configure`"),
        "A queue stays, and its dead-letter topic or that setting goes.";
    LosesLimit = "loses-limit", kafka_refused("`tenant delete`"),
        "Topics stay, and their tenant goes.";
    LosesProtection = "loses-protection", kafka_goes_on("`protected=false`"),
        "A topic is no longer protected.";
    MovesKeys = "moves-keys", kafka_refused("`--move-keys`"),
        "Keys change their partition under a queue's key order, in a protected topic, or by another partitioner.",
        "pass --move-keys to `imprint topic alter` or `apply` (move_keys in gRPC)";
    OpensCopy = "opens-copy", kafka_goes_on(""),
        "Someone can read a restored topic who cannot read its original, or the dead letters of a topic that is denied to them.",
        "pass --ignore opens-copy, or first deny them the copy with `imprint acl deny`";
    OpensData = "opens-data", kafka_goes_on("`acl unbind`"),
        "A denial goes, so that someone can read or change what exists.";
    OutlastsRetention = "outlasts-retention", kafka_refused(""),
        "A queue's delay is as long as its topic's retention, so every message expires before it is due.",
        "lower the delay or raise the retention, or pass --ignore outlasts-retention";
    RepeatsMessages = "repeats-messages", kafka_goes_on("`group seek`, `group reset`"),
        "A consumer group or a queue gets finished messages again.";
    ResetsSettings = "resets-settings", kafka_goes_on("`--prune --yes`"),
        "Pruning resets settings or limits that a file does not list.";
    ReusesName =  "reuses-name", kafka_goes_on("`user create --reuse-name`"),
        "A new user has the name of a deleted one, whose client certificates then work again.",
        "revoke them and pass --reuse-name to `imprint user create` (reuse_name in gRPC)";
    SkipsMessages = "skips-messages", kafka_goes_on("`group seek`, `group reset`"),
        "A consumer group or a queue passes over unread messages.";
    SplitsKeys = "splits-keys", kafka_goes_on("`--move-keys`"),
        "A compacted topic's keys are in several partitions, so compaction keeps old values.",
        "pass --move-keys to `imprint topic alter` or `apply` (move_keys in gRPC)";
    TurnsLoginsOff = "turns-logins-off", kafka_refused("`cluster config --yes`"),
        "Anyone who reaches a node can read and delete all data.",
        "pass --yes (accept_risks in gRPC)";

    NoEffect = "no-effect", Kind::Notice,
        "A topic gets a retention limit that its cleanup policy ignores.";
    SettingsStay = "settings-stay", Kind::Notice,
        "A queue is deleted, and its dead-letter topic keeps it listed.";
    StillGranted = "still-granted", Kind::Notice,
        "A right is revoked, and another one still gives that access.";

    HeldByTransaction = "held-by-transaction", Kind::Standstill,
        "A reader has come to an open transaction, which holds back all later messages.",
        "Wait for its producer or its timeout, or run `imprint transaction abort`.";
    HeldByWorker = "held-by-worker", Kind::Standstill,
        "A worker has held a message for over 10 s, while others wait.",
        "If the worker hangs, stop it. Otherwise add workers.";
    NoReadRight = "no-read-right", Kind::Standstill,
        "None of the users who may use a group may read a topic in which it lags.",
        "Give its user `read` on the topic with `imprint acl grant`.";

    AbortedTransaction = "aborted-transaction", switch!(Promote: AcceptAborted),
        "The source has aborted a transaction that a promotion waited for. Its records are on neither side.";
    Behind = "behind", switch!(Promote: None),
        "A mirror's partition is held up, or has no leader.";
    Configs = "configs", switch!(Promote: None),
        "A topic's latest configs at the source are unknown, or not copied yet.";
    Deleted = "deleted", switch!(),
        "A topic is gone from the source, and a failover brings it back.";
    DeletedHere = "deleted-here", switch!(),
        "A topic stays at the source, since its mirror was deleted here.";
    Excess = "excess", switch!(),
        "On a low disk, a promoted topic deletes what exceeds its retention, also if a reader without a group needs it.";
    Fenced = "fenced", switch!(),
        "A denial that was copied from the source stops clients here too.";
    Following = "following", switch!(Promote: None),
        "The link fails to follow schemas, users or queue settings.";
    FurtherHere = "further-here", switch!(MoveGroup: Overwrite),
        "A group has read further here than at the source, and would go back.";
    Halted = "halted", switch!(MoveGroup: Ignore, Promote: None),
        "A mirror has stopped copying. No flag moves a group if the source's topic is gone or was created again.";
    HiddenOffsets = "hidden-offsets", switch!(MoveGroup: Ignore),
        "The link's user may not describe a topic at the source, so a group's offsets in it are unknown.";
    HiddenRecords = "hidden-records", switch!(Promote: Ignore, Failover: Ignore),
        "The source holds records above its high watermark, or does not tell where its log ends.";
    HiddenTopics = "hidden-topics", switch!(Promote: Ignore, Failover: Ignore),
        "An ACL at the source hides topics from the link's user.";
    KeyOrder = "key-order", switch!(MoveGroup: None, Promote: AbandonGroup, Failover: Ignore),
        "A queue has kept messages, which need logical version 9 here.";
    Lag = "lag", switch!(Promote: None),
        "The mirrors lack records of the source, or may. A failover loses them. It has their total, and the age of that figure.";
    LeftOut = "left-out", switch!(MoveGroup: None, Promote: AbandonGroup, Failover: Ignore),
        "A group has yet to read records that the link leaves out.";
    Link = "link", switch!(),
        "The link's periodic work is held up.";
    Members = "members", switch!(MoveGroup: None, Promote: AbandonGroup),
        "A group still has members at the source.";
    MembersHere = "members-here", switch!(MoveGroup: None),
        "A group has members here, or may have.";
    NoMirrorYet = "no-mirror-yet", switch!(Promote: AbandonTopic, Failover: Ignore),
        "A matching topic or a partition is new at the source, and has no mirror yet. No flag promotes a mirror that lacks a partition.";
    NotCopied = "not-copied", switch!(Promote: AbandonTopic, Failover: Ignore),
        "The link skips a matching topic.";
    NotFollowed = "not-followed", switch!(Failover: Ignore),
        "Schemas, users or queue settings of an Imprint source are not followed, so a switch does not bring them. It stops a failover if the link leaves out a dead-letter topic for want of an owner, or schemas that any topic may use.";
    NotReached = "not-reached", switch!(MoveGroup: None),
        "A mirror lacks records that the group has read at the source.";
    OffsetsAhead = "offsets-ahead", switch!(Failover: Force),
        "The copied group offsets may be ahead of a mirror's records.";
    OffsetsUnknown = "offsets-unknown", switch!(MoveGroup: None, Promote: AbandonGroup, Failover: Ignore),
        "A group's offsets at the source cannot be read, are not final, or were not copied.";
    OffsetsWait = "offsets-wait", switch!(Failover: Ignore),
        "The copying of group offsets waits for a topic that may hold their output.";
    OpenTransaction = "open-transaction", switch!(Promote: None),
        "A transaction is open at the source.";
    OutdatedRights = "outdated-rights", switch!(Failover: Ignore),
        "The last complete sync is old, so users may have rights here that the source has taken away. It stops a failover if the syncs failed while the source still answered.";
    OwnPosition = "own-position", switch!(),
        "A group has its own position in a mirror. Copying that topic again takes it back to the source's.";
    PendingPolicy = "pending-policy", switch!(Promote: None, Failover: Ignore),
        "The source has changed a topic's cleanup policy, and that waits for `imprint mirror accept`.";
    PendingSetting = "pending-setting", switch!(),
        "The source has made a change that could delete records, and that waits for `imprint mirror accept`.";
    PutBack = "put-back", switch!(),
        "A group was used here, as in a drill, and the failover gives it the source's positions back.";
    QueueSettings = "queue-settings", switch!(MoveGroup: Ignore, Promote: Ignore, Failover: Ignore),
        "Some of a queue's settings would be missing here.";
    RefusedTrim = "refused-trim", switch!(),
        "A protected mirror keeps records that its source has trimmed.";
    Schemas = "schemas", switch!(Promote: Ignore, Failover: Ignore),
        "The source has schemas that the mirrors may use, and that the link does not bring. Such records cannot be decoded here, or decode wrongly.";
    Sealed = "sealed", switch!(),
        "A promotion or failover has begun to seal a mirror, and has not finished.";
    SourceUnseen = "source-unseen", switch!(MoveGroup: None, Promote: None, Failover: Ignore),
        "The source was not seen lately, so what only it can tell is unknown. It stops a failover if no node remembers a look at the source.";
    StillWritten = "still-written", switch!(Promote: None),
        "A producer still writes at the source.";
    Suspect = "suspect", switch!(MoveGroup: Ignore),
        "A mirror may differ from its source, until it is verified.";
    Unprotected = "unprotected", switch!(),
        "A topic is protected at the source, but not here.";
    Unwritable = "unwritable", switch!(),
        "Only administrators may write a topic here.";
    UsedHere = "used-here", switch!(Promote: KeepGroup, Failover: KeepGroup),
        "A group was moved or used here, so its offsets are no longer followed. It stops a switch after which the group would skip or repeat records.";
}
