//! A node's listeners, its assembly, and the programs that run one.

#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these comments are for those who change the crate"
)]

pub mod dev;
mod dual_stack;
pub mod listener;
pub mod node;
pub mod serve;

use imprint_node_base::{
    access, clients, config, failure, file_limit, logging, metrics, oidc, permits, request,
    support, tls, turns, version,
};
use imprint_node_state::{
    backend, cluster_time, consumer_groups, controller, disk_space, formation, forward, queues,
    replicated, schema_codecs, schemas, transactions,
};
