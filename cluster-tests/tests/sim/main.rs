//! The simulated cluster: the audit holds, one seed has one history, and a broken disk is noticed.

mod deliveries;
mod planted_bugs;

use std::process::{Command, Output};

fn sim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(args)
        .output()
        .expect("the simulator is built")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a seed, which must pass.
fn passing_history(args: &[&str]) -> String {
    let first = sim(args);
    let history = text(&first.stdout);
    assert!(first.status.success(), "{history}\n{}", text(&first.stderr));
    history
}

/// Runs a seed twice. It must pass, with one history.
fn repeatable_history(args: &[&str]) -> String {
    let history = passing_history(args);
    assert_eq!(
        history,
        text(&sim(args).stdout),
        "{args:?} has two histories"
    );
    history
}

#[test]
fn a_killed_leader_loses_nothing_and_the_same_seed_gives_the_same_history() {
    // Both have Kafka clients.
    for seed in ["8", "16"] {
        let history = repeatable_history(&["--seed", seed, "--lean"]);
        assert!(history.contains("kill n"), "{history}");
        assert!(history.contains("audit: "), "{history}");
    }
}

#[test]
fn a_default_seed_compacts_uploads_evicts_reads_the_bucket_and_sweeps() {
    let history = repeatable_history(&["--seed", "1"]);
    assert_counted(
        &history,
        &[
            " passes",
            " uploads",
            " evicted",
            " later reads",
            " deletes",
        ],
    );
}

#[test]
fn damaged_indexes_change_no_answer() {
    let history = repeatable_history(&["--seed", "1", "--damage-indexes", "--transactions"]);
    let harms = "Delete Truncate Flip Zero OlderCopy OtherSegment OtherPartition up: down:";
    let damage = String::from_iter(history.lines().filter(|line| line.contains("index damage")));
    for harm in harms.split(' ') {
        assert!(damage.contains(harm), "no {harm} in {damage}");
    }
}

#[test]
fn damage_on_every_replica_is_repaired_and_an_only_replica_keeps_its_other_batches() {
    let history = repeatable_history(&["--seed", "2", "--repair"]);
    assert_counted(
        &history,
        &[" hits on every replica", " gaps that an operator left"],
    );
}

#[test]
fn a_suspect_replica_and_a_new_volume_leave_no_raft_group_without_a_leader() {
    let run = sim(&["--seed", "0", "--scenario", "suspect-beside-new-volume"]);
    assert!(run.status.success(), "{}", text(&run.stderr));
    assert_counted(&text(&run.stdout), &[" exits that left suspect replicas"]);
}

#[test]
fn idle_partitions_move_promptly_to_a_restarted_node() {
    let run = sim(&["--seed", "0", "--scenario", "idle-transfers"]);
    assert!(run.status.success(), "{}", text(&run.stderr));
}

#[test]
fn keys_are_erased_under_faults_and_no_disk_keeps_their_values() {
    for history in [
        repeatable_history(&["--seed", "0", "--scenario", "erasure"]),
        passing_history(&["--seed", "0", "--scenario", "compacted-erasure"]),
    ] {
        assert_counted(&history, &[" erasures", " jobs", " values found before"]);
    }
}

#[test]
fn records_expire_while_settings_change_and_the_controller_is_repaired() {
    let history = repeatable_history(&["--seed", "8", "--expiry"]);
    assert_counted(
        &history,
        &[
            " deletions by retention",
            " repairs of the controller",
            " state machines past a snapshot",
        ],
    );
}

/// The first figure of each name in the audit is not zero.
fn assert_counted(history: &str, counters: &[&str]) {
    let audit = String::from_iter(history.lines().filter(|line| line.contains(" audit: ")));
    for counter in counters {
        let before = audit.split_once(counter).map(|(before, _)| before);
        assert!(
            before.is_some_and(|text| !text.ends_with(" 0")),
            "no{counter}: {audit}"
        );
    }
}

#[test]
fn a_queue_seed_redelivers_and_has_one_history() {
    let history = repeatable_history(&["--seed", "1", "--queues"]);
    assert_counted(&history, &[" accepted", " redeliveries"]);
}

#[test]
fn an_ordered_queue_is_reset_and_has_one_history() {
    let history = repeatable_history(&["--seed", "1", "--queues", "--order"]);
    assert!(history.contains(" is reset to "), "{history}");
    assert_counted(&history, &[" accepted", " redeliveries"]);
}

#[test]
fn an_ordered_queue_keeps_messages_and_finishes_them_after_a_retry() {
    let history = repeatable_history(&["--seed", "18", "--queues", "--order"]);
    assert!(history.contains(" kept messages are retried"), "{history}");
    assert_counted(&history, &[" accepted", " exhausted"]);
}

#[test]
fn a_seed_with_cut_links_serves_its_probes_and_has_one_history() {
    let history = repeatable_history(&["--seed", "1", "--lasting", "--cuts"]);
    assert!(history.contains("cut [(n"), "{history}");
}

#[test]
fn a_seed_with_a_past_and_pausing_jobs_has_one_history() {
    let history = repeatable_history(&["--seed", "0", "--lean", "--past"]);
    assert!(history.contains("loses its volume"), "{history}");
}

#[test]
fn a_scenario_has_one_history() {
    let history = repeatable_history(&["--seed", "0", "--scenario", "slow-election"]);
    assert!(history.contains("kill n"), "{history}");
}

#[test]
fn different_seeds_give_different_histories() {
    let one = sim(&["--seed", "11", "--lean"]);
    let two = sim(&["--seed", "12", "--lean"]);
    assert_ne!(text(&one.stdout), text(&two.stdout));
}

#[test]
fn a_disk_that_lies_about_its_syncs_is_noticed() {
    let run = sim(&["--seed", "2", "--lean", "--break-sync"]);
    assert!(!run.status.success(), "the audit held on a lying disk");
    let report = text(&run.stderr);
    assert!(report.contains("but no majority has synced it"), "{report}");
}

/// In this seed both search for a producer id at the same time.
#[test]
fn two_transactional_ids_start_at_once_on_one_node() {
    let run = sim(&["--seed", "400261", "--lasting"]);
    assert!(run.status.success(), "{}", text(&run.stderr));
}

/// In these seeds a queue's coordinator, and the partition of a commit, lose their quorum.
#[test]
fn workers_and_group_members_get_retriable_errors_without_a_quorum() {
    for seed in ["8151", "8169"] {
        let run = sim(&["--seed", seed, "--lasting", "--cuts"]);
        assert!(run.status.success(), "{}", text(&run.stderr));
    }
}

/// In this seed the partitions of the groups' topic get their first records just after the promotion.
#[test]
#[ignore = "slow"]
fn long_a_promoted_topic_on_small_disks_is_written_on_after_its_leader_restarts() {
    let run = sim(&["--seed", "181", "--mirror", "--changes"]);
    assert!(run.status.success(), "{}", text(&run.stderr));
}

#[test]
fn the_runner_counts_failures_and_prints_commands_that_replay_them() {
    let run = sim(&["--seeds", "4..6", "--jobs", "2", "--break-sync"]);
    let report = text(&run.stdout);
    assert_eq!(run.status.code(), Some(1));
    assert!(report.ends_with("\n0 passed, 2 failed\n"), "{report}");
    let replay = report
        .lines()
        .find(|line| line.starts_with("replay: cargo run "));
    let (_, arguments) = replay
        .and_then(|line| line.split_once(" -- "))
        .expect("a replay command");
    let again = sim(&arguments.split(' ').collect::<Vec<_>>());
    assert_eq!(again.status.code(), Some(1));
    assert!(report.starts_with(&text(&again.stderr)), "{report}");
}

#[test]
fn a_time_budget_ends_an_open_range() {
    let run = sim(&["--seeds", "2..", "--seconds", "1", "--lean"]);
    let report = text(&run.stdout);
    assert!(
        run.status.success() && report.ends_with(" passed, 0 failed\n"),
        "{report}"
    );
}

#[test]
fn bad_arguments_are_refused() {
    for arguments in [
        &[][..],
        &["--seeds", "5..5"],
        &["--seeds", "1..2", "--jobs", "0"],
        &["--seed", "1", "--bug", "none"],
        &["--seed", "1", "--scenario", "none"],
        &["--seed", "1", "--scenario", "slow-election", "--kafka"],
    ] {
        assert_eq!(sim(arguments).status.code(), Some(2), "{arguments:?}");
    }
}
