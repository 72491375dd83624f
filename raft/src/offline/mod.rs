//! The offline tools: inspect, check and repair the files of a stopped node, or a copy of them.
//!
//! They use the scanners, the recovery verdict and the repair code of a running node. They need no cluster and know no topics.
//!
//! * [`check`] reads a directory; [`kind`], [`segment`], [`statelog`] and [`small`] read one file. None of them writes.
//! * [`repair`] writes only what its plan says.
//! * Files may have any size: a reader holds one batch or one record.
//! * Damage is a value. An error means that the tool itself can't continue.

pub mod check;
mod completed;
mod expanded;
pub mod fields;
pub mod kind;
pub mod repair;
mod replica;

pub mod small;
pub mod statelog;

pub use fields::{Field, Fields};
pub use kind::{FileKind, recognise};
pub use replica::{replay, replay_committed};

/// Reads one segment file with the journal's scanner.
pub mod segment {
    pub use super::completed::open_completed;
    pub use super::expanded::expanded;
    pub use crate::journal::scan::reader::{Damage, Piece, SegmentReader, Start};
}
