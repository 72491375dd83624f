//! The `imprint` binary's commands. A node itself is in `imprint-node-server` and the crates below it.

pub mod audit;
pub mod cli;
pub mod envelopes;
