//! Verdicts and totals, from the replies to gRPC calls. The console and the command line only present them.
//!
//! They need no state of a node, so the command line gets the same answers from nodes of an earlier release, as during an upgrade.

pub mod group;
pub mod health;
pub mod queue;
pub mod standstill;
