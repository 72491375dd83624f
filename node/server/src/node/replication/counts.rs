//! The storage layer's counters, as name, help text and value.

use imprint_raft::{consensus::Groups, disk::Io};

/// The disk's counters, for the metrics page.
pub(in crate::node) fn disk_counts(io: &Io) -> Vec<(&'static str, &'static str, u64)> {
    let counts = io.watch.counts();
    vec![
        ("disk_syncs", "Syncs of files and directories", counts.syncs),
        (
            "disk_failures",
            "Failed disk modifications, including those out of space",
            counts.failures,
        ),
        (
            "disk_written_bytes",
            "Bytes written to files",
            counts.written_bytes,
        ),
        (
            "disk_read_bytes",
            "Bytes read from files",
            counts.read_bytes,
        ),
        (
            "disk_no_space",
            "Writes that failed for lack of disk space",
            io.space.hits(),
        ),
    ]
}

/// The counters of repair and scrub, for the metrics page.
pub(in crate::node) fn repair_counts(groups: &Groups) -> Vec<(&'static str, &'static str, u64)> {
    let counts = groups.repair_counts();
    vec![
        (
            "segments_repaired",
            "Damaged segments repaired from other replicas or from memory",
            counts.segments_repaired,
        ),
        (
            "repair_bytes_fetched",
            "Bytes fetched from other replicas for repairs",
            counts.bytes_fetched,
        ),
        ("repair_failures", "Failed repair attempts", counts.failures),
        (
            "segments_scrubbed",
            "Sealed segments verified by the scrub",
            counts.segments_scrubbed,
        ),
        (
            "scrub_bytes",
            "Bytes read by the scrub",
            counts.bytes_scrubbed,
        ),
        (
            "scrub_findings",
            "Segments that the scrub found damaged",
            counts.scrub_findings,
        ),
    ]
}
