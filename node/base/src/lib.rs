//! What every layer of a node uses, and that knows no topic or state machine: settings, identities, limits, errors and outside services.

#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these comments are for those who change the crate"
)]

pub mod access;

pub mod clients;
pub mod config;
pub mod failure;
pub mod file_limit;
pub mod finding;
pub mod logging;
pub mod metrics;
pub mod object_stores;
pub mod oidc;
pub mod permits;
pub mod request;
pub mod support;
pub mod tls;
pub mod turns;
pub mod version;

pub use request::change;
