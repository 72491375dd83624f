//! Work that no client requests: the background loops, and the collection of gauges.
//!
//! Tasks use [`crate::core`]; the core never uses a task.

mod adoption;
pub(crate) mod collect;
pub(crate) mod compaction;
pub(crate) mod compression;
pub(crate) mod disk_monitor;
pub(crate) mod leadership;
pub(crate) mod membership;
mod patrol;
pub mod reconciler;
pub mod retention;
pub(crate) mod tiering;
pub mod version;
