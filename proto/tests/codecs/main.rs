//! The batch, envelope and frame codecs.

#[path = "../common/mod.rs"]
mod common;

mod batch_build;
mod batch_producer;
mod batch_properties;
mod batch_rules;
mod batch_spans;
mod batch_stamped;
mod batch_vectors;
mod compaction;
mod envelope_declarations;
mod envelope_properties;
mod envelope_refusals;
mod envelope_vectors;
mod envelopes;
mod frame;
mod kafka_records;
mod packed;
mod shared_bytes;
