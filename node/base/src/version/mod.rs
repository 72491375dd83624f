//! The cluster's logical version and the features that it enables.
//!
//! The logical version is a number in the controller's state. A binary opens [`FIRST`] to [`LATEST`]. Anything
//! that an older binary could not read (a command, a record, a field that changes a meaning) is written only once its
//! feature is active. So binaries whose ranges overlap can share a cluster, and a rollback is possible until the
//! version advances.
//!
//! An upgrade is decided by `controller::version_step` and driven by `tasks::version`:
//!
//! 1. Every member is registered, alive, and reports in its pings that it supports the next version. The controller's
//!    leader then requests, in its own pings, the newest version that all support.
//! 2. Every node persists it ([`mark`]) before any data of that version can arrive, and reports that. From then on an
//!    older binary refuses to start there.
//! 3. When all have, one replicated command for each version up to that one activates it and its features.
//!
//! A new cluster takes the same steps from [`FIRST`], and its nodes are ready only after the last.
//!
//! Below [`SERVED_FROM`] a node only replays the controller's log and raises the version: it opens no partition, and refuses
//! clients and the peers that would keep it there. So only replicated apply asks for the features up to that version.
//!
//! A node that joins with an empty directory persists the active version before it receives any log entry.
//!
//! A node that lost its volume during an upgrade would block the version that lets it rejoin. So once an operator
//! requests the replacement, the version advances without it. A node with a lower `cluster.max_version` blocks the
//! upgrade for all.
//!
//! Supported versions are never part of the replicated state, since different binaries would then diverge. This module
//! knows no topics.

mod board;
mod features;
pub mod mark;

pub use board::{NodeVersions, VersionBoard};
pub use features::*;

/// The version of clusters that never said one, and the oldest that this binary opens.
pub const FIRST: u32 = imprint_raft::datadir::version_mark::FIRST;

/// The oldest version at which this binary serves clients.
pub const SERVED_FROM: u32 = 7;
