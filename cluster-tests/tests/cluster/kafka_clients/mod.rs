//! Real Kafka clients and tools against a cluster. `scripts/kafka-clients.sh` installs them.

mod access_tools;
mod codecs;
mod compaction;
mod configs;
mod consumer_protocol;
mod coordinator_kills;
mod copiers;
mod cut_off;
mod epochs;
mod failover;
mod flink;
mod iceberg;
mod idempotence;
mod json_copy;
mod lifecycle;
pub mod mirror;
mod operator_tools;
mod round_trip;
mod schemas;
mod secured;
mod share_consumer;
pub mod sizes;
mod sso;
pub mod support;
mod tools;
mod transactions;
mod two_replicas;
