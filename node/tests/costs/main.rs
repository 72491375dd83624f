//! A cost follows the request, not the stored data.
//!
//! Every case runs on logs of three shapes: a base, segments ten times as large, and ten times as many. The bytes and calls that
//! reach the disks and the bucket may at most double. `--nocapture` shows the table.

mod cases;
mod cluster;
mod logs;
mod meter;
#[path = "../simulated/mod.rs"]
mod simulated;

use cluster::{NODES, simulate};
use logs::{Log, Shape, TOPICS};
use meter::{Kind, Place, Unit};
use std::collections::{BTreeMap, BTreeSet};

/// The owners of files besides the topics: the controller and the internal topics, and the state log with the small files.
const INTERNAL: &str = "(internal)";
const NODE: &str = "(node)";

/// By owner.
type Cost = BTreeMap<(&'static str, Kind, Unit), u64>;
type Costs = Vec<(String, MayGrow, Cost)>;

/// What is printed, but not limited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MayGrow {
    Nothing,
    /// The first search by record time loads each segment's maximum, and compares a few bytes of the segment with its index.
    Indexes,
    /// The patrol looks at 25 names a second. A change of a manifest lists its directory, and a new leader its objects.
    Listing,
    /// As `Listing`, with the first search of each oldest segment's index, which bisects it on disk.
    FirstRetention,
    /// A start looks at every name. It also replays the state log and the internal topics, which snapshots bound. After a kill
    /// it reads the preallocated zeros, which grow with a small log, up to 32 commits or 4 MiB.
    Start,
    /// A queue reads up to 3 MiB ahead, which is more than the base has left.
    ReadAhead,
    /// The case writes half a segment, and changes manifests.
    WithSegment,
}

impl MayGrow {
    fn allows(self, (owner, kind, unit): (&str, Kind, Unit), shape: &str) -> bool {
        match self {
            Self::Nothing | Self::ReadAhead => false,
            Self::Indexes => kind == Kind::Index || (kind, unit) == (Kind::Log, Unit::Calls),
            Self::Listing => kind == Kind::Stat,
            Self::FirstRetention => matches!((kind, unit), (Kind::Stat | Kind::Index, Unit::Calls)),
            Self::Start => {
                matches!(kind, Kind::Stat | Kind::Zeros) || matches!(owner, INTERNAL | NODE)
            }
            Self::WithSegment => kind == Kind::Stat || shape == "large",
        }
    }

    /// A smaller cost for each partition counts as this much. Twice as much is far less than one scan of a large segment.
    fn floor(self, owner: &str, unit: Unit) -> u64 {
        match unit {
            Unit::BytesRead if self == Self::ReadAhead => 3 << 19,
            // A batch may lie anywhere in its block of the index, on each of three replicas.
            Unit::BytesRead => 256 << 10,
            Unit::BytesWritten => 32 << 10,
            // A periodic duty may come by in only one of the runs.
            Unit::Calls if matches!(owner, INTERNAL | NODE) => 64,
            Unit::Calls => 16,
        }
    }
}

fn compare(base: Shape) {
    let large = Shape {
        segment_batches: base.segment_batches * 10,
        ..base
    };
    let many = Shape {
        closed_segments: base.closed_segments * 10,
        ..base
    };
    let measure = |shape| simulate(async |cluster| cases::measure(cluster, shape).await);
    let runs = std::thread::scope(|scope| {
        let threads = [base, large, many].map(|shape| scope.spawn(move || measure(shape)));
        threads.map(|thread| thread.join().unwrap())
    });
    println!("base: {base:?}; each cell is base, large, many");
    println!(
        "{:50}{:>21}{:>21}{:>21}",
        "", "KiB read", "KiB written", "calls"
    );
    let mut failures = Vec::new();
    for (number, (case, may_grow, _)) in runs[0].iter().enumerate() {
        let costs = runs.each_ref().map(|run| &run[number].2);
        for owner in TOPICS.iter().map(|topic| topic.0).chain([INTERNAL, NODE]) {
            let (mut cells, mut remarks) = (String::new(), BTreeSet::new());
            for unit in [Unit::BytesRead, Unit::BytesWritten, Unit::Calls] {
                let parts = costs.map(|cost| {
                    let parts = cost.iter().filter(|(of, _)| (of.0, of.2) == (owner, unit));
                    BTreeMap::from_iter(parts.map(|(of, amount)| (of.1, *amount)))
                });
                let floor = may_grow.floor(owner, unit) * u64::from(base.partitions);
                let sum = |shape: usize, counts: &dyn Fn(Kind) -> bool| -> u64 {
                    let counted = parts[shape].iter().filter(|(kind, _)| counts(**kind));
                    counted.map(|(_, amount)| amount).sum()
                };
                for (shape, name) in ["base", "large", "many"].into_iter().enumerate() {
                    let scale = if unit == Unit::Calls { 1 } else { 1 << 10 };
                    cells += &format!("{:7}", sum(shape, &|_| true).div_ceil(scale));
                    let grows = |counts: &dyn Fn(Kind) -> bool| {
                        sum(shape, counts) > 2 * sum(0, counts).max(floor)
                    };
                    if grows(&|kind| !may_grow.allows((owner, kind, unit), name)) {
                        remarks.insert("FAILS".to_owned());
                        let (from, to) = (&parts[0], &parts[shape]);
                        let growth = format!("{unit:?} {from:?} -> {to:?}");
                        failures.push(format!("{case}, {owner}, {name}: {growth}"));
                    } else if grows(&|_| true) {
                        remarks.insert(format!("may grow: {may_grow:?}"));
                    }
                }
            }
            if !remarks.is_empty() || !matches!(owner, INTERNAL | NODE) {
                let remarks = Vec::from_iter(remarks).join(", ");
                println!("{case:36}{owner:14}{cells}  {remarks}");
            }
        }
    }
    assert!(failures.is_empty(), "costs grow:\n{}", failures.join("\n"));
}

#[test]
fn no_cost_grows_with_the_log() {
    compare(Shape {
        partitions: 1,
        closed_segments: 3,
        segment_batches: 8,
    });
}

#[test]
#[ignore = "takes minutes and 3 GB"]
fn long_no_cost_grows_with_the_log() {
    compare(Shape {
        partitions: 2,
        closed_segments: 4,
        segment_batches: 24,
    });
}

/// What was written since the last checkpoint is read again, and the segments of the other tests are shorter than that can be.
#[test]
fn a_start_after_a_kill_reads_only_the_end_of_a_long_segment() {
    const WRITTEN_MIB: usize = 46;
    const MAX_READ_MIB: u64 = 6;
    let read = simulate(async |mut cluster| {
        let mut log = Log::create(&cluster, TOPICS[0], 1, 128 << 20).await;
        let producer = logs::idempotent_producer(&cluster).await;
        for _ in 0..WRITTEN_MIB * 2 {
            log[0].produce(&cluster, producer, 128 << 10).await;
            // The commit point is saved by time, and a start applies what follows it.
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        cluster.kill(&NODES);
        cluster.meter.take();
        cluster.start(&NODES).await;
        log[0].produce(&cluster, producer, logs::SMALL).await;
        let costs = cluster.meter.take().into_iter();
        // The write-ahead log has a fixed size.
        let read = costs.filter(|(of, _)| of.0 != Place::Node && of.2 == Unit::BytesRead);
        read.map(|(_, bytes)| bytes).sum::<u64>() / NODES.len() as u64
    });
    println!("each node has read {} KiB of {WRITTEN_MIB} MiB", read >> 10);
    assert!(read <= MAX_READ_MIB << 20);
}
