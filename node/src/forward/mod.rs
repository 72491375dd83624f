//! One call between nodes for everything that a node doesn't own: `forward`.
//!
//! ```text
//! caller ─▶ service ─▶ route ─┬─▶ local handler
//!                             └─▶ ForwardRequest ─ peer ─▶ the same handler there
//! ```
//!
//! The envelope names an operation, carries its body (a protobuf message of the public contract or
//! an envelope of [`ops`]), the caller's listener name, the time left, and how many hops it may
//! still take. A node that can't serve says so with `NOT_LEADER` and a hint rather than forwarding
//! again, except once: hops are bounded by [`MAX_HOPS`].
//!
//! Whether a failed forward may be repeated is decided by [`crate::failure::Failure`]: a call that
//! surely never left this node may, one without an answer may not, unless it only reads.

pub mod ops;
pub(crate) mod wire;

pub use crate::request::{CallContext, MAX_HOPS};
pub use wire::{ForwardReply, ForwardRequest, WireError, encode_request};
