//! Runs many seeds, each in a child process.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use crate::{Cli, Variant};

static TIME_IS_UP: AtomicBool = AtomicBool::new(false);

pub fn parse_range(text: &str) -> Result<Range<u64>, &'static str> {
    let parse = || match text.split_once("..")? {
        (from, "") => Some(from.parse().ok()?..u64::MAX),
        (from, to) => Some(from.parse().ok()?..to.parse().ok()?),
    };
    let range = parse().filter(|range| !range.is_empty());
    range.ok_or("expected FROM..TO with FROM below TO, or FROM..")
}

fn regressions() -> impl Iterator<Item = u64> {
    let lines = include_str!("regressions.txt").lines();
    lines
        .filter_map(|line| line.split_whitespace().next())
        .filter(|word| !word.starts_with('#'))
        .map(|seed| seed.parse().expect("a regression starts with its seed"))
}

pub fn run(cli: &Cli) -> ExitCode {
    if let Some(seconds) = cli.seconds {
        // The system clocks stand still in this binary, but sleeping works.
        thread::spawn(move || {
            thread::sleep(Duration::from_secs(seconds));
            TIME_IS_UP.store(true, Relaxed);
        });
    }
    let range = cli.seeds.clone().unwrap_or_default();
    let in_time = range.take_while(|_| !TIME_IS_UP.load(Relaxed));
    let seeds = Mutex::new(regressions().filter(|_| cli.regressions).chain(in_time));
    let next = || seeds.lock().next();
    let (passed, failed) = (AtomicU64::new(0), AtomicU64::new(0));
    let counts = Mutex::new(Counts::default());
    let job = || {
        while let Some(seed) = next() {
            match run_seed(seed, &cli.variant) {
                Ok(report) => {
                    counts.lock().add(&report);
                    passed.fetch_add(1, Relaxed)
                }
                Err(report) => {
                    println!("{}", report.trim_end());
                    failed.fetch_add(1, Relaxed)
                }
            };
        }
    };
    thread::scope(|scope| (0..cli.jobs).for_each(|_| drop(scope.spawn(job))));
    let (passed, failed) = (passed.into_inner(), failed.into_inner());
    for (what, (sum, without)) in counts.into_inner().0 {
        println!("{sum} {what}; none in {without} of {passed} seeds");
    }
    println!("{passed} passed, {failed} failed");
    ExitCode::from(u8::from(failed > 0 || passed == 0))
}

/// For each thing that seeds count: the sum, and how many seeds had none.
#[derive(Default)]
struct Counts(BTreeMap<String, (u64, u64)>);

impl Counts {
    fn add(&mut self, report: &str) {
        for (count, what) in report.lines().filter_map(|line| line.split_once(' ')) {
            if let Ok(count) = count.parse::<u64>() {
                let (sum, without) = self.0.entry(what.into()).or_default();
                *sum += count;
                *without += u64::from(count == 0);
            }
        }
    }
}

/// Returns the seed's counts. The error is the report to print.
fn run_seed(seed: u64, variant: &Variant) -> Result<String, String> {
    let output = std::env::current_exe().and_then(|program| {
        let mut command = Command::new(program);
        command.args(variant.arguments(seed));
        command.stdout(Stdio::null()).output()
    });
    let output = output.map_err(|error| format!("seed {seed}: did not start: {error}"))?;
    let report = String::from_utf8_lossy(&output.stderr);
    match output.status.code() {
        Some(0) => Ok(report.into_owned()),
        Some(1) => Err(report.into_owned()),
        _ => {
            let (status, replay) = (output.status, variant.replay_command(seed));
            Err(format!("seed {seed}: {status}\n{report}replay: {replay}"))
        }
    }
}
