//! Workloads W1 to W10 on Imprint and its last release, beside the machine's own limits. `docs/performance.md` has the method.
//! Imprint is the binary that `CLUSTER_TESTS_BIN` names. A full run needs Java, Maven and 30 GB under `TMPDIR`.

#![allow(
    clippy::disallowed_methods,
    reason = "figures of the real world need its clock"
)]

mod imprint;
mod kload;
mod pages;
mod plot;
mod report;
mod workloads;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use imprint_cluster_tests::apache_kafka::stdout_of;
use imprint_cluster_tests::{cluster, machine};

use imprint::Imprint;
use report::{Report, Subject};
use workloads::{Run, Workload};

/// A round is dropped if the disk's own speed changes by more than this factor during it.
const STEADY: f64 = 2.0;

#[derive(Parser)]
struct Args {
    /// Rounds of the throughput and latency workloads; the others run once
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Seconds measured for each figure, after one of warm-up
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Seconds between rounds, for disks that slow down under sustained writes
    #[arg(long, default_value_t = 60)]
    rest: u64,
    /// What to measure
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Subject::value_variants().to_vec())]
    systems: Vec<Subject>,
    /// Which workloads to run
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Workload::value_variants().to_vec())]
    only: Vec<Workload>,
    /// Write the plot of latency against throughput to this SVG file
    #[arg(long)]
    plot: Option<PathBuf>,
    /// Measure Imprint alone, then beside a warm Kafka with the same clients, and write docs/performance.md's tables, its
    /// plot and the README's figures
    #[arg(long, conflicts_with_all = ["systems", "only", "plot"])]
    write_docs: bool,
    /// Flags of kload for the comparison with Kafka, such as `-length 2s -warm-up 5m`
    #[arg(last = true, requires = "write_docs")]
    kload_flags: Vec<String>,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = Args::parse();
    if args.write_docs {
        args.only = [Workload::REPEATED, &[Workload::W6, Workload::W7]].concat();
        args.systems = vec![Subject::Imprint];
    }
    let mut report = Report::default();
    let runs = [Subject::Imprint, Subject::Released]
        .into_iter()
        .filter(|subject| args.systems.contains(subject))
        .map(|subject| Run::new(subject, prepare(subject), args.seconds));
    measure(runs.collect(), &args, &mut report);
    print!("{}", report.table());
    if args.write_docs {
        return pages::write(&report, args.rounds, &args.kload_flags);
    }
    args.plot
        .map_or(Ok(()), |path| plot::draw(&path, &report.curves))
}

fn prepare(subject: Subject) -> Imprint {
    Imprint::prepare(match subject {
        Subject::Released => released_binary().into(),
        _ => cluster::binary(),
    })
}

fn released_binary() -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/released-binary.sh");
    let path = stdout_of(Command::new(script).arg("--release"));
    path.trim().to_owned()
}

fn measure(mut runs: Vec<Run>, args: &Args, report: &mut Report) {
    let chosen = |phase: &[Workload]| -> Vec<Workload> {
        phase
            .iter()
            .copied()
            .filter(|workload| args.only.contains(workload))
            .collect()
    };
    let repeated = chosen(Workload::REPEATED);
    for run in &mut runs {
        report.add(run.start());
    }
    if !repeated.is_empty() {
        rounds(&mut runs, &repeated, args, report);
    }
    for mut run in runs {
        report.add(run.each(&chosen(Workload::WARM)));
        let (subject, fresh) = (run.subject, chosen(Workload::FRESH));
        drop(run);
        if !fresh.is_empty() {
            let mut run = Run::new(subject, prepare(subject), args.seconds);
            report.add(run.start());
            report.add(run.each(&fresh));
        }
    }
}

fn rounds(runs: &mut [Run], workloads: &[Workload], args: &Args, report: &mut Report) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for _ in 0..args.rounds {
        let (before, tcp) = (machine::disk(dir.path()), machine::tcp_mb_s());
        let mut round = Report::default();
        for &workload in workloads {
            for run in runs.iter_mut() {
                round.add(run.each(&[workload]));
            }
        }
        for run in runs.iter() {
            round.add_machine_limits(run.subject, before, tcp);
        }
        let after = machine::disk(dir.path());
        if before.is_like(&after, STEADY) {
            report.add(round);
        } else {
            println!(
                "A round of {} is dropped, as the disk changed from {before:?} to {after:?}.",
                runs[0].subject.title()
            );
        }
        runs.reverse();
        std::thread::sleep(Duration::from_secs(args.rest));
    }
}
