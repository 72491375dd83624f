//! What a node knows, below request handling: the cluster's metadata, the replicated state machines and policies.

#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these comments are for those who change the crate"
)]

// State machines and policies. Each layer uses only itself and those listed after it.
pub mod cluster_time;
pub mod compaction;
pub mod consumer_groups;
pub mod disk_space;
pub mod progress;
pub mod queues;
mod replay;
pub mod replicated;
pub mod retention;
pub mod schema_codecs;
pub mod schemas;
pub mod transactions;

// The cluster: its metadata, replicas, formation and bucket.
pub mod backend;
pub mod controller;
pub mod formation;
pub mod forward;
pub mod tiering;

use imprint_node_base::{
    access, config, failure, metrics, object_stores, request, support, turns, version,
};
