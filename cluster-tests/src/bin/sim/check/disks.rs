//! Reads what a power loss would leave on a disk, without the node's recovery code.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use imprint_proto::batch::peek_length;
use imprint_raft::disk::SimDisk;
use imprint_raft::statelog::{Record, VoteRecord, record};

use super::Invariant::DurableVotes;
use crate::history::require;
use crate::world::drive::{group_dir, state_dir};
use crate::world::{Host, Machine};

/// Magic, payload length and checksum of a state log record.
const FRAME_HEADER_BYTES: usize = 12;

/// The synced bytes at the place of one batch.
pub struct StoredBatch {
    pub file: PathBuf,
    pub position: usize,
    pub bytes: Bytes,
}

/// The batch at `offset`. `position` maps a segment's base offset to where the batch lies in it.
pub fn synced_batch(
    disk: &SimDisk,
    raft_group: u64,
    offset: u64,
    position: impl Fn(u64) -> Option<usize>,
) -> Option<StoredBatch> {
    let dir = group_dir(raft_group);
    let mut found = None;
    disk.visit_durable(&dir, |name, bytes| {
        let read = || {
            let base: u64 = name.strip_suffix(".seg")?.get(..20)?.parse().ok()?;
            let position = (base <= offset).then(|| position(base))??;
            let rest = bytes.get(position..)?;
            let bytes = Bytes::copy_from_slice(rest.get(..peek_length(rest).ok()? as usize)?);
            Some(StoredBatch {
                file: dir.join(name),
                position,
                bytes,
            })
        };
        found = read().or(found.take());
    });
    found
}

/// The votes in one node's state log (I12).
#[derive(Default)]
pub struct Votes {
    latest: BTreeMap<u64, VoteRecord>,
    /// The bytes that `latest` was read from.
    read: Vec<u8>,
}

/// Whether a replica may save `next` after `before`. Within a term it may only learn who won.
pub fn may_follow(before: VoteRecord, next: VoteRecord) -> bool {
    let learns_leader = next.term == before.term && next.committed && !before.committed;
    next == before || next.term > before.term || learns_leader
}

impl Votes {
    /// The node's last synced vote in a Raft group.
    pub fn synced(&mut self, machine: &Machine, raft_group: u64) -> Option<VoteRecord> {
        machine
            .drive
            .disk
            .visit_durable(&state_dir(), |name, bytes| {
                if name == "a.log" {
                    self.read_new_records(machine.host, bytes);
                }
            });
        self.latest.get(&raft_group).copied()
    }

    fn read_new_records(&mut self, host: Host, bytes: &[u8]) {
        // Compacted, or a torn tail was cut.
        if !bytes.starts_with(&self.read) {
            *self = Self::default();
        }
        while let Some((frame, record)) = next_record(&bytes[self.read.len()..]) {
            self.read.extend_from_slice(frame);
            if let Record::Dropped { group } = record {
                self.latest.remove(&group);
            }
            if let Record::Vote { group, vote } = record
                && let Some(before) = self.latest.insert(group, vote)
            {
                require!(
                    DurableVotes,
                    may_follow(before, vote),
                    "{host} saved {vote:?} after {before:?} in Raft group {group}"
                );
            }
        }
    }
}

fn next_record(bytes: &[u8]) -> Option<(&[u8], Record)> {
    let len = u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?) as usize;
    let frame = bytes.get(..FRAME_HEADER_BYTES + len)?;
    let record = record::decode(Bytes::copy_from_slice(&frame[FRAME_HEADER_BYTES..])).ok()?;
    if matches!(record, Record::Vote { .. } | Record::Dropped { .. }) {
        // Encoding it again checks the checksum: a torn record may still decode.
        let mut intact = bytes::BytesMut::new();
        record::encode_into(&record, &mut intact);
        (intact == frame).then_some(())?;
    }
    Some((frame, record))
}
