//! Nodes in this process, called over real sockets.

#![allow(
    clippy::disallowed_methods,
    reason = "these tests use real sockets and clocks"
)]

mod access;
mod cluster;
mod console;
mod deadlines;
mod doubts;
mod history;
mod kafka;
mod layering;
mod names;
mod nodes;
mod outside_services;
mod queues;
mod readiness;
mod registry;
mod registry_identity;
mod round_trips;
mod rust_client;
mod stock_clients;
mod streams;
mod tenants;
mod time;
mod transactions;
