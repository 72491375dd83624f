//! The one table of method ids.
//!
//! Ids are pinned: never reused, never derived from a type's name. New ones begin at 41. A method is added by a new line, and a server that
//! doesn't list it answers 404, which is how an older node says that it can't take part.

/// First call on each connection: who is calling.
pub const HELLO: u32 = 1;
/// Liveness of a pair of nodes.
pub const PING: u32 = 2;
/// Raft: entries from a leader, or its heartbeat.
pub const APPEND_ENTRIES: u32 = 10;
/// Raft: request for a vote.
pub const VOTE: u32 = 11;
/// Raft: would you vote for me?
pub const PRE_VOTE: u32 = 12;
/// Raft: a whole snapshot.
pub const SNAPSHOT: u32 = 13;
/// Raft: hand-over of leadership.
pub const TRANSFER_LEADER: u32 = 14;
/// Puts idle groups to sleep.
pub const QUIESCE: u32 = 15;
/// Which groups a node has open.
pub const GROUP_STATE: u32 = 16;
/// Formation: who are you, and which cluster do you belong to?
pub const FORM: u32 = 20;
/// A client's request, passed on to the node that can serve it.
pub const FORWARD: u32 = 30;
/// Batches of a log, for a replica that can't read its own.
pub const READ_LOG: u32 = 34;
/// Digests of the sealed segments that a replica has checked.
pub const SEGMENT_DIGESTS: u32 = 35;
/// Where a leader's log begins, for a replica whose whole log is below.
pub const READ_CUT: u32 = 36;
/// A replica's history manifest, and the files that it lacks.
pub const HISTORY_STATE: u32 = 37;
/// A byte range of a history file.
pub const READ_FILE: u32 = 38;
/// One heartbeat for many groups.
pub(crate) const HEARTBEATS: u32 = 39;
/// A call for a node that the caller has no link to.
pub(crate) const RELAY: u32 = 40;
/// What a replica holds in a range that was given up.
pub(crate) const COMPARE_GAP: u32 = 41;

/// Every method with its name in logs and metrics, in order of id.
pub(crate) const ALL: [(u32, &str); 19] = [
    (HELLO, "hello"),
    (PING, "ping"),
    (APPEND_ENTRIES, "append_entries"),
    (VOTE, "vote"),
    (PRE_VOTE, "pre_vote"),
    (SNAPSHOT, "snapshot"),
    (TRANSFER_LEADER, "transfer_leader"),
    (QUIESCE, "quiesce"),
    (GROUP_STATE, "group_state"),
    (FORM, "form"),
    (FORWARD, "forward"),
    (READ_LOG, "read_log"),
    (SEGMENT_DIGESTS, "segment_digests"),
    (READ_CUT, "read_cut"),
    (HISTORY_STATE, "history_state"),
    (READ_FILE, "read_file"),
    (HEARTBEATS, "heartbeats"),
    (RELAY, "relay"),
    (COMPARE_GAP, "compare_gap"),
];

/// The methods whose requests may be worth compressing: those that carry batches between replicas. Asked for only where the
/// cluster's setting says so, and done only to payloads that are large enough and become smaller.
pub const COMPRESSIBLE: [u32; 2] = [APPEND_ENTRIES, SNAPSHOT];

/// The method's position among all methods in order of id, if it is known.
pub fn row(method: u32) -> Option<usize> {
    ALL.binary_search_by_key(&method, |(id, _)| *id).ok()
}

/// The method's name in logs and metrics.
pub fn name(method: u32) -> &'static str {
    row(method).map_or("unknown", |row| ALL[row].1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_pinned_and_in_order() {
        let ids: Vec<u32> = ALL.iter().map(|(id, _)| *id).collect();
        assert_eq!(
            ids,
            [
                1, 2, 10, 11, 12, 13, 14, 15, 16, 20, 30, 34, 35, 36, 37, 38, 39, 40, 41
            ]
        );
    }

    #[test]
    fn an_id_outside_of_the_table_has_no_row() {
        assert_eq!(row(3), None);
        assert_eq!(name(3), "unknown");
        assert_eq!(name(READ_LOG), "read_log");
    }
}
