//! Kafka clients. They speak the wire protocol to the nodes' Kafka listeners, and react to each error code as real clients do.
//!
//! An error code that would stop a real client violates I22.

mod client;
pub mod consumer;
pub(super) mod crossed;
pub mod group;
pub mod probes;
pub mod producer;
mod sender;
pub mod share;
pub mod transactions;
mod transfers;
mod wire;

use std::fmt;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

pub(super) use client::Client;

use super::Actor;
use crate::check::Invariant::KafkaErrors;
use crate::history::violated;

fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

fn unexpected(actor: &Actor, request: impl fmt::Display, error: ResponseError) -> ! {
    violated!(KafkaErrors, "{actor} gets {error:?} for {request}")
}
