//! Groups of real replicas: real files, real sockets on the loopback, real openraft.

mod cluster;
mod compression;
mod conformance;
mod durability;
mod foreign;
mod history_files;
mod lane;
mod leadership;
mod links;
mod lost_ends;
mod manifest;
mod pacing;
mod power;
mod producers;
mod refusals;
mod renewal;
mod repair;
mod replication;
mod replies;
mod slow_links;
mod snapshots;
mod states;
mod suspect;
mod terms;
mod tier;
mod trims;
