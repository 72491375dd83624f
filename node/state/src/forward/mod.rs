//! Request forwarding: one internal RPC for every request that another node must serve.
//!
//! ```text
//! caller ─▶ service ─▶ route ─┬─▶ local handler
//!                             └─▶ Forwarded ─ peer ─▶ the same handler there
//! ```
//!
//! The envelope carries the operation, its body (a protobuf message of the public API or an envelope of [`ops`]), the
//! caller's listener name, the remaining time and the remaining hops. After [`crate::request::MAX_HOPS`], a node that cannot serve
//! returns `NOT_LEADER` with a leader hint.
//!
//! [`crate::failure::Failure`] decides whether a failed request may be retried: one that was never sent may; one
//! without a response may only if it is a read.

pub mod calls;
pub mod ops;
pub mod wire;

pub use wire::{ForwardReply, Forwarded, WireError};
