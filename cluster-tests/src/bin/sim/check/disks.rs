//! Reads what a power loss would leave on a disk, without the node's recovery code.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::{Buf, Bytes};
use imprint_proto::batch::peek_length;
use imprint_raft::disk::SimDisk;
use imprint_raft::statelog::{NodeState, Record, VoteRecord, record};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Invariant::{ClosedReplicas, DurableVotes};
use crate::history::{require, violated};
use crate::world::Host;
use crate::world::drive::{group_dir, state_dir};

/// Magic, payload length and checksum of a state log record.
const FRAME_HEADER_BYTES: usize = 12;

/// The synced bytes at the place of one batch.
pub struct StoredBatch {
    pub file: PathBuf,
    pub position: usize,
    pub bytes: Bytes,
    /// The next start would take them from the write-ahead log.
    pub in_wal: bool,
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
    // `bytes` belong into the segment `name` at `start`.
    let mut look = |name: &str, start: usize, bytes: &[u8], in_wal| {
        // The name of a history file has only one dash.
        let (base, rest) = name.strip_suffix(".seg")?.split_once('-')?;
        let base: u64 = base.parse().ok().filter(|_| rest.contains('-'))?;
        let position = (base <= offset).then(|| position(base))??;
        let rest = bytes.get(position.checked_sub(start)?..)?;
        let bytes = Bytes::copy_from_slice(rest.get(..peek_length(rest).ok()? as usize)?);
        let file = dir.join(name);
        found.replace(StoredBatch {
            file,
            position,
            bytes,
            in_wal,
        })
    };
    let mut names = Vec::new();
    disk.visit_durable(&dir, |name, bytes| {
        names.push(name.to_owned());
        look(name, 0, bytes, false);
    });
    let prefix = format!("groups/{raft_group:020}/");
    disk.visit_durable(&state_dir(), |_, file| {
        wal_writes(file, |path, start, bytes| {
            if let Some(name) = path.strip_prefix(&prefix)
                && names.iter().any(|there| there == name)
            {
                look(name, start, bytes, true);
            }
        });
    });
    found
}

/// Visits the path, position and bytes of each valid write, if `file` is a write-ahead log.
fn wal_writes(file: &[u8], mut visit: impl FnMut(&str, usize, &[u8])) -> Option<()> {
    fn field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
        let len = rest.try_get_u32_le().ok()?;
        rest.split_off(..len as usize)
    }
    let salt = file.strip_prefix(b"IMwal\0\0\x01")?.try_get_u64_le().ok()?;
    let mut frames = file.get(4096..)?;
    loop {
        let (checksum, length) = (frames.try_get_u64_le().ok()?, frames.try_get_u32_le().ok()?);
        let (compressed, trailer) = (length & 1 << 31, length & 1 << 30);
        let flag = compressed | trailer;
        let body = frames.split_off(..(length ^ flag) as usize)?;
        (xxh3_64_with_seed(body, salt ^ u64::from(flag)) == checksum).then_some(())?;
        if trailer != 0 {
            continue;
        }
        let plain = (compressed != 0).then(|| lz4_flex::block::decompress_size_prepended(body));
        let plain = plain.transpose().expect("its checksum is valid");
        let mut writes = plain.as_deref().unwrap_or(body);
        while !writes.is_empty() {
            let (start, path) = (writes.get_u64_le(), field(&mut writes)?);
            visit(
                str::from_utf8(path).ok()?,
                start as usize,
                field(&mut writes)?,
            );
        }
    }
}

/// The synced records of one node's state log. Reading them checks the votes (I12) and the order of replicas (I45).
#[derive(Default)]
pub struct StateRecords {
    state: NodeState,
    /// The bytes that `state` was read from.
    read: Vec<u8>,
    /// The Raft groups that were dropped, until they have a new replica.
    dropped: BTreeSet<u64>,
}

/// Whether a replica may save `next` after `before`. Within a term it may only learn who won.
pub fn may_follow(before: VoteRecord, next: VoteRecord) -> bool {
    let learns_leader = next.term == before.term && next.committed && !before.committed;
    next == before || next.term > before.term || learns_leader
}

impl StateRecords {
    pub fn synced(&mut self, host: Host, disk: &SimDisk) -> &NodeState {
        disk.visit_durable(&state_dir(), |name, bytes| {
            if name == "a.log" {
                self.read_new_records(host, bytes);
            }
        });
        &self.state
    }

    fn read_new_records(&mut self, host: Host, bytes: &[u8]) {
        // Compacted, or a torn tail was cut.
        if !bytes.starts_with(&self.read) {
            *self = Self::default();
        }
        while let Some((frame, record)) = next_record(&bytes[self.read.len()..]) {
            self.read.extend_from_slice(frame);
            match record {
                Record::Dropped { group } => drop(self.dropped.insert(group)),
                // A new replica's first offset comes before its id.
                Record::Base { group, .. } | Record::Replica { group, .. } => {
                    self.dropped.remove(&group);
                }
                Record::Vote { group, vote } => {
                    let before = self.state.groups.get(&group).and_then(|it| it.vote);
                    require!(
                        DurableVotes,
                        before.is_none_or(|before| may_follow(before, vote)),
                        "{host} saved {vote:?} after {before:?} in Raft group {group}"
                    );
                }
                _ => {}
            }
            self.state.apply(&record);
            let is_back = |group: &&u64| self.state.groups.contains_key(*group);
            if let Some(group) = self.dropped.iter().find(is_back) {
                violated!(
                    ClosedReplicas,
                    "{host} saved {record:?} after it dropped Raft group {group}"
                );
            }
        }
    }
}

fn next_record(bytes: &[u8]) -> Option<(&[u8], Record)> {
    let len = u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?) as usize;
    let frame = bytes.get(..FRAME_HEADER_BYTES + len)?;
    let record = record::decode(Bytes::copy_from_slice(&frame[FRAME_HEADER_BYTES..])).ok()?;
    // Encoding it again checks the checksum: a torn record may still decode. These two keep only a part of their bytes.
    if !matches!(record, Record::Head { .. } | Record::Flush { .. }) {
        let mut intact = bytes::BytesMut::new();
        record::encode_into(&record, &mut intact);
        (intact == frame).then_some(())?;
    }
    Some((frame, record))
}
