//! Apache Kafka as the oracle.
//!
//! A seed selects a scenario and its random choices. The scenario runs once against Kafka and once against Imprint, and each run
//! records its responses. Every field in which the two recordings differ must match a pattern in `differences.toml`, from which
//! the manual's list is generated.
//!
//! Kafka has races of its own. For example, it answers a ShareFetch before it frees the partition, which the next one then skips. So
//! after an unlisted difference Kafka runs the seed once more, and that recording counts. Imprint never gets a second run.
//!
//! `ORACLE_SEEDS=17..18` selects seeds, and `ORACLE_SCENARIO=Groups` those of one scenario among them. `ORACLE_TRANSCRIPTS=DIR`
//! keeps both recordings of each seed that fails.

mod admin;
mod apache;
mod configs;
mod consumers;
mod differences;
mod groups;
mod log;
mod operating;
mod producers;
mod requests;
mod rights;
mod share_fetch;
mod side;
mod system;
mod transactions;
mod tree;
mod users;

use differences::{Table, Verdicts};
use futures_util::{FutureExt, future::join_all};
use side::{Side, Step};
use std::{
    cell::RefCell,
    ops::Range,
    panic::AssertUnwindSafe,
    path::Path,
    time::{Duration, Instant},
};
use system::System;

/// Seeds that run at a time. Each worker has a user of its own.
const WORKERS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Scenario {
    Log,
    LeaderChanges,
    Groups,
    Transactions,
    Admin,
    Operating,
    Rights,
    Consumers,
    ShareFetch,
}

impl Scenario {
    fn of(seed: u64) -> Self {
        use Scenario::*;
        let all = [
            Log,
            LeaderChanges,
            Groups,
            Transactions,
            Admin,
            Operating,
            Rights,
            Consumers,
        ];
        match seed % 16 {
            // LeaderChanges does all that Log does.
            8 => ShareFetch,
            _ => all[seed as usize % all.len()],
        }
    }

    async fn run(self, side: &mut Side<'_>) {
        match self {
            Self::Log => Box::pin(log::run(side, 1)).await,
            Self::LeaderChanges => Box::pin(log::run(side, 2)).await,
            Self::Groups => Box::pin(groups::run(side)).await,
            Self::Consumers => Box::pin(consumers::run(side)).await,
            Self::ShareFetch => Box::pin(share_fetch::run(side)).await,
            Self::Transactions => Box::pin(transactions::run(side)).await,
            Self::Admin => Box::pin(admin::run(side)).await,
            Self::Operating => Box::pin(operating::run(side)).await,
            Self::Rights => Box::pin(rights::run(side)).await,
        }
        side.delete_topics().await;
    }
}

/// The steps, and whether the scenario came to its end.
async fn record(system: &System, label: &str, seed: u64, worker: usize) -> (Vec<Step>, bool) {
    let mut side = Side::new(system, label, seed, worker);
    let run = AssertUnwindSafe(Scenario::of(seed).run(&mut side));
    let finished = run.catch_unwind().await.is_ok();
    (side.steps, finished)
}

fn keep_transcript(seed: u64, system: &str, steps: &[Step]) {
    if let Some(dir) = std::env::var_os("ORACLE_TRANSCRIPTS") {
        let text: Vec<String> = steps.iter().map(Step::to_string).collect();
        let path = Path::new(&dir).join(format!("{seed}.{system}"));
        std::fs::write(path, text.join("\n")).expect("a writable directory");
    }
}

fn chosen_seeds() -> Option<Range<u64>> {
    let text = std::env::var("ORACLE_SEEDS").ok()?;
    let (first, end) = text.split_once("..").expect("ORACLE_SEEDS is FIRST..END");
    Some(first.parse().expect("a first seed")..end.parse().expect("an end"))
}

/// Starts no seed after `limit`.
async fn compare(seeds: Range<u64>, limit: Duration) -> Verdicts {
    let brokers = apache::Brokers::start();
    let (single, _node) = System::imprint(1).await;
    let (pair, _nodes) = System::imprint(2).await;
    let kafka = System::kafka(&brokers).await;
    let only = std::env::var("ORACLE_SCENARIO").ok();
    let is_chosen = |name: String| only.as_ref().is_none_or(|only| *only == name);
    let seeds = seeds.filter(|seed| is_chosen(format!("{:?}", Scenario::of(*seed))));
    let (seeds, began) = (RefCell::new(seeds), Instant::now());
    let mixed = || single.mixed_partitions.get() + pair.mixed_partitions.get();
    let next = || {
        seeds
            .borrow_mut()
            .next()
            .filter(|_| began.elapsed() < limit || mixed() == 0)
    };
    let verdicts = RefCell::new(Verdicts::default());
    join_all((0..WORKERS).map(async |worker| {
        while let Some(seed) = next() {
            let imprint = match Scenario::of(seed) {
                Scenario::LeaderChanges | Scenario::Operating => &pair,
                _ => &single,
            };
            let ((mut expected, mut kafka_finished), (actual, finished)) = tokio::join!(
                record(&kafka, "seed", seed, worker),
                record(imprint, "seed", seed, worker)
            );
            let (table, mut first) = (Table::load(), Verdicts::default());
            if !first.judge(&table, seed, &expected, &actual, kafka_finished && finished) {
                first.print_unlisted("ASKING KAFKA AGAIN");
                (expected, kafka_finished) = record(&kafka, "redo", seed, worker).await;
            }
            let mut verdicts = verdicts.borrow_mut();
            if !verdicts.judge(&table, seed, &expected, &actual, kafka_finished && finished) {
                keep_transcript(seed, "kafka", &expected);
                keep_transcript(seed, "imprint", &actual);
            }
        }
    }))
    .await;
    let verdicts = verdicts.into_inner();
    verdicts.assert_clean();
    let mixed = mixed();
    println!("{mixed} partitions had plain batches and packed ones of every codec");
    assert!(mixed > 0 || chosen_seeds().is_some());
    verdicts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Apache Kafka"]
async fn half_a_minute_of_seeds_differ_from_kafka_only_as_listed() {
    match chosen_seeds() {
        Some(seeds) => compare(seeds, Duration::MAX).await,
        None => compare(0..500, Duration::from_secs(30)).await,
    };
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs Apache Kafka"]
async fn long_500_seeds_show_every_listed_difference_and_no_other() {
    let verdicts = compare(0..500, Duration::MAX).await;
    let table = Table::load();
    let unused = verdicts.unused(&table);
    assert!(unused.is_empty(), "no longer different: {unused:#?}");
}
