//! The messages of forwarded operations.

use bytes::Bytes;
use imprint_proto::envelope;

envelope! {
    /// A query about one replica.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReplicaQuery: version 1, compat 0 {
        partition_id: u64,
        /// Digest up to this offset.
        upto: u64,
        /// Only the leader answers; a follower returns a leader hint.
        leader_only: bool,
        /// Asks for [`ReplicaDetails`] too. An older node neither sets nor honours this flag.
        #[since(1)]
        details: bool = false,
    }
}

envelope! {
    /// A request to a consumer group's coordinator.
    #[derive(Debug, Clone, PartialEq)]
    pub struct GroupCallRecord: version 0, compat 0 {
        /// The partition of `@groups` that stores the consumer group.
        partition: u32,
        method: u32,
        /// The method's request, a protobuf message of the public API.
        request: Bytes,
    }
}

envelope! {
    /// A request to resolve a position to an offset.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PlaceQuery: version 0, compat 0 {
        partition_id: u64,
        /// `imprint.v1.Position`.
        position: Bytes,
        /// The leader first confirms its leadership and high watermark with a quorum.
        confirm: bool,
    }
}

envelope! {
    /// A query about the batches between two batch boundaries.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ContentsQuery: version 0, compat 0 {
        partition_id: u64,
        from: u64,
        upto: u64,
    }
}

envelope! {
    /// A position's offset, with the log's start and high watermark.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct PlaceState: version 1, compat 0 {
        start: u64,
        commit: u64,
        offset: u64,
        /// The timestamp of the first committed message at or after `offset`, if any.
        stamp_us: Option<u64>,
        /// For a lag: that message begins the open transaction of this producer, at this offset.
        #[since(1)]
        open_transaction: Option<(u64, u64)> = None,
        /// For a lag: the offsets from `offset` to `start` were only markers.
        #[since(1)]
        is_past_markers: bool = false,
    }
}

envelope! {
    /// A replica's leader, offsets and size.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReplicaState: version 1, compat 0 {
        replica_id: u64,
        /// Node id; 0: none known.
        leader: u64,
        epoch: u64,
        start: u64,
        commit: u64,
        end: u64,
        synced: u64,
        bytes: u64,
        segments: u32,
        /// `None` if the query did not ask for details, or the node is too old to send them.
        #[since(1)]
        details: Option<ReplicaDetails> = None,
        /// The known damaged ranges. An older node neither sends nor shows them.
        #[since(1)]
        damaged: Vec<DamageWire> = Vec::new(),
    }
}

envelope! {
    /// Offsets of which a replica's bytes are bad or missing.
    #[derive(Debug, Clone, PartialEq)]
    pub struct DamageWire: version 0, compat 0 {
        from_offset: u64,
        to_offset: u64,
        found: String,
    }
}

envelope! {
    /// The retention state of a replica, which may take a disk read.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReplicaDetails: version 0, compat 0 {
        /// The timestamp of the first retained message.
        oldest_us: Option<u64>,
        /// Retention next deletes the offsets below this one; 0 if no deletion is planned.
        next_upto: u64,
        next_bytes: u64,
        next_due_us: Option<u64>,
        next_bytes_missing: Option<u64>,
        next_why_not: String,
    }
}
