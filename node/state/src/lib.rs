//! What a node knows, below request handling: the cluster's metadata, the replicated state machines, policies and settings.

#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these comments are for those who change the crate"
)]

// State machines and policies. Each layer uses only itself and those listed after it.
pub mod cluster_time;
pub mod compaction;
pub mod consumer_groups;
pub mod disk_space;
pub mod queues;
mod replay;
pub mod replicated;
pub mod retention;
pub mod schema_codecs;
pub mod schemas;
pub mod transactions;

// The cluster: its metadata, replicas, connections and outside services.
pub mod backend;
pub mod controller;
pub mod formation;
pub mod forward;
pub mod metrics;
pub mod oidc;
pub mod tiering;
pub mod tls;

// Settings, identities, limits and errors.
pub mod access;
pub mod config;
pub mod failure;
pub mod file_limit;
pub mod logging;
pub mod object_stores;
pub mod permits;
pub mod request;
pub mod support;
pub mod turns;
pub mod version;
