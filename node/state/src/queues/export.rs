//! A queue's state as backups and links carry it.
//!
//! A reader skips the fields that it does not know, so a release without key order would deliver an ordered queue in any order. The
//! envelope of such a queue therefore has a higher `compat`, which that release refuses. Other queues stay readable for it.

use super::Queue;
use bytes::Bytes;
use imprint_proto::envelope;

/// The version of [`Queue`] that added `is_ordered`.
const ORDERED_COMPAT: u8 = 4;
/// The one that added `kept`. An older release would skip the messages that wait behind a kept one.
const HELD_KEYS_COMPAT: u8 = 5;
/// In an envelope's header, which the checksum does not cover.
const COMPAT_AT: usize = 1;

impl Queue {
    /// Without locks, and without what only this cluster understands.
    pub fn export(self) -> Bytes {
        let (is_ordered, holds_keys) = (self.is_ordered, self.kept.holds_keys());
        let mut bytes = Vec::from(envelope::encode_checked(&self.detached(u64::MAX)));
        if is_ordered {
            bytes[COMPAT_AT] = if holds_keys {
                HELD_KEYS_COMPAT
            } else {
                ORDERED_COMPAT
            };
        }
        bytes.into()
    }

    /// Whether an export needs a cluster with key order. Its first two bytes are enough.
    pub fn needs_order(export: &[u8]) -> bool {
        export.get(COMPAT_AT) >= Some(&ORDERED_COMPAT)
    }
}
