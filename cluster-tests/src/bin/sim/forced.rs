//! The named scenarios. Each forces one situation that random plans reach rarely, so that its planted bugs need no luck.
//!
//! They change only the workload, the settings and the faults. The product and the invariants are those of any other run.

use crate::plan::{Plan, expiry, forced as plans, order, repair};
use crate::scenario::{self, cuts::forced as cuts};
use crate::workload::kafka::group::Protocol;
use crate::workload::mirror::{changes, forced as scripts};
use crate::world::Rng;
use crate::{clones, mirror};

/// Its name, and what runs a seed.
type Scenario = (&'static str, fn(u64));

#[rustfmt::skip]
pub(crate) const SCENARIOS: [Scenario; 46] = [
    ("slow-election", |seed| run_plan(seed, plans::slow_election())),
    ("flipped-bits", |seed| run_plan(seed, plans::flipped_bits())),
    ("trimmed-while-down", |seed| run_plan(seed, plans::trimmed_while_down())),
    ("slow-uploads", |seed| run_plan(seed, plans::slow_uploads())),
    ("racing-commits", |seed| run_plan(seed, plans::racing_commits())),
    ("restarted-sequences", |seed| run_plan(seed, plans::restarted_sequences())),
    ("evicted-producer", |seed| run_plan(seed, plans::evicted_producer())),
    ("stalled-classic-member", |seed| run_plan(seed, plans::stalled_member(Protocol::Classic))),
    ("stalled-member", |seed| run_plan(seed, plans::stalled_member(Protocol::Consumer))),
    ("stray-batches", |seed| run_plan(seed, plans::stray_batches())),
    ("long-aborts", |seed| run_plan(seed, plans::long_aborts())),
    ("compressed-aborts", |seed| run_plan(seed, plans::compressed_aborts())),
    ("compacted-aborts", |seed| run_plan(seed, plans::compacted_aborts())),
    ("isolated-queue", |seed| run_plan(seed, plans::isolated_queue())),
    ("late-acceptances", |seed| run_plan(seed, order::late_acceptances())),
    ("stale-resets", |seed| run_plan(seed, order::stale_resets())),
    ("trimmed-keys", |seed| run_plan(seed, order::trimmed_keys())),
    ("sleeper-cannot-dial", |seed| run_plan(seed, plans::sleeper_cannot_dial())),
    ("hanging-disk", |seed| run_plan(seed, plans::hanging_disk(false))),
    ("hanging-purge", |seed| run_plan(seed, plans::hanging_disk(true))),
    ("black-hole", |seed| run_plan(seed, plans::black_hole())),
    ("idle-transfers", scenario::transfers::run),
    ("erasure", |seed| scenario::erasure::run(seed, false)),
    ("compacted-erasure", |seed| scenario::erasure::run(seed, true)),
    ("leader-without-followers", cuts::leader_without_followers),
    ("lost-candidate", cuts::lost_candidate),
    ("repaired-controller", |seed| scenario::expiry::run(seed, expiry::repaired_controller)),
    ("repaired-groups", |seed| scenario::expiry::run(seed, expiry::repaired_groups)),
    ("repaired-queues", |seed| scenario::expiry::run(seed, expiry::repaired_queues)),
    ("repaired-schemas", |seed| scenario::expiry::run(seed, expiry::repaired_schemas)),
    ("cut-off-retention", |seed| scenario::expiry::run(seed, expiry::cut_off_retention)),
    ("cut-off-compaction", |seed| scenario::expiry::run(seed, expiry::cut_off_compaction)),
    ("aged-headers", |seed| scenario::expiry::run(seed, expiry::aged_headers)),
    ("holes-before-zeros", |seed| scenario::repair::run(seed, repair::holes_before_zeros)),
    ("suspect-beside-new-volume", |seed| scenario::repair::run(seed, repair::suspect_beside_new_volume)),
    ("damaged-write-ahead-logs", |seed| scenario::repair::run(seed, repair::damaged_write_ahead_logs)),
    ("wrong-bucket", clones::read_from_wrong_bucket),
    ("missed-tombstone", |seed| mirror::run_script(seed, scripts::missed_tombstone)),
    ("deposed-copier", |seed| mirror::run_script(seed, scripts::deposed_copier)),
    ("truncated-source", |seed| mirror::run_script(seed, scripts::truncated_source)),
    ("source-elections", |seed| mirror::run_script(seed, scripts::source_elections)),
    ("lagging-mirror", |seed| mirror::run_script(seed, scripts::lagging_mirror)),
    ("promotion-with-backlog", |seed| mirror::run_script(seed, scripts::promotion_with_backlog)),
    ("busy-source", |seed| mirror::run_script(seed, scripts::busy_source)),
    ("source-stops-compacting", source_stops_compacting),
    ("young-source-segment", young_source_segment),
];

/// Returns only if every invariant has held.
pub(crate) fn run(name: &str, seed: u64) {
    let found = SCENARIOS.iter().find(|(known, _)| *known == name);
    found.expect("the command line has checked the name").1(seed);
}

fn run_plan(seed: u64, plan: Plan) {
    let rng = Rng::new(seed);
    let bucket_rng = rng.fork();
    scenario::run_plan(&plan, rng, &bucket_rng, None, false);
}

fn source_stops_compacting(seed: u64) {
    let configs = ["cleanup.policy=compact", "cleanup.policy=delete"];
    mirror::run_script(seed, |actor| {
        changes::run_with_configs(seed, actor, configs, 0)
    });
}

/// Later records keep the source's one segment from expiring, while the mirror has the earlier ones in a segment of their own.
fn young_source_segment(seed: u64) {
    mirror::run_script(seed, |actor| {
        changes::run_with_configs(seed, actor, ["retention.ms=12000"; 2], 11_000)
    });
}
