//! Each invariant of the simulator catches a bug that is planted in the product.

use crate::{sim, text};

/// Which seed reaches a bug changes with the product's timing, so seeds are tried in turn.
fn assert_caught(bug: &str, invariant: &str, first_seed: u64, flags: &[&str]) {
    let sim = |args: &[&str]| sim(&[args, flags].concat());
    let caught = (first_seed..first_seed + 50)
        .map(|seed| seed.to_string())
        .find(|seed| {
            let report = text(&sim(&["--seed", seed, "--bug", bug]).stderr);
            report.starts_with(&format!("seed {seed}: {invariant} ("))
        });
    let seed = caught.unwrap_or_else(|| panic!("{invariant} never caught {bug}"));
    let control = sim(&["--seed", &seed]);
    assert!(
        control.status.success(),
        "without the bug: {}",
        text(&control.stderr)
    );
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn an_eviction_before_the_upload_is_caught() {
    assert_caught("evict-before-upload", "I20", 1, &[]);
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn a_sweep_of_a_pending_object_is_caught() {
    assert_caught("sweep-pending-object", "I20", 2, &[]);
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn a_copy_that_sweeps_without_proof_is_caught() {
    assert_caught("sweep-without-proof", "I27", 0, &["--clones"]);
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn an_object_that_is_called_missing_without_proof_is_caught() {
    assert_caught("missing-without-proof", "I27", 23, &["--clones"]);
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn each_invariant_of_a_mirror_catches_its_bugs() {
    for (bug, invariant, seed) in [
        ("mirror-ignores-aborts", "I28", 1),
        ("mirror-follows-every-trim", "I29", 7),
        ("mirror-skips-comparison", "I30", 7),
        ("mirror-never-suspect", "I31", 281),
        ("mirror-accepts-writes", "I32", 2),
        ("mirror-skips-sealing", "I32", 1),
        ("mirror-promoted-early", "I33", 7),
        ("checkpoint-ahead-of-records", "I34", 8),
        ("mirrored-offset-replaces-local", "I34", 2),
        ("mirror-matches-by-sequence", "I35", 1),
        ("deposed-leader-notes-gap", "I15", 29),
        ("mirror-keeps-stale-leader", "I15", 4),
    ] {
        assert_caught(bug, invariant, seed, &["--mirror"]);
    }
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn a_move_that_loses_records_is_caught() {
    for (bug, seed) in [
        ("mirror-counts-own-bytes", 6),
        ("mirror-ignores-policy-change", 12),
        ("mirror-keeps-deleted-offsets", 1),
    ] {
        assert_caught(bug, "I39", seed, &["--mirror", "--changes"]);
    }
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn each_invariant_of_the_schema_registry_catches_its_bug() {
    assert_caught("schema-id-reused", "I36", 4, &["--schemas"]);
    assert_caught("schema-checks-race", "I37", 1, &["--schemas"]);
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn a_write_that_fails_its_transaction_at_a_new_leader_is_caught() {
    assert_caught(
        "new-leader-skips-add",
        "I38",
        0,
        &["--lean", "--kafka", "--transactions"],
    );
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn a_quorum_that_does_not_serve_is_caught() {
    for (bug, seed) in [
        ("deposed-leader-is-named", 22),
        ("voters-await-first-entry", 12),
    ] {
        assert_caught(bug, "I43", seed, &["--lasting", "--cuts"]);
    }
}

/// These bugs need no bucket.
macro_rules! planted_bugs {
    (#[$attribute:meta] $($test:ident: $bug:literal by $invariant:literal from seed $seed:literal $(with $flag:literal)?,)+) => {$(
        #[test]
        #[$attribute]
        fn $test() {
            assert_caught($bug, $invariant, $seed, &["--lean", $($flag)?]);
        }
    )+};
}

planted_bugs! {
    /// Runs with every test run, as proof that the invariants are checked.
    an_acknowledgement_before_the_sync_is_caught: "ack-before-sync" by "I11" from seed 2,
    a_read_above_the_commit_point_is_caught: "serve-above-commit" by "I7" from seed 5,
    a_snapshot_without_producers_is_caught: "snapshot-without-producers" by "I10" from seed 1,
    a_superseding_aborted_record_is_caught: "aborted-supersedes" by "I17" from seed 2 with "--compaction",
    a_lost_dead_letter_is_caught: "archive-before-dead-letter" by "I25" from seed 2 with "--queues",
    a_member_dropped_by_a_failover_is_caught: "deposed-coordinator-drops-members" by "I38" from seed 0 with "--consumer-protocol",
    a_returned_replica_that_records_nothing_is_caught: "returned-replica-records-nothing" by "I44" from seed 0 with "--past",
    a_job_that_outlives_its_replica_is_caught: "work-outlives-replica" by "I45" from seed 0 with "--past",
}

planted_bugs! {
    #[ignore = "slow: the stage planted-bugs runs it"]
    an_unsynced_vote_is_caught: "vote-not-synced" by "I12" from seed 33,
    a_stale_linearizable_read_is_caught: "skip-read-index" by "I8" from seed 8,
    an_unverified_read_is_caught: "skip-checksum" by "I14" from seed 79 with "--flip-bit",
    a_trim_too_far_is_caught: "trim-too-far" by "I6" from seed 5,
    a_falling_committed_offset_is_caught: "commit-goes-back" by "I13" from seed 15,
    an_unproven_duplicate_is_caught: "old-sequence-is-duplicate" by "I1" from seed 89 with "--kafka",
    an_evicted_producer_that_skips_a_batch_is_caught: "forgotten-producer-starts-anywhere" by "I1" from seed 8 with "--kafka",
    a_false_truncation_is_caught: "epoch-ends-early" by "I9" from seed 4 with "--kafka",
    a_commit_from_an_old_generation_is_caught: "unfenced-commit" by "I13" from seed 16 with "--kafka",
    a_second_owner_is_caught: "unfenced-commit" by "I13" from seed 3 with "--consumer-protocol",
    an_unlisted_aborted_transaction_is_caught: "fetch-omits-earlier-aborts" by "I16" from seed 14 with "--kafka",
    a_transaction_torn_by_a_late_request_is_caught: "end-keeps-epoch" by "I16" from seed 0 with "--kafka",
    an_adoption_above_the_stable_offset_is_caught: "adopt-above-stable" by "I17" from seed 3 with "--compaction",
    an_early_tombstone_removal_is_caught: "tombstone-by-append-time" by "I18" from seed 0 with "--compaction",
    a_pass_from_the_newest_file_is_caught: "newest-file-first" by "I18" from seed 6 with "--compaction",
    a_read_from_a_stale_replica_is_caught: "stale-replica-serves" by "I18" from seed 1 with "--compaction",
    aborted_ranges_from_a_newer_manifest_are_caught: "aborted-from-newer-manifest" by "I18" from seed 3 with "--compaction",
    an_aborted_range_without_its_marker_is_caught: "range-outlives-marker" by "I18" from seed 2 with "--compaction",
    a_compressed_file_without_its_aborted_ranges_is_caught: "compression-drops-aborted" by "I18" from seed 2 with "--compaction",
    a_start_that_skips_history_entries_is_caught: "start-skips-history" by "I19" from seed 1 with "--compaction",
    a_snapshot_without_its_manifest_is_caught: "snapshot-without-manifest" by "I19" from seed 0 with "--compaction",
    a_commit_before_the_copy_is_caught: "commit-before-copy" by "I20" from seed 0 with "--compaction",
    a_promotion_without_the_files_is_caught: "promote-without-files" by "I20" from seed 1 with "--compaction",
    a_removed_last_marker_is_caught: "drop-last-marker" by "I21" from seed 6 with "--compaction",
    a_clean_end_that_stays_is_caught: "clean-end-stays" by "I21" from seed 1 with "--compaction",
    an_acceptance_before_its_commit_is_caught: "accept-before-commit" by "I23" from seed 7 with "--queues",
    an_acknowledgement_by_a_stranger_is_caught: "acknowledge-unheld" by "I24" from seed 3 with "--queues",
    sleep_under_a_leader_that_cannot_dial_is_caught: "sleep-hides-failed-dials" by "I26" from seed 239 with "--lasting",
    a_deposed_leader_that_waits_for_its_disk_is_caught: "deposed-leader-waits" by "I26" from seed 212 with "--lasting",
    a_link_that_passes_only_pings_is_caught: "small-pings-prove-link" by "I26" from seed 231 with "--lasting",
    a_shared_heartbeat_for_a_blocked_leader_is_caught: "blocked-leader-vouched-for" by "I26" from seed 230 with "--lasting",
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn an_unverified_transaction_and_a_read_above_the_stable_offset_are_caught() {
    let run = |seed: u64, more: &[&str]| {
        sim(&[
            &[
                "--lean",
                "--transactions",
                "--seed",
                seed.to_string().as_str(),
            ][..],
            more,
        ]
        .concat())
    };
    let is_caught = |seed, bug| text(&run(seed, &["--bug", bug]).stderr).contains(": I16 (");
    let caught = (6..50).find(|seed| {
        is_caught(*seed, "unverified-transaction") && is_caught(*seed, "serve-above-stable")
    });
    let control = run(caught.expect("I16 catches both"), &[]);
    assert!(
        control.status.success(),
        "without the bugs: {}",
        text(&control.stderr)
    );
}
