//! The schema registry's state: the state machine of `@schemas`.
//!
//! ```text
//! subject ─▶ version ─▶ id ─▶ schema ─▶ references ─▶ other versions
//! ```
//!
//! Invariants:
//! * An id never has two schemas, also after a permanent deletion.
//! * A version exists for as long as a schema refers to it.
//! * Applying a command parses no schema, so an upgrade of a parser cannot split the replicas. `core::schemas` parses and checks at
//!   the leader, and its command holds only if the state is still the one that it saw.

mod apply;
mod command;
mod identity;
mod lookup;
mod machine;
mod refusal;
mod rules;
mod state;
#[cfg(test)]
mod tests;

pub use command::*;
pub use identity::Fingerprints;
pub(crate) use identity::has_ambiguous_indexes;
pub use lookup::{Source, no_subject};
pub use refusal::{Code, Refusal, VERSION_FACT};
pub use rules::{Level, READONLY, READWRITE, check_config, check_subject};
pub(crate) use rules::{format_name, format_of};
pub use state::{MAX_STATE_BYTES, SchemasState};
