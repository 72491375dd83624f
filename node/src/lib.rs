//! The Imprint node: everything between a client's request and the replicated log.
//!
//! A request arrives at a [`listener`]. The [`core`] validates it and either serves it from a local replica or forwards it to the node
//! that can ([`forward`]). The cluster's metadata (nodes, topics, partitions, replicas) is the applied state of the [`controller`].
//! Background [`tasks`] open and remove replicas to match it, and apply retention. [`node::Node`] assembles these, in the same way
//! for `serve`, `dev` and a simulation; nothing here is global.
//!
//! Request handling knows no file format, openraft type or internal frame: those are behind [`backend`].

mod access;
pub mod audit;
pub mod backend;
pub mod cli;
mod cluster_time;
mod compaction;
pub mod config;
pub mod consumer_groups;
mod contexts;
pub mod controller;
pub mod core;
pub mod dev;
pub mod disk_space;
#[doc(hidden)]
pub mod envelopes;
mod escape;
pub mod failure;
pub mod file_limit;
pub mod formation;
pub mod forward;
mod http_client;
mod link_view;
pub mod listener;
mod logging;
pub mod metrics;
pub mod node;
mod object_stores;
mod oidc;
mod panic_exit;
mod pattern;
pub mod permits;
mod private_file;
mod queues;
mod replicated;
pub mod request;
mod request_context;
pub mod retention;
mod runtime;
mod scalars;
mod schema_codecs;
mod schemas;
pub mod serve;
pub mod tasks;
mod text_file;
mod tiering;
mod tls;
mod transactions;
mod units;
pub mod version;

// Former paths.
#[doc(hidden)]
pub use self::{
    consumer_groups as groups, disk_space as room,
    listener::{grpc, http},
    tasks::reconciler,
};
