//! Reading the two copies of a state log back: which records are good, what is torn, what is damaged.
//!
//! Both copies were written with the same bytes at the same positions, so they are read together, frame by frame:
//!
//! | at a position | means | what is done |
//! |---|---|---|
//! | the frame is good in both | | taken |
//! | good in both, and not the same | one copy is another log's | refused |
//! | good in one, bad or absent in the other | rot, or a crash between the two writes | taken; the other copy is repaired |
//! | bad in both, and a good frame after it in either copy says that the log had been synced beyond this position | damage to what was synced | refused |
//! | good in neither, in one of them written by a newer version | | refused |
//! | bad in both, nothing after it says so | a torn tail | cut, the bytes are kept aside |
//!
//! Whether something had been synced is said by the `Flush` records: each carries the length that was synced before it.

use bytes::Bytes;

use super::NodeState;
use super::frames::{Frame, FrameReader};
use super::peers::PeerStarts;
use super::record::{self, FRAME_OVERHEAD, Record, RecordError};

/// What was found.
#[derive(Debug, Default)]
pub struct Scan {
    /// Rewriting that the file comes from.
    pub generation: u64,
    /// The good records, in order, without the head.
    pub records: Vec<Record>,
    /// The good bytes; what a copy holds beyond or in place of them is bad.
    pub good: Bytes,
    /// The last table of peers.
    pub peers: Option<PeerStarts>,
}

impl Scan {
    /// The state after all records.
    pub fn state(&self) -> NodeState {
        let mut state = NodeState::default();
        self.records.iter().for_each(|record| state.apply(record));
        state
    }
}

/// Why the copies can't be read.
#[derive(Debug, thiserror::Error)]
pub enum ScanError {
    /// Damage to synced records in both copies.
    #[error("both copies are damaged at byte {pos}, synced up to byte {synced_len}")]
    Damaged { pos: u64, synced_len: u64 },
    /// Two logs: one copy is another node's.
    #[error("the copies hold different valid records at byte {pos}")]
    Contradiction { pos: u64 },
    /// Good checksums around a record that is not understood: a newer version wrote it.
    #[error("the record at byte {pos} is not understood")]
    NotUnderstood { pos: u64, source: RecordError },
    /// The front of the file is bad.
    #[error("neither copy has a valid first record")]
    NoHead,
}

/// The generation that a copy's front names, if it is good.
pub fn generation(copy: &Bytes) -> Option<u64> {
    match record::decode(FrameReader::in_memory(copy).frame_at(0).ok()?.ok()?) {
        Ok(Record::Head { generation }) => Some(generation),
        _ => None,
    }
}

/// Reads copies of the same generation together. A missing copy is an empty one.
pub fn scan(copies: &[Bytes; 2]) -> Result<Scan, ScanError> {
    let mut readers = copies.each_ref().map(|copy| FrameReader::in_memory(copy));
    let (mut found, mut good) = (Scan::default(), Vec::new());
    let pos = loop {
        let pos = good.len() as u64;
        let (copy, payload) = match readers.each_mut().map(|copy| copy.frame_at(pos).ok()?.ok()) {
            [Some(a), Some(b)] if a != b => return Err(ScanError::Contradiction { pos }),
            [Some(a), _] => (&copies[0], a),
            [None, Some(b)] => (&copies[1], b),
            [None, None] => break pos,
        };
        good.extend_from_slice(&copy[good.len()..][..FRAME_OVERHEAD + payload.len()]);
        match record::decode(payload.clone())
            .map_err(|source| ScanError::NotUnderstood { pos, source })?
        {
            Record::Head { generation } => found.generation = generation,
            record @ Record::Flush { .. } => {
                found.peers = record::peers_in_flush(payload).or(found.peers);
                found.records.push(record);
            }
            record => found.records.push(record),
        }
    };
    if pos == 0 {
        return Err(ScanError::NoHead);
    }
    let [a, b] = readers.map(|copy| synced_after(copy, pos));
    let synced_len = a.max(b);
    if synced_len > pos {
        return Err(ScanError::Damaged { pos, synced_len });
    }
    found.good = good.into();
    Ok(found)
}

/// The greatest synced length that a valid frame after `pos` records.
fn synced_after(mut copy: FrameReader<'_>, pos: u64) -> u64 {
    let mut synced = 0;
    copy.start_at(pos);
    while let Ok(Some(frame)) = copy.next_frame() {
        if let Frame::Record {
            record: Ok(Record::Flush { synced_len }),
            ..
        } = frame
        {
            synced = synced.max(synced_len);
        }
    }
    synced
}
