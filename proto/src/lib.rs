//! Imprint's wire formats and stored batch format.
//!
//! * [`batch`]: the one format in which messages are sent and stored, from the producer's builder through
//!   admission and stamping to the follower's check.
//! * [`envelope`](mod@envelope) and [`frame`]: messages between nodes, and their framing on a connection.
//! * [`kafka`]: Kafka's requests and record batches.
//! * [`packing`]: compression of a native batch, and expansion of a packed one.
//! * [`compaction`]: rewriting batches to the records that survive.
//! * [`v1`]: the generated gRPC contract with clients and operators.
//! * [`ids`] and [`limits`]: the positions and the bounds that all of the above share.
//!
//! Invariants: decoding never panics, whatever the input; nothing is allocated for a count or a length that exceeds the input; an
//! encoded value decodes to the same value.
//!
//! This crate must not depend on files, sockets, clocks or Raft.

pub mod address;
pub mod batch;
pub mod compaction;
pub mod envelope;
pub mod envelopes;
mod figure;
pub mod frame;
pub mod ids;
pub mod kafka;
pub mod limits;
pub mod pacing;
pub mod packing;
pub mod paging;
pub mod unary;
mod wire;
pub mod xxh3;

/// Generated gRPC messages, clients and servers of package `imprint.v1`.
pub mod v1 {
    tonic::include_proto!("imprint.v1");

    /// The encoded `FileDescriptorSet` of the package, for gRPC reflection.
    pub const FILE_DESCRIPTOR_SET: &[u8] =
        include_bytes!(concat!(env!("OUT_DIR"), "/imprint_v1.bin"));
}
