//! A node's request handling, independent of any protocol, and its background work.

#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these comments are for those who change the crate"
)]

pub mod core;
#[cfg(test)]
mod samples;
pub mod tasks;

use imprint_node_state::{
    access, backend, cluster_time, compaction, config, consumer_groups, controller, disk_space,
    failure, file_limit, formation, forward, metrics, object_stores, oidc, permits, queues,
    replicated, request, retention, schema_codecs, schemas, support, tiering, tls, transactions,
    turns, version,
};
