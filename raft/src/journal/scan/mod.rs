//! Reads segment files and reports what is in them. Callers decide what that means.
//!
//! [`reader`] is the scanner: it verifies one batch at a time and finds the next valid one after corrupt bytes. Two summaries
//! are built on it: [`valid_prefix`] describes a segment's valid prefix, and [`survey`] lists all its valid and corrupt ranges.

pub(crate) mod reader;
pub(crate) mod survey;
pub(crate) mod valid_prefix;
