//! The Imprint node: everything between a client's request and the replicated log.
//!
//! A request arrives at a [`listener`]. The [`core`] validates it and either serves it from a local replica or forwards it to the node
//! that can ([`forward`]). The cluster's metadata (nodes, topics, partitions, replicas) is the applied state of the [`controller`].
//! Background [`tasks`] open and remove replicas to match it, and apply retention. [`node::Node`] assembles these, in the same way
//! for `serve`, `dev` and a simulation; nothing here is global.
//!
//! Request handling knows no file format, openraft type or internal frame: those are behind [`backend`].
//!
//! A future's code is generated in the crate that polls it. In release builds the functions that start the largest futures are
//! `inline`, which leaves that work to the binary, and keeps this crate's build within the README's memory.

// The programs, and the assembly of a node. Each layer uses only itself and those listed after it.
pub mod audit;
pub mod cli;
pub mod dev;
#[doc(hidden)]
pub mod envelopes;
pub mod node;
pub mod serve;

// Listeners and background work.
pub mod listener;
pub mod tasks;

// Request handling.
pub mod core;

// State machines and policies.
mod cluster_time;
mod compaction;
pub mod consumer_groups;
pub mod disk_space;
mod queues;
mod replicated;
pub mod retention;
mod schema_codecs;
mod schemas;
mod transactions;

// The cluster: its metadata, replicas, connections and outside services.
pub mod backend;
pub mod controller;
pub mod formation;
pub mod forward;
pub mod metrics;
mod oidc;
mod tiering;
mod tls;

// Settings, identities, limits and errors.
mod access;
pub mod config;
pub mod failure;
pub mod file_limit;
mod logging;
mod object_stores;
pub mod permits;
pub mod request;
mod support;
mod turns;
pub mod version;

// Former paths.
#[doc(hidden)]
pub use self::{
    consumer_groups as groups, disk_space as room,
    listener::{grpc, http},
    tasks::reconciler,
};
