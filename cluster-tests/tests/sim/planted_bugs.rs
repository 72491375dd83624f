//! Each invariant of the simulator catches a bug that is planted in the product.

use std::ops::Range;

use crate::{sim, text};

/// For a bug that ordinary seeds reach often. Which ones do changes with the product's timing.
fn assert_caught(bug: &str, invariant: &str, first_seed: u64, flags: &[&str]) {
    assert_caught_within(bug, invariant, first_seed..first_seed + 50, flags);
}

/// Tries the seeds in turn. The first that catches the bug must pass without it.
fn assert_caught_within(bug: &str, invariant: &str, seeds: Range<u64>, flags: &[&str]) {
    let sim = |args: &[&str]| sim(&[args, flags].concat());
    let caught = seeds.map(|seed| seed.to_string()).find(|seed| {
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
fn a_copy_that_sweeps_without_proof_is_caught() {
    assert_caught("sweep-without-proof", "I27", 0, &["--clones"]);
}

#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn a_move_that_loses_records_is_caught() {
    assert_caught(
        "mirror-keeps-deleted-offsets",
        "I39",
        1,
        &["--mirror", "--changes"],
    );
}

/// The seed picks the trouble that each bug needs.
#[test]
#[ignore = "slow: the stage planted-bugs runs it"]
fn each_surprise_of_a_switch_is_caught() {
    for (bug, seed) in [
        ("mirror-trusts-high-watermark", 0),
        ("drilled-group-is-not-named", 3),
        ("group-moves-onto-halted-mirror", 4),
        ("full-disk-drops-unread", 6),
    ] {
        assert_caught_within(bug, "I39", seed..seed + 1, &["--mirror", "--changes"]);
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
fn each_way_in_which_a_give_up_costs_more_is_caught() {
    for (bug, invariant) in [
        ("coordinator-cut-is-unfenced", "I53"),
        ("controller-cut-is-unfenced", "I54"),
        ("schemas-cut-is-unfenced", "I54"),
        ("gap-leaves-transaction-open", "I53"),
        ("gap-omits-commit", "I53"),
        ("gap-ignores-history", "I16"),
        ("gap-aborts-recorded-commit", "I16"),
    ] {
        assert_caught_within(bug, invariant, 0..300, &["--crossed"]);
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
    a_checkpoint_before_its_segments_are_durable_is_caught: "checkpoint-skips-segments" by "I11" from seed 0,
    a_read_above_the_commit_point_is_caught: "serve-above-commit" by "I7" from seed 5,
    a_superseding_aborted_record_is_caught: "aborted-supersedes" by "I17" from seed 2 with "--compaction",
    a_member_dropped_by_a_failover_is_caught: "deposed-coordinator-drops-members" by "I38" from seed 0 with "--consumer-protocol",
    a_returned_replica_that_records_nothing_is_caught: "returned-replica-records-nothing" by "I44" from seed 0 with "--past",
    a_job_that_outlives_its_replica_is_caught: "work-outlives-replica" by "I45" from seed 0 with "--past",
}

planted_bugs! {
    #[ignore = "slow: the stage planted-bugs runs it"]
    a_stale_linearizable_read_is_caught: "skip-read-index" by "I8" from seed 8,
    a_trim_too_far_is_caught: "trim-too-far" by "I6" from seed 5,
    a_false_truncation_is_caught: "epoch-ends-early" by "I9" from seed 4 with "--kafka",
    a_transaction_torn_by_a_late_request_is_caught: "end-keeps-epoch" by "I16" from seed 0 with "--kafka",
    an_early_tombstone_removal_is_caught: "tombstone-by-append-time" by "I18" from seed 0 with "--compaction",
    a_pass_from_the_newest_file_is_caught: "newest-file-first" by "I18" from seed 6 with "--compaction",
    a_read_from_a_stale_replica_is_caught: "stale-replica-serves" by "I18" from seed 1 with "--compaction",
    an_aborted_range_without_its_marker_is_caught: "range-outlives-marker" by "I18" from seed 2 with "--compaction",
    a_start_that_skips_history_entries_is_caught: "start-skips-history" by "I19" from seed 1 with "--compaction",
    a_snapshot_without_its_manifest_is_caught: "snapshot-without-manifest" by "I19" from seed 0 with "--compaction",
    a_commit_before_the_copy_is_caught: "commit-before-copy" by "I20" from seed 0 with "--compaction",
    a_promotion_without_the_files_is_caught: "promote-without-files" by "I20" from seed 1 with "--compaction",
    a_clean_end_that_stays_is_caught: "clean-end-stays" by "I21" from seed 1 with "--compaction",
}

/// A scenario forces what each of these bugs needs, so most of its seeds catch it.
macro_rules! forced_bugs {
    (#[$attribute:meta] $($test:ident: $bug:literal by $invariant:literal in $scenario:literal,)+) => {$(
        #[test]
        #[$attribute]
        fn $test() {
            assert_caught_within($bug, $invariant, 0..10, &["--scenario", $scenario]);
        }
    )+};
}

forced_bugs! {
    /// Runs with every test run, as proof that the invariants are checked.
    a_snapshot_without_producers_is_caught: "snapshot-without-producers" by "I10" in "trimmed-while-down",
    a_lost_dead_letter_is_caught: "archive-before-dead-letter" by "I25" in "isolated-queue",
    a_claim_on_a_wrong_prediction_is_caught: "claim-trusts-prediction" by "I46" in "late-acceptances",
    an_election_without_the_last_copy_is_caught: "suspects-skip-absent-voter" by "I11" in "damaged-write-ahead-logs",
    a_deletion_by_an_old_setting_is_caught: "unconfirmed-retention" by "I48" in "cut-off-retention",
}

forced_bugs! {
    #[ignore = "slow: the stage planted-bugs runs it"]
    an_unsynced_vote_is_caught: "vote-not-synced" by "I12" in "slow-election",
    a_transfer_that_times_out_is_caught: "transfer-skips-heartbeat" by "I15" in "idle-transfers",
    an_unverified_read_is_caught: "skip-checksum" by "I14" in "flipped-bits",
    a_compaction_by_an_old_setting_is_caught: "unconfirmed-retention" by "I48" in "cut-off-compaction",
    a_deletion_by_a_damaged_header_is_caught: "unchecked-header" by "I48" in "aged-headers",
    a_repair_that_drops_trailing_zeros_is_caught: "repair-drops-trailing-zeros" by "I51" in "holes-before-zeros",
    a_replayed_state_that_is_published_is_caught: "state-goes-back" by "I50" in "repaired-controller",
    a_replayed_committed_offset_that_is_published_is_caught: "state-goes-back" by "I50" in "repaired-groups",
    a_replayed_queue_that_is_published_is_caught: "state-goes-back" by "I50" in "repaired-queues",
    a_replayed_schema_id_that_is_published_is_caught: "state-goes-back" by "I50" in "repaired-schemas",
    a_sweep_of_a_pending_object_is_caught: "sweep-pending-object" by "I20" in "slow-uploads",
    a_falling_committed_offset_is_caught: "commit-goes-back" by "I13" in "racing-commits",
    an_unproven_duplicate_is_caught: "old-sequence-is-duplicate" by "I1" in "restarted-sequences",
    an_evicted_producer_that_skips_a_batch_is_caught: "forgotten-producer-starts-anywhere" by "I1" in "evicted-producer",
    a_commit_from_an_old_generation_is_caught: "unfenced-commit" by "I13" in "stalled-classic-member",
    a_second_owner_is_caught: "unfenced-commit" by "I13" in "stalled-member",
    an_unverified_transaction_is_caught: "unverified-transaction" by "I16" in "stray-batches",
    a_read_above_the_stable_offset_is_caught: "serve-above-stable" by "I16" in "long-aborts",
    an_unlisted_aborted_transaction_is_caught: "fetch-omits-earlier-aborts" by "I16" in "long-aborts",
    a_compressed_file_without_its_aborted_ranges_is_caught: "compression-drops-aborted" by "I18" in "compressed-aborts",
    an_adoption_above_the_stable_offset_is_caught: "adopt-above-stable" by "I17" in "compacted-aborts",
    aborted_ranges_from_a_newer_manifest_are_caught: "aborted-from-newer-manifest" by "I18" in "compacted-aborts",
    a_removed_last_marker_is_caught: "drop-last-marker" by "I21" in "compacted-aborts",
    an_acceptance_before_its_commit_is_caught: "accept-before-commit" by "I23" in "isolated-queue",
    an_acknowledgement_by_a_stranger_is_caught: "acknowledge-unheld" by "I24" in "isolated-queue",
    a_claim_from_before_a_reset_is_caught: "claim-ignores-generation" by "I46" in "stale-resets",
    a_message_that_passes_an_unknown_key_is_caught: "unknown-key-blocks-nothing" by "I46" in "trimmed-keys",
    sleep_under_a_leader_that_cannot_dial_is_caught: "sleep-hides-failed-dials" by "I26" in "sleeper-cannot-dial",
    a_deposed_leader_that_waits_for_its_disk_is_caught: "deposed-leader-waits" by "I26" in "hanging-disk",
    a_shared_heartbeat_for_a_blocked_leader_is_caught: "blocked-leader-vouched-for" by "I26" in "hanging-purge",
    a_link_that_passes_only_pings_is_caught: "small-pings-prove-link" by "I26" in "black-hole",
    a_deposed_leader_in_metadata_is_caught: "deposed-leader-is-named" by "I43" in "leader-without-followers",
    voters_that_wait_for_a_dead_candidate_are_caught: "voters-await-first-entry" by "I43" in "lost-candidate",
    an_object_that_is_called_missing_without_proof_is_caught: "missing-without-proof" by "I27" in "wrong-bucket",
    a_mirror_that_is_never_suspect_is_caught: "mirror-never-suspect" by "I31" in "missed-tombstone",
    a_gap_noted_by_a_deposed_leader_is_caught: "deposed-leader-notes-gap" by "I15" in "deposed-copier",
    a_mirror_that_follows_every_trim_is_caught: "mirror-follows-every-trim" by "I29" in "deposed-copier",
    a_mirror_of_two_histories_is_caught: "mirror-skips-comparison" by "I30" in "truncated-source",
    a_mirror_that_keeps_a_stale_leader_is_caught: "mirror-keeps-stale-leader" by "I15" in "source-elections",
    a_checkpoint_ahead_of_its_records_is_caught: "checkpoint-ahead-of-records" by "I34" in "lagging-mirror",
    an_early_promotion_is_caught: "mirror-promoted-early" by "I33" in "promotion-with-backlog",
    a_mirror_with_aborted_records_is_caught: "mirror-ignores-aborts" by "I28" in "busy-source",
    a_write_to_a_mirror_is_caught: "mirror-accepts-writes" by "I32" in "busy-source",
    a_promotion_without_a_seal_is_caught: "mirror-skips-sealing" by "I32" in "busy-source",
    a_replaced_local_commit_is_caught: "mirrored-offset-replaces-local" by "I34" in "busy-source",
    a_write_taken_for_another_producers_retry_is_caught: "mirror-matches-by-sequence" by "I35" in "busy-source",
    a_mirror_that_keeps_its_old_policy_is_caught: "mirror-ignores-policy-change" by "I39" in "source-stops-compacting",
    a_move_that_expires_records_early_is_caught: "mirror-counts-own-bytes" by "I39" in "young-source-segment",
}
