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

use imprint_node_core::{core, tasks};
use imprint_node_state::{
    access, backend, cluster_time, config, consumer_groups, controller, disk_space, failure,
    file_limit, formation, forward, logging, metrics, oidc, permits, queues, replicated, request,
    schema_codecs, schemas, support, tls, transactions, turns, version,
};
