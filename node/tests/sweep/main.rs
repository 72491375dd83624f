//! Damage that no scrub has found changes no answer, and deletes nothing.
//!
//! One node has aged partitions of each kind. In turn, each field of their files is changed, and the node starts. Then each lookup
//! and each decision of retention must be as on the intact files, or fail. A failure must be reported as damage, unless it passes.

mod harms;
mod lookups;
mod node;
#[path = "../simulated/mod.rs"]
mod simulated;

use harms::Depth;
use lookups::{Order, Questions};
use node::{Files, Single, TOPICS};
use simulated::{Outside, with_paused_time};

/// Prints what is wrong, and returns the number of these findings. Stops once it has `enough`.
async fn sweep(depth: Depth, enough: usize) -> usize {
    let outside = Outside::new();
    let (files, groups) = node::aged_files(&outside).await;
    let node = Single::start(&outside, &files).await;
    let mut partitions = Vec::new();
    for (topic, group) in TOPICS.iter().zip(groups) {
        let questions = Questions::about(&node, topic.name, group).await;
        let intact = questions.ask(&node, Order::Forward).await;
        intact.assert_complete(topic.name);
        partitions.push((questions, intact, harms::to(&files, topic, group, depth)));
    }
    node.stop().await;

    let (mut findings, mut cases, mut failed) = (0, 0, 0);
    let rounds = partitions.iter().map(|(.., harms)| harms.len()).max();
    let rounds = rounds.unwrap_or(0);
    // Partitions are independent, so one start serves a case of each.
    for round in 0_usize..rounds {
        if round.is_multiple_of(50) {
            println!("round {round} of {rounds}");
        }
        let due = partitions.iter();
        let due = due.filter_map(|(ask, intact, harms)| Some((ask, intact, harms.get(round)?)));
        let mut damaged: Files = files.clone();
        due.clone().for_each(|(.., harm)| harm.apply(&mut damaged));
        let node = Single::start(&outside, &damaged).await;
        for (questions, intact, harm) in due {
            let answers = questions.ask(&node, harm.order).await;
            let mut wrong = answers.first_wrong(intact);
            if let Some(question) = answers.first_failed() {
                failed += 1;
                if !questions.is_reported_or_over(&node).await {
                    wrong.get_or_insert(format!("{question} fails, and no damage is reported"));
                }
            }
            if let Some(wrong) = wrong {
                println!("{harm}: {wrong}");
                findings += 1;
            }
            cases += 1;
        }
        node.stop().await;
        if findings >= enough {
            break;
        }
    }
    println!("{cases} cases, {failed} of them with errors");
    assert!(failed + findings > 0, "nothing was damaged");
    findings
}

fn assert_nothing_is_wrong(depth: Depth) {
    assert_eq!(with_paused_time(async || sweep(depth, 100).await), 0);
}

#[test]
fn damage_changes_no_answer() {
    assert_nothing_is_wrong(Depth::Sample);
}

#[test]
#[ignore = "takes minutes"]
fn long_damage_changes_no_answer() {
    assert_nothing_is_wrong(Depth::Full);
}

/// A planted bug affects the whole process, so this test runs itself in another.
#[test]
#[cfg(debug_assertions)]
fn the_sweep_catches_an_unchecked_header() {
    const IS_ALONE: &str = "SWEEP_PLANTS_BUG";
    if std::env::var_os(IS_ALONE).is_some() {
        assert!(imprint_raft::planted::Bug::UncheckedHeader.plant());
        return assert!(with_paused_time(async || sweep(Depth::Sample, 1).await) > 0);
    }
    let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
    let name = "the_sweep_catches_an_unchecked_header";
    alone.args(["--exact", name, "--nocapture"]);
    let output = alone.env(IS_ALONE, "1").output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        said.contains("base_timestamp Lower: deletion"),
        "{output:?}"
    );
}
