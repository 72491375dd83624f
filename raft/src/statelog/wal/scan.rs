//! Finds the valid frames of a file of the write-ahead log, and tells its end from damage.
//!
//! A frame is synced before the next one is written. So an invalid frame is the log's end, unless a valid one follows it, or its
//! trailer shows that it was written whole.

use std::io::{self, BufReader, Read};
use std::ops::Range;

use xxhash_rust::xxh3::Xxh3;

use super::frame::{HEADER_LEN, Header};
use super::header::{self, Condition, FIRST_FRAME_POS};
use super::trailer::Trailer;
use crate::disk::{self, DiskFile};

const READ_AHEAD_BYTES: usize = 256 << 10;
/// A longer body is verified before it gets memory, since the length after the last frame is arbitrary.
const MAX_UNVERIFIED_BYTES: u64 = 2 << 20;
/// A search for the next valid frame reaches past one damaged frame of the largest size.
const SEARCHED_BYTES: usize = 4 << 20;
/// Bounds a search through payloads that look like frames. It then goes on for trailers only, which are short.
const MAX_HASHED_BYTES: usize = 16 * SEARCHED_BYTES;

/// Where a file's valid frames are.
pub(super) struct Scan {
    salt: u64,
    valid: Vec<Range<u64>>,
    pub condition: Condition,
}

impl Scan {
    /// Calls `each` with the path, position and bytes of every write in the file's valid frames. Holds one frame at a time.
    pub fn of(
        file: &dyn DiskFile,
        mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<Self> {
        let ([salt, copy], mut condition) = header::read(file)?;
        let (mut pos, len, mut valid) = (FIRST_FRAME_POS, file.len()?, Vec::new());
        let copy_fits = salt != copy && read_frames(file, copy, pos..len, |_, _, _| Ok(()))? > pos;
        let salt = if copy_fits { copy } else { salt };
        // A lost header leaves a salt that any producer knows, so a payload could pose as a frame.
        let may_search = condition == Condition::Intact || !matches!(salt, 0 | u64::MAX);
        loop {
            let invalid = read_frames(file, salt, pos..len, &mut each)?;
            valid.push(pos..invalid);
            let next = may_search.then(|| find_frame_after(file, salt, invalid));
            match next.transpose()?.flatten() {
                // A running node may have written both frames since the read, so read there once more.
                Some(_) if invalid != pos => pos = invalid,
                Some(next) => (pos, condition) = (next, Condition::Damaged),
                None => {
                    return Ok(Self {
                        salt,
                        valid,
                        condition,
                    });
                }
            }
        }
    }

    /// Reads the same writes again.
    pub fn repeat(
        &self,
        file: &dyn DiskFile,
        mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        for frames in &self.valid {
            if read_frames(file, self.salt, frames.clone(), &mut each)? != frames.end {
                return Err(io::Error::other("two reads of the write-ahead log differ"));
            }
        }
        Ok(())
    }
}

struct Sequential<'a> {
    file: &'a dyn DiskFile,
    pos: u64,
}

impl Read for Sequential<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buf, self.pos)?;
        self.pos += read as u64;
        Ok(read)
    }
}

/// Calls `each` for the writes in these bytes. Returns the position of the first invalid frame.
fn read_frames(
    file: &dyn DiskFile,
    salt: u64,
    bytes: Range<u64>,
    mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
) -> io::Result<u64> {
    let mut pos = bytes.start;
    let mut reader = BufReader::with_capacity(READ_AHEAD_BYTES, Sequential { file, pos });
    let (mut header, mut body, mut plain) = ([0; HEADER_LEN], Vec::new(), Vec::new());
    while pos + HEADER_LEN as u64 <= bytes.end {
        reader.read_exact(&mut header)?;
        let header = Header::take(&mut &header[..]).expect("it is whole");
        let start = pos + HEADER_LEN as u64;
        let end = start + u64::from(header.length);
        if end > bytes.end
            || end - start > MAX_UNVERIFIED_BYTES
                && hash(file, start..end, header.seed(salt))? != header.checksum
        {
            break;
        }
        body.resize(header.length as usize, 0);
        reader.read_exact(&mut body)?;
        if !header.matches(&body, salt) {
            break;
        }
        header.for_each_write(&body, &mut plain, &mut each)?;
        pos = end;
    }
    Ok(pos)
}

/// The position of the first valid frame within [`SEARCHED_BYTES`] after the invalid one, whose length cannot be trusted. A trailer
/// counts, unless it shows that the invalid frame is torn.
fn find_frame_after(file: &dyn DiskFile, salt: u64, invalid: u64) -> io::Result<Option<u64>> {
    let bytes = file.read_to_vec(SEARCHED_BYTES, invalid)?;
    let mut budget = MAX_HASHED_BYTES;
    // A body length is never 0, so this skips the zeros of an unused file.
    let lengths = bytes.windows(HEADER_LEN).map(|header| &header[8..]);
    for (skipped, _) in lengths
        .enumerate()
        .skip(1)
        .filter(|(_, length)| *length != [0; 4])
    {
        let (before, mut rest) = bytes.split_at(skipped);
        let (pos, header) = (
            invalid + skipped as u64,
            Header::take(&mut rest).expect("it is whole"),
        );
        let Some(body) = rest.get(..header.length as usize) else {
            continue;
        };
        let is_found = if header.is_trailer() {
            Trailer::decode(body, pos).is_some_and(|trailer| {
                trailer.frame_pos >= invalid
                    && header.matches(body, salt)
                    && !(trailer.frame_pos == invalid && trailer.is_torn(before))
            })
        } else if body.len() <= budget && header.begins_well(body) {
            budget -= body.len();
            header.matches(body, salt)
        } else {
            false
        };
        if is_found {
            return Ok(Some(pos));
        }
    }
    Ok(None)
}

fn hash(file: &dyn DiskFile, bytes: Range<u64>, seed: u64) -> io::Result<u64> {
    let mut hash = Xxh3::with_seed(seed);
    disk::read_in_chunks(file, bytes, |chunk, _| {
        hash.update(chunk);
        Ok(())
    })?;
    Ok(hash.digest())
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use bytes::BufMut;

    use super::*;
    use crate::disk::{Disk, OpenMode, SimDisk};
    use crate::statelog::wal::{UnsyncedWrite, frame::Frame};

    /// A file with the salt 7, and a frame for each payload and salt.
    fn file_with(frames: Vec<(Vec<u8>, u64)>, compresses: bool) -> Arc<dyn DiskFile> {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        let file = disk
            .open(Path::new("/data/a.wal"), OpenMode::CreateNew)
            .unwrap();
        header::write(file.as_ref(), 7, 0).unwrap();
        let mut pos = FIRST_FRAME_POS;
        for (payload, salt) in frames {
            let (mut frame, length) = (Frame::new(), payload.len());
            let write = UnsyncedWrite {
                group: 1,
                path: Path::new("/data/groups/s").into(),
                file: Arc::downgrade(&file),
                pos: 3,
                parts: vec![payload.into()],
                done: Box::new(drop),
            };
            frame.push(Path::new("/data"), &write).unwrap();
            frame.has_trailer = true;
            if compresses {
                assert_eq!(frame.is_compressible() && frame.compress(), length == 9000);
            }
            let trailer = frame.finish(salt, pos);
            file.write_all_at(&[frame.bytes(), &trailer], pos).unwrap();
            pos += frame.len() + trailer.len() as u64;
        }
        file
    }

    #[test]
    fn frames_of_any_length_are_read_up_to_the_first_with_an_old_salt() {
        let long = MAX_UNVERIFIED_BYTES as usize + 1;
        let frames = [(0, 7), (long, 7), (9000, 7), (5, 7), (long, 6), (9, 6)];
        let file = file_with(
            frames.map(|(length, salt)| (vec![1; length], salt)).into(),
            true,
        );
        let mut lengths = Vec::new();
        let mut each = |path: &str, pos, bytes: &[u8]| {
            assert_eq!((path, pos), ("groups/s", 3));
            lengths.push(bytes.len());
            Ok(())
        };
        let scan = Scan::of(file.as_ref(), &mut each).unwrap();
        scan.repeat(file.as_ref(), &mut each).unwrap();
        assert_eq!(lengths, [0, long, 9000, 5].repeat(2));
        assert_eq!(scan.condition, Condition::Intact);
    }

    #[test]
    fn a_lost_header_lets_no_payload_pose_as_a_frame() {
        for (fill, salt) in [(0, 0), (0xff, u64::MAX)] {
            let forged = file_with(vec![(vec![1; 10], salt)], false);
            let forged = forged.read_to_vec(200, FIRST_FRAME_POS).unwrap();
            let file = file_with(vec![(forged, 7)], false);
            file.write_all_at(&[&[fill; 512]], 0).unwrap();
            let scan = Scan::of(file.as_ref(), |_, _, _| panic!("no frame is valid")).unwrap();
            assert_eq!(scan.condition, Condition::Damaged);
        }
    }

    #[test]
    fn a_payload_that_looks_like_frames_hides_no_damage() {
        let mut lookalike = vec![0; 8];
        lookalike.put_u32_le((1 << 31) | (256 << 10));
        lookalike.put_u32_le(1 << 20);
        let file = file_with(vec![(lookalike.repeat(32 << 10), 7)], false);
        file.write_all_at(&[b"x"], FIRST_FRAME_POS + 1000).unwrap();
        let scan = Scan::of(file.as_ref(), |_, _, _| panic!("no frame is valid")).unwrap();
        assert_eq!(scan.condition, Condition::Damaged);
    }
}
