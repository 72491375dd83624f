//! Storage and replication: the journal, the state log, Raft groups and the RPC between nodes.
//!
//! Each module uses only those before it: `seams`, `bucket`, `disk`, `datadir`, `meta`, `statelog`, `owner`, `journal`, `rpc`, `consensus`, `offline`.

pub mod bucket;
pub mod causes;
pub mod consensus;
pub mod datadir;
pub mod disk;
pub mod envelopes;
pub mod journal;
pub mod meta;
pub mod offline;
mod owner;
pub mod panics;
pub mod planted;
pub mod ready;
pub mod rpc;
pub mod seams;
pub mod statelog;
pub mod throttle;
pub mod timers;
