//! Clusters of real `imprint serve` processes.

#![allow(
    clippy::disallowed_methods,
    reason = "these tests use real sockets and clocks"
)]

mod access;
mod audit;
mod backup;
mod chaos;
mod cluster_settings;
mod connections;
mod disk_faults;
mod disk_full;
mod erasure;
mod fixtures;
mod give_up;
mod golden;
mod group_members;
mod groups;
mod idempotence;
mod kafka_clients;
mod kafka_transactions;
mod lost_majority;
mod lost_volume;
mod main_job;
mod membership;
#[cfg(target_os = "linux")]
mod memory;
mod mirror;
mod mistakes;
mod mixed_versions;
mod monitoring;
#[cfg(target_os = "linux")]
mod month;
mod network;
mod operations;
#[cfg(target_os = "linux")]
mod power_cuts;
mod producing;
mod queue_delays;
#[cfg(target_os = "linux")]
mod queue_memory;
mod queue_order;
mod queue_state;
mod reading;
mod recovered;
mod recreated;
mod refusals;
mod released;
mod restored;
mod retention;
mod schemas;
mod sick;
mod standby;
mod terms;
#[cfg(target_os = "linux")]
mod thread_pauses;
mod tiering;
mod tls;
mod tour;
mod transactions;
mod wide;
