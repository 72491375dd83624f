//! The ledger of `imprint audit`, which the cluster tests share.

pub use imprint_node::audit::Ledger;
