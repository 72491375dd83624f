//! Reads another cluster for a mirror: the clients for Kafka and Imprint, and what is done with their batches.
//!
//! ```text
//! SourceConfig ─▶ Source ─▶ Reader ─▶ Fetched ─┬▶ convert ─▶ batches to append
//!                                              └▶ Page ─▶ Comparison
//! ```
//!
//! Nothing here writes to a source, and nothing trusts its bytes. This crate is a part of the node and has no stable API. It must not
//! know the node's state, topics or replicas.

mod compare;
mod config;
mod convert;
mod fetched;
mod imprint;
mod kafka;
mod seams;
pub mod signed_offset;
mod source;

pub use compare::{Comparison, Difference, Page, Rules};
pub use config::{SourceConfig, SourceKind};
pub use convert::{Converted, MAX_GAP, Target, convert};
pub use fetched::{Fault, Fetched};
pub use imprint::permitted_checkpoint;
pub use kafka::{ClientCredentials, Token, TokenFetcher, TokenSource};
pub use seams::Seams;
pub use source::{
    Access, Configs, GroupOffset, GroupQuery, LogEnd, LogEnds, OpenTransaction, Pace, RECREATED,
    ReadError, Reader, Source, SourceError, SourceGroup, SourcePartition, SourceTopic, Survey,
    Wanted,
};
