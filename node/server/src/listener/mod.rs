//! The client-facing servers, one module per protocol. `accept` admits their connections.
//!
//! A listener decodes a request, describes its caller, calls [`imprint_node_core::Core`] and encodes the result.

mod accept;
mod console;
mod evict;
pub mod grpc;
pub mod http;
pub(crate) mod kafka;
mod metered;
pub(crate) mod registry;
mod stalled;
