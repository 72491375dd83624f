//! The trailer of a frame, which tells damage in the log's last frame from a torn write.
//!
//! A power loss leaves each sector of a write either new or as it was. The trailer has a hash of each quarter of each of the frame's
//! sectors. A sector that was never written differs in nearly all quarters, or is all zeros; one that changed later differs in one or two.

use bytes::{Buf, BufMut};
use xxhash_rust::xxh3::xxh3_64;

const SECTOR_BYTES: u64 = 512;
const PIECES: usize = 4;
/// Less than all, since a hash of one byte can match by chance.
const PIECES_OF_UNWRITTEN_SECTOR: usize = 3;

/// The body of a trailer.
pub(super) struct Trailer<'a> {
    /// The position of its frame.
    pub frame_pos: u64,
    hashes: &'a [u8],
}

impl<'a> Trailer<'a> {
    /// Appends the body for the frame with these bytes at `frame_pos`.
    pub fn encode(frame: &[u8], frame_pos: u64, out: &mut Vec<u8>) {
        out.put_u32_le(frame.len() as u32);
        out.extend(in_sectors(frame, frame_pos).flat_map(hash_pieces));
    }

    /// `None` unless `body` has the length that a trailer at `pos` must have.
    pub fn decode(mut body: &'a [u8], pos: u64) -> Option<Self> {
        let frame_pos = pos.checked_sub(body.try_get_u32_le().ok()?.into())?;
        let sectors = pos / SECTOR_BYTES - frame_pos / SECTOR_BYTES;
        (body.len() as u64 == sectors * PIECES as u64).then_some(Self {
            frame_pos,
            hashes: body,
        })
    }

    /// Whether the bytes found in the frame's place have a sector that its write did not reach.
    pub fn is_torn(&self, found: &[u8]) -> bool {
        let mut parts = in_sectors(found, self.frame_pos).zip(self.hashes.chunks(PIECES));
        parts.any(|(part, written)| {
            let differing = hash_pieces(part).into_iter().zip(written);
            let differing = differing.filter(|(found, written)| found != *written);
            let least = match part.iter().all(|byte| *byte == 0) {
                true => 1,
                false => PIECES_OF_UNWRITTEN_SECTOR.min(part.len()),
            };
            differing.count() >= least
        })
    }
}

/// The frame's part of each sector. Leaves out the sector in which the trailer begins, since a valid trailer proves that it was written.
fn in_sectors(frame: &[u8], frame_pos: u64) -> impl Iterator<Item = &[u8]> {
    let end = frame_pos + frame.len() as u64;
    let in_frame = move |sector: u64| (sector * SECTOR_BYTES).saturating_sub(frame_pos) as usize;
    (frame_pos / SECTOR_BYTES..end / SECTOR_BYTES)
        .map(move |sector| &frame[in_frame(sector)..in_frame(sector + 1)])
}

fn hash_pieces(part: &[u8]) -> [u8; PIECES] {
    let edge = |piece| part.len() * piece / PIECES;
    std::array::from_fn(|piece| xxh3_64(&part[edge(piece)..edge(piece + 1)]) as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unwritten_sector_is_torn_and_a_changed_byte_is_not() {
        let frame = Vec::from_iter((0..2000_u32).map(|at| xxh3_64(&at.to_le_bytes()) as u8));
        for frame_pos in [4096, 4100, 4500, 4600, 4606] {
            let mut body = Vec::new();
            Trailer::encode(&frame, frame_pos, &mut body);
            assert!(Trailer::decode(&body[..body.len() - 1], frame_pos + 2000).is_none());
            let trailer = Trailer::decode(&body, frame_pos + 2000).unwrap();
            assert_eq!(trailer.frame_pos, frame_pos);
            for at in 0..frame.len() {
                let mut found = frame.clone();
                found[at] ^= 1;
                assert!(!trailer.is_torn(&found), "{frame_pos}: byte {at}");
            }
            let first = (SECTOR_BYTES - frame_pos % SECTOR_BYTES) as usize;
            for sector in [0..first, first..first + 512] {
                let mut found = frame.clone();
                found[sector.clone()].fill(0);
                assert!(trailer.is_torn(&found), "{frame_pos}: {sector:?}");
            }
        }
    }

    #[test]
    fn an_unwritten_sector_is_torn_although_most_of_it_was_to_be_zeros() {
        let (mut frame, mut body) = (vec![0; 1100], Vec::new());
        frame[600..610].fill(7);
        Trailer::encode(&frame, 4096, &mut body);
        let trailer = Trailer::decode(&body, 4096 + 1100).unwrap();
        assert!(trailer.is_torn(&[0; 1100]) && !trailer.is_torn(&frame));
    }
}
