//! Reads both copies of a state log, and tells valid records from a torn tail and from corruption.
//!
//! Both copies were written with the same bytes at the same positions, so they are read together, frame by frame:
//!
//! | the frame at a position is | meaning | action |
//! |---|---|---|
//! | valid and equal in both | | accepted |
//! | valid in both, but different | one copy is another node's | the log is refused |
//! | valid in one, invalid or absent in the other | corruption, or a crash between the two writes | accepted; the other copy is repaired |
//! | invalid in both, and a later valid frame in either copy says that the log was synced past it | synced records are corrupt | the log is refused |
//! | intact, but can't be decoded | a newer release wrote it | the log is refused |
//! | invalid in both, and no later frame says that it was synced | a torn tail | truncated; the bytes are quarantined |
//!
//! The `Flush` records tell what was synced: each carries the length that was synced before it.

use bytes::Bytes;

use super::NodeState;
use super::frames::{Frame, FrameReader};
use super::history::FileMarks;
use super::peers::PeerStarts;
use super::record::{self, FRAME_HEADER_LEN, Record, RecordError};

/// The valid content of a state log, merged from both copies.
#[derive(Debug, Default)]
pub struct Scan {
    /// The file's generation, which rises with each compaction.
    pub generation: u64,
    /// The valid records in order, without [`Record::Head`].
    pub records: Vec<Record>,
    /// The bytes that both copies should hold. A copy that differs needs repair.
    pub good: Bytes,
    /// The last table of peers' starts, if the log has one.
    pub peers: Option<PeerStarts>,
    /// The Raft groups that have history.
    pub file_marks: FileMarks,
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
    /// The copies have different valid records, so one belongs to another node.
    #[error("the copies hold different valid records at byte {pos}")]
    Contradiction { pos: u64 },
    /// A record has a valid checksum but can't be decoded: a newer release wrote it.
    #[error("the record at byte {pos} is not understood")]
    NotUnderstood { pos: u64, source: RecordError },
    /// The first frame is invalid in both copies.
    #[error("neither copy has a valid first record")]
    NoHead,
}

/// The generation in a copy's first record; `None` if that record is invalid.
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
        good.extend_from_slice(&copy[good.len()..][..FRAME_HEADER_LEN + payload.len()]);
        match record::decode(payload.clone())
            .map_err(|source| ScanError::NotUnderstood { pos, source })?
        {
            Record::Head { generation } => found.generation = generation,
            record @ Record::Flush { .. } => {
                record::note_file_mark(payload.clone(), &mut found.file_marks);
                found.peers = record::peers_in_flush(payload).or(found.peers);
                found.records.push(record);
            }
            record => {
                found.file_marks.forget_if_dropped(&record);
                found.records.push(record);
            }
        }
    };
    if pos == 0 {
        return Err(ScanError::NoHead);
    }
    let [a, b] = readers.map(|copy| max_synced_len_after(copy, pos));
    let synced_len = a.max(b);
    if synced_len > pos {
        return Err(ScanError::Damaged { pos, synced_len });
    }
    found.good = good.into();
    Ok(found)
}

/// The greatest synced length that a valid frame after `pos` records.
fn max_synced_len_after(mut copy: FrameReader<'_>, pos: u64) -> u64 {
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
