//! Storage and replication: the journal, the state log, Raft groups and the RPC between nodes.
//!
//! Each module uses only those before it: `seams`, `bucket`, `disk`, `datadir`, `meta`, `statelog`, `owner`, `journal`, `rpc`, `consensus`, `offline`.

#[doc(hidden)]
pub mod bucket;
pub mod causes;
pub mod consensus;
pub mod datadir;
pub mod disk;
#[doc(hidden)]
pub mod envelopes;
pub mod journal;
pub mod meta;
pub mod offline;
mod owner;
#[doc(hidden)]
pub mod panics;
#[doc(hidden)]
pub mod planted;
#[doc(hidden)]
pub mod ready;
pub mod rpc;
pub mod seams;
pub mod statelog;
#[doc(hidden)]
pub mod throttle;
#[doc(hidden)]
pub mod timers;

// Paths of earlier releases.
#[doc(hidden)]
pub use datadir::{expiry_time, identity, quarantine, version_mark};
#[doc(hidden)]
pub mod restored {
    pub use crate::datadir::restored::has_lost_meta;
    pub use crate::statelog::pass_over_terms;
}
