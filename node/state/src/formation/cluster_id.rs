//! Makes cluster ids, and spells them for Kafka clients.
//!
//! Clients store the spelling, so it must never change. Releases before the feature `kafka-parity` use hex, and Kafka uses base64.
//! The id itself says which applies, so every node agrees from its first answer, whatever the logical version is by then.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use imprint_raft::seams::Entropy;

/// Ends an id that is spelled in base64. One in 2^32 of the wholly random ids does too.
const BASE64_TAG: [u8; 4] = [0x9b, 0x64, 0x1d, 0x06];
const TAG_AT: usize = 16 - BASE64_TAG.len();

pub(super) fn generate(entropy: &dyn Entropy) -> [u8; 16] {
    let mut id = [0; 16];
    entropy.fill(&mut id);
    // A leading dash would look like an option to Kafka's tools.
    id[0] >>= 1;
    id[TAG_AT..].copy_from_slice(&BASE64_TAG);
    id
}

/// The id after a forced recovery. It keeps the first half, which marks the sidecar files.
pub fn renew(entropy: &dyn Entropy, mut id: [u8; 16]) -> [u8; 16] {
    let end = if id.ends_with(&BASE64_TAG) {
        TAG_AT
    } else {
        id.len()
    };
    entropy.fill(&mut id[8..end]);
    id
}

/// Whether two ids are equal, or differ only through forced recoveries.
pub(super) fn have_one_origin(one: [u8; 16], other: [u8; 16]) -> bool {
    one[..8] == other[..8]
}

pub fn for_kafka(id: [u8; 16]) -> String {
    match id.ends_with(&BASE64_TAG) {
        true => URL_SAFE_NO_PAD.encode(id),
        false => hex::encode(id),
    }
}
