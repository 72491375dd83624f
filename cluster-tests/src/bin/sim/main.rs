//! A whole cluster in one process, under simulated time, network and disk. See `docs/internals/simulator.md`.
//!
//! A seed gives a [`plan`]. The [`scenario`] runs it: the real node code in a simulated [`world`], clients from
//! [`workload`], [`faults`], then a liveness phase. The [`check`]s run throughout, and the first violation ends the process.
//! The named scenarios in [`forced`] fix the workload and the faults, and leave the timing to the seed.
//!
//! One process runs one seed, because hash maps and tokio draw from the process's random generator.

mod check;
mod clones;
mod faults;
mod forced;
mod history;
mod mirror;
mod plan;
mod random_faults;
mod runner;
mod scenario;
mod workload;
mod world;

use std::ops::Range;
use std::process::ExitCode;

use clap::{ArgGroup, Args, Parser};
use imprint_raft::planted::Bug;
use tracing_subscriber::filter::Targets;

use crate::plan::expiry::ExpiryPlan;
use crate::plan::repair::RepairPlan;

/// Deterministic cluster simulator. Exits with 1 if an invariant is violated.
#[derive(Parser)]
#[command(name = "sim", group(ArgGroup::new("what").required(true).multiple(true)))]
struct Cli {
    /// Run one seed and print its history
    #[arg(long, group = "what", conflicts_with_all = ["seeds", "regressions", "seconds", "jobs"])]
    seed: Option<u64>,
    /// Run the seeds FROM..TO (TO excluded), or FROM.. until the time is up
    #[arg(long, group = "what", value_parser = runner::parse_range, value_name = "RANGE")]
    seeds: Option<Range<u64>>,
    /// First run the seeds that have found a bug before
    #[arg(long, group = "what")]
    regressions: bool,
    /// Start no seed after this many seconds
    #[arg(long)]
    seconds: Option<u64>,
    /// Seeds that run in parallel
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: u16,
    /// Add the nodes' logs to the history, such as `info` or `warn,openraft=debug`
    #[arg(long, requires = "seed", value_name = "FILTER")]
    log: Option<Targets>,
    #[command(flatten)]
    variant: Variant,
}

const BUGS: [(&str, Bug); 85] = [
    ("ack-before-sync", Bug::AckBeforeSync),
    ("checkpoint-skips-segments", Bug::CheckpointSkipsSegments),
    ("vote-not-synced", Bug::VoteNotSynced),
    ("serve-above-commit", Bug::ServeAboveCommit),
    ("snapshot-without-producers", Bug::SnapshotWithoutProducers),
    ("skip-read-index", Bug::SkipReadIndex),
    ("skip-checksum", Bug::SkipChecksum),
    ("trim-too-far", Bug::TrimTooFar),
    ("commit-goes-back", Bug::CommitGoesBack),
    ("unverified-transaction", Bug::UnverifiedTransaction),
    ("serve-above-stable", Bug::ServeAboveStable),
    ("old-sequence-is-duplicate", Bug::OldSequenceIsDuplicate),
    (
        "forgotten-producer-starts-anywhere",
        Bug::ForgottenProducerStartsAnywhere,
    ),
    ("epoch-ends-early", Bug::EpochEndsEarly),
    ("unfenced-commit", Bug::UnfencedCommit),
    ("fetch-omits-earlier-aborts", Bug::FetchOmitsEarlierAborts),
    ("aborted-supersedes", Bug::AbortedSupersedes),
    ("adopt-above-stable", Bug::AdoptAboveStable),
    ("tombstone-by-append-time", Bug::TombstoneByAppendTime),
    ("newest-file-first", Bug::NewestFileFirst),
    ("stale-replica-serves", Bug::StaleReplicaServes),
    ("aborted-from-newer-manifest", Bug::AbortedFromNewerManifest),
    ("range-outlives-marker", Bug::RangeOutlivesMarker),
    ("compression-drops-aborted", Bug::CompressionDropsAborted),
    ("new-leader-skips-add", Bug::NewLeaderSkipsAdd),
    (
        "deposed-coordinator-drops-members",
        Bug::DeposedCoordinatorDropsMembers,
    ),
    ("snapshot-without-manifest", Bug::SnapshotWithoutManifest),
    ("start-skips-history", Bug::StartSkipsHistory),
    ("commit-before-copy", Bug::CommitBeforeCopy),
    ("promote-without-files", Bug::PromoteWithoutFiles),
    ("drop-last-marker", Bug::DropLastMarker),
    ("clean-end-stays", Bug::CleanEndStays),
    ("evict-before-upload", Bug::EvictBeforeUpload),
    ("sweep-pending-object", Bug::SweepPendingObject),
    ("accept-before-commit", Bug::AcceptBeforeCommit),
    ("acknowledge-unheld", Bug::AcknowledgeUnheld),
    ("archive-before-dead-letter", Bug::ArchiveBeforeDeadLetter),
    ("claim-trusts-prediction", Bug::ClaimTrustsPrediction),
    ("claim-ignores-generation", Bug::ClaimIgnoresGeneration),
    ("unknown-key-blocks-nothing", Bug::UnknownKeyBlocksNothing),
    ("sleep-hides-failed-dials", Bug::SleepHidesFailedDials),
    ("deposed-leader-waits", Bug::DeposedLeaderWaitsForDisk),
    ("small-pings-prove-link", Bug::SmallPingsProveLink),
    ("blocked-leader-vouched-for", Bug::BlockedLeaderIsVouchedFor),
    ("deposed-leader-is-named", Bug::DeposedLeaderIsNamed),
    ("voters-await-first-entry", Bug::VotersAwaitFirstEntry),
    (
        "returned-replica-records-nothing",
        Bug::ReturnedReplicaRecordsNothing,
    ),
    ("work-outlives-replica", Bug::WorkOutlivesReplica),
    ("end-keeps-epoch", Bug::EndKeepsEpoch),
    ("sweep-without-proof", Bug::SweepWithoutProof),
    ("missing-without-proof", Bug::MissingWithoutProof),
    ("mirror-ignores-aborts", Bug::MirrorIgnoresAborts),
    ("mirror-follows-every-trim", Bug::MirrorFollowsEveryTrim),
    ("mirror-skips-comparison", Bug::MirrorSkipsComparison),
    ("mirror-never-suspect", Bug::MirrorNeverSuspect),
    ("mirror-accepts-writes", Bug::MirrorAcceptsWrites),
    ("mirror-skips-sealing", Bug::MirrorSkipsSealing),
    ("mirror-promoted-early", Bug::MirrorPromotedEarly),
    ("checkpoint-ahead-of-records", Bug::CheckpointAheadOfRecords),
    (
        "mirrored-offset-replaces-local",
        Bug::MirroredOffsetReplacesLocal,
    ),
    ("mirror-matches-by-sequence", Bug::MirrorMatchesBySequence),
    ("mirror-keeps-stale-leader", Bug::MirrorKeepsStaleLeader),
    ("mirror-counts-own-bytes", Bug::MirrorCountsOwnBytes),
    (
        "mirror-ignores-policy-change",
        Bug::MirrorIgnoresPolicyChange,
    ),
    (
        "mirror-keeps-deleted-offsets",
        Bug::MirrorKeepsDeletedOffsets,
    ),
    ("deposed-leader-notes-gap", Bug::DeposedLeaderNotesGap),
    (
        "mirror-trusts-high-watermark",
        Bug::MirrorTrustsHighWatermark,
    ),
    ("full-disk-drops-unread", Bug::FullDiskDropsUnread),
    ("drilled-group-is-not-named", Bug::DrilledGroupIsNotNamed),
    (
        "group-moves-onto-halted-mirror",
        Bug::GroupMovesOntoHaltedMirror,
    ),
    ("schema-id-reused", Bug::SchemaIdReused),
    ("schema-checks-race", Bug::SchemaChecksRace),
    ("state-goes-back", Bug::StateGoesBack),
    ("unconfirmed-retention", Bug::UnconfirmedRetention),
    ("unchecked-header", Bug::UncheckedHeader),
    ("repair-drops-trailing-zeros", Bug::RepairDropsTrailingZeros),
    ("transfer-skips-heartbeat", Bug::TransferSkipsHeartbeat),
    ("suspects-skip-absent-voter", Bug::SuspectsSkipAbsentVoter),
    ("coordinator-cut-is-unfenced", Bug::CoordinatorCutIsUnfenced),
    ("controller-cut-is-unfenced", Bug::ControllerCutIsUnfenced),
    ("schemas-cut-is-unfenced", Bug::SchemasCutIsUnfenced),
    ("gap-leaves-transaction-open", Bug::GapLeavesTransactionOpen),
    ("gap-omits-commit", Bug::GapOmitsCommit),
    ("gap-ignores-history", Bug::GapIgnoresHistory),
    ("gap-aborts-recorded-commit", Bug::GapAbortsRecordedCommit),
];

/// What a history depends on besides the seed.
#[derive(Args)]
struct Variant {
    /// Positive control: plant a bug in the nodes (not in release builds)
    #[arg(long, value_parser = BUGS.map(|(name, _)| name))]
    bug: Option<String>,
    /// Positive control: disks report syncs that they did not do
    #[arg(long)]
    break_sync: bool,
    /// Flip a stored bit, whichever faults the seed picks
    #[arg(long)]
    flip_bit: bool,
    /// Damage the indexes of long segments throughout a short run; implies --lean
    #[arg(long, conflicts_with_all = ["kafka", "consumer_protocol", "past", "queues", "lasting", "clones", "mirror", "schemas", "scenario"])]
    damage_indexes: bool,
    /// Run transactions in every seed, not only in those that end in 7; with --kafka, those of Kafka clients
    #[arg(long)]
    transactions: bool,
    /// Run Kafka clients in every seed, not only in those that end in 3 or 8
    #[arg(long)]
    kafka: bool,
    /// Run a group in Kafka's consumer protocol in every seed, not only in every twentieth
    #[arg(long, conflicts_with = "compaction")]
    consumer_protocol: bool,
    /// Compact the main topic in every seed, not only in every seventh
    #[arg(long)]
    compaction: bool,
    /// Let replicas leave and return, and replace a node, before the faults; in every seed, not only in every fourth
    #[arg(long, conflicts_with_all = ["lasting", "clones", "mirror", "schemas"])]
    past: bool,
    /// Tier no topic and add no second kind of topic, so that a seed takes less time
    #[arg(long)]
    lean: bool,
    /// Run a work queue in place of the readers and consumer groups; implies --lean
    #[arg(long, conflicts_with = "consumer_protocol")]
    queues: bool,
    /// With --queues, keep each key in order, in a short run of its own
    #[arg(long, requires = "queues", conflicts_with = "past")]
    order: bool,
    /// Keep one node sick until the end, while clients must be served; implies --lean
    #[arg(long, conflicts_with_all = ["compaction", "queues", "flip_bit"])]
    lasting: bool,
    /// With --lasting, cut any links among five or seven nodes and kill one, in place of the sick node
    #[arg(long, requires = "lasting", conflicts_with_all = ["break_sync", "transactions", "kafka", "consumer_protocol"])]
    cuts: bool,
    /// Start a copy of a tiered cluster's disks on the same bucket, in place of the usual workload
    #[arg(long, conflicts_with_all = ["break_sync", "flip_bit", "transactions", "kafka", "consumer_protocol", "compaction", "lean", "queues", "lasting"])]
    clones: bool,
    /// Mirror a scripted Kafka source and a second cluster, in place of the usual workload
    #[arg(long, conflicts_with_all = ["break_sync", "flip_bit", "transactions", "kafka", "consumer_protocol", "compaction", "lean", "queues", "lasting", "clones"])]
    mirror: bool,
    /// With --mirror, change the source until the switch, while brokers fail, groups are drilled, rights are denied or disks fill
    #[arg(long, requires = "mirror")]
    changes: bool,
    /// Register, read and delete schemas, in place of the usual workload
    #[arg(long, conflicts_with_all = ["break_sync", "flip_bit", "transactions", "kafka", "consumer_protocol", "compaction", "lean", "queues", "lasting", "clones", "mirror"])]
    schemas: bool,
    /// Let records expire while settings change, nodes are cut off or repaired and headers are damaged, in a run of its own
    #[arg(long, conflicts_with_all = ["break_sync", "flip_bit", "damage_indexes", "transactions", "kafka", "consumer_protocol", "compaction", "past", "lean", "queues", "lasting", "clones", "mirror", "schemas", "scenario"])]
    expiry: bool,
    /// Damage all replicas at once, fail disk calls, and lose a volume or a majority, in a run of its own
    #[arg(long, conflicts_with_all = ["break_sync", "flip_bit", "damage_indexes", "transactions", "kafka", "consumer_protocol", "compaction", "past", "lean", "queues", "lasting", "clones", "mirror", "schemas", "expiry", "scenario"])]
    repair: bool,
    /// Give up damage beside transactions, queues, compaction, a bucket, a link and changes of members, in a run of its own
    #[arg(long, conflicts_with_all = ["break_sync", "flip_bit", "damage_indexes", "transactions", "kafka", "consumer_protocol", "compaction", "past", "lean", "queues", "lasting", "clones", "mirror", "schemas", "expiry", "repair", "scenario"])]
    crossed: bool,
    /// Run a short scenario that forces one rare situation, in place of the usual workload and faults
    #[arg(long, value_name = "NAME", value_parser = forced::SCENARIOS.map(|(name, _)| name), conflicts_with_all = ["break_sync", "flip_bit", "transactions", "kafka", "consumer_protocol", "compaction", "past", "lean", "queues", "lasting", "clones", "mirror", "schemas"])]
    scenario: Option<String>,
}

impl Variant {
    /// The arguments that run `seed` in this variant.
    fn arguments(&self, seed: u64) -> Vec<String> {
        let mut arguments = vec!["--seed".to_owned(), seed.to_string()];
        arguments.extend(self.bug.iter().map(|bug| format!("--bug={bug}")));
        arguments.extend(self.break_sync.then(|| "--break-sync".to_owned()));
        arguments.extend(self.flip_bit.then(|| "--flip-bit".to_owned()));
        arguments.extend(self.damage_indexes.then(|| "--damage-indexes".to_owned()));
        arguments.extend(self.transactions.then(|| "--transactions".to_owned()));
        arguments.extend(self.kafka.then(|| "--kafka".to_owned()));
        arguments.extend(
            self.consumer_protocol
                .then(|| "--consumer-protocol".to_owned()),
        );
        arguments.extend(self.compaction.then(|| "--compaction".to_owned()));
        arguments.extend(self.past.then(|| "--past".to_owned()));
        arguments.extend(self.lean.then(|| "--lean".to_owned()));
        arguments.extend(self.queues.then(|| "--queues".to_owned()));
        arguments.extend(self.order.then(|| "--order".to_owned()));
        arguments.extend(self.lasting.then(|| "--lasting".to_owned()));
        arguments.extend(self.cuts.then(|| "--cuts".to_owned()));
        arguments.extend(self.clones.then(|| "--clones".to_owned()));
        arguments.extend(self.mirror.then(|| "--mirror".to_owned()));
        arguments.extend(self.changes.then(|| "--changes".to_owned()));
        arguments.extend(self.schemas.then(|| "--schemas".to_owned()));
        arguments.extend(self.expiry.then(|| "--expiry".to_owned()));
        arguments.extend(self.repair.then(|| "--repair".to_owned()));
        arguments.extend(self.crossed.then(|| "--crossed".to_owned()));
        arguments.extend(
            self.scenario
                .iter()
                .map(|name| format!("--scenario={name}")),
        );
        arguments
    }

    fn replay_command(&self, seed: u64) -> String {
        let arguments = self.arguments(seed).join(" ");
        format!("cargo run -p imprint-cluster-tests --bin sim -- {arguments}")
    }
}

/// Unoptimised futures are large, and disk jobs nest.
const STACK_BYTES: usize = 64 << 20;

fn main() -> ExitCode {
    let cli = Cli::parse();
    for (name, bug) in BUGS {
        if cli.variant.bug.as_deref() == Some(name) && !bug.plant() {
            eprintln!("--bug needs a build with debug assertions");
            return ExitCode::from(2);
        }
    }
    let Some(seed) = cli.seed else {
        return runner::run(&cli);
    };
    history::begin(seed, cli.variant.replay_command(seed), cli.log);
    // A new thread has not drawn its hash keys yet.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let run = move || {
        world::make_deterministic(seed);
        match &cli.variant {
            Variant {
                scenario: Some(name),
                ..
            } => forced::run(name, seed),
            Variant { cuts: true, .. } => scenario::cuts::run(seed),
            Variant { expiry: true, .. } => scenario::expiry::run(seed, ExpiryPlan::draw),
            Variant { repair: true, .. } => scenario::repair::run(seed, RepairPlan::draw),
            Variant { crossed: true, .. } => scenario::crossed::run(seed),
            Variant { clones: true, .. } => clones::run(seed),
            Variant { changes: true, .. } => mirror::run_changes(seed),
            Variant { mirror: true, .. } => mirror::run(seed),
            Variant { schemas: true, .. } => workload::schemas::run(seed),
            _ => scenario::run(seed, &cli.variant),
        }
        std::process::exit(0)
    };
    thread.spawn(run).expect("a thread for the simulation");
    history::watch_for_hang()
}
