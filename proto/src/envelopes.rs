//! This crate's envelope types, for the corpus. A test compares the list with the source.

use crate::batch::producer::ProducerRecord;
use crate::envelope::Kind;

#[inline]
pub fn all() -> Vec<Kind> {
    vec![
        Kind::of::<ProducerRecord>(),
        Kind::of::<crate::batch::marker::MarkerRecord>(),
        Kind::of::<crate::kafka::extra::KafkaExtra>(),
        Kind::of::<crate::batch::packed::PackedRecord>(),
    ]
}
