//! Detects and records corruption while a journal is open.
//!
//! Batch checksums catch changed bytes. A [`digest`] of each sealed segment catches valid batches that don't belong there.
//! [`check`] verifies both, [`damage`] records the corrupt ranges, and [`unverified`] tracks segments that have no digest yet.
//! [`failed`] tracks the checks that could not run.

pub(crate) mod check;
pub(crate) mod damage;
pub(crate) mod digest;
mod failed;
pub(crate) mod hash;
pub(super) mod sealing;
pub(crate) mod unverified;
