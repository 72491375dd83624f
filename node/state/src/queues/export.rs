//! A queue's state as backups and links carry it.
//!
//! A reader skips the fields that it does not know. So a release without key order would deliver an ordered queue in any order, and one
//! without kept messages would take them for finished. The envelope of such a queue therefore has a higher `compat`, which that release
//! refuses. Other queues stay readable for it.

use super::Queue;
use crate::version::{KEPT_JOBS, KEY_ORDER};
use bytes::Bytes;
use imprint_proto::envelope;

/// The version of [`Queue`] that added `is_ordered`.
const ORDERED_COMPAT: u8 = 4;
/// The one that added `kept`.
const KEPT_COMPAT: u8 = 5;
/// In an envelope's header, which the checksum does not cover.
const COMPAT_AT: usize = 1;

impl Queue {
    /// Without locks, and without what only this cluster understands.
    pub fn export(self) -> Bytes {
        let (is_ordered, keeps) = (self.is_ordered, !self.kept.is_empty());
        let mut bytes = Vec::from(envelope::encode_checked(&self.detached(u64::MAX)));
        if keeps {
            bytes[COMPAT_AT] = KEPT_COMPAT;
        } else if is_ordered {
            bytes[COMPAT_AT] = ORDERED_COMPAT;
        }
        bytes.into()
    }

    /// The newest feature without which a cluster cannot take an export. Its first two bytes are enough.
    pub fn needed_feature(export: &[u8]) -> Option<&'static str> {
        match *export.get(COMPAT_AT)? {
            KEPT_COMPAT.. => Some(KEPT_JOBS),
            ORDERED_COMPAT => Some(KEY_ORDER),
            _ => None,
        }
    }
}
