//! The messages of forwarded operations.

pub use super::calls::released::Op;
use bytes::Bytes;
use imprint_proto::envelope;

envelope! {
    /// A question about one replica.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReplicaQuery: version 1, compat 0 {
        partition_id: u64,
        /// Digest up to this offset.
        upto: u64,
        /// Only the leader is to answer; another replica says who leads.
        leader_only: bool,
        /// Also what has to be looked up. False: an old node asks for none; one that is asked gives none.
        #[since(1)]
        details: bool = false,
    }
}

envelope! {
    /// A call about consumer groups.
    #[derive(Debug, Clone, PartialEq)]
    pub struct GroupCallRecord: version 0, compat 0 {
        /// The partition of the groups' topic that it is about.
        partition: u32,
        /// Which call.
        method: u32,
        /// Its request, a protobuf message of the public contract.
        request: Bytes,
    }
}

envelope! {
    /// A question about a position in a partition.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PlaceQuery: version 0, compat 0 {
        partition_id: u64,
        /// `imprint.v1.Position`.
        position: Bytes,
        /// The leader first makes sure that it is one, and knows what is committed.
        confirm: bool,
    }
}

envelope! {
    /// A question about the batches between two offsets at which batches begin.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ContentsQuery: version 0, compat 0 {
        partition_id: u64,
        from: u64,
        upto: u64,
    }
}

envelope! {
    /// Where a position lies.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PlaceState: version 0, compat 0 {
        start: u64,
        commit: u64,
        offset: u64,
        /// Stamp of the first message from there on; `None`: there is none that is committed.
        stamp_us: Option<u64>,
    }
}

envelope! {
    /// How one replica stands.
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
        /// Where they were asked for. `None`: not asked for, or of an old node; they are shown as not known.
        #[since(1)]
        details: Option<ReplicaDetails> = None,
        /// What is damaged there. Empty: nothing that is known of; an old node does not tell, and an old reader shows none.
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
    /// What of a replica has to be looked up.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReplicaDetails: version 0, compat 0 {
        /// Stamp of the first kept message.
        oldest_us: Option<u64>,
        /// What retention deletes next: the offsets below; 0: nothing.
        next_upto: u64,
        next_bytes: u64,
        next_due_us: Option<u64>,
        next_bytes_missing: Option<u64>,
        next_why_not: String,
    }
}
