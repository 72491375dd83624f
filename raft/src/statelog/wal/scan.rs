//! Finds the valid frames of a file of the write-ahead log, and tells its end from damage.
//!
//! A frame is synced before the next one is written. So an invalid frame is the log's end, unless a valid one follows it, or its
//! trailer shows that it was written whole. Each write closes with an end marker, so a log that ends without one may have lost a frame.

use std::io::{self, BufReader, Read};
use std::ops::Range;

use xxhash_rust::xxh3::Xxh3;

use super::frame::{HEADER_LEN, Header, end_marker};
use super::header::{self, Condition, FIRST_FRAME_POS};
use super::search::{self, After};
use crate::disk::{self, DiskFile};

const READ_AHEAD_BYTES: usize = 256 << 10;
/// A header, and enough of the body for [`Header::begins_well`].
const PEEKED_BYTES: usize = 64;
/// A longer body is verified before it gets memory, since the length after the last frame is arbitrary.
const MAX_UNVERIFIED_BYTES: u64 = 2 << 20;

/// How much of a file is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// The valid frames at its start, which cannot show that none was lost.
    FirstRun,
    WholeFile,
}

/// What follows a run of valid frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// The end marker, or the end of the file.
    End,
    InvalidFrame,
}

/// The cases of recovery, by what ends a run of valid frames and what the rest of the file holds. The file's condition is the worst of
/// its header's and of each run's.
fn judge(stop: Stop, after: After) -> Condition {
    match (stop, after) {
        // The last write is whole.
        (Stop::End, After::Nothing) => Condition::Intact,
        // A write began, and nothing shows that it was synced.
        (Stop::InvalidFrame, After::Nothing) => Condition::Torn,
        // A write's trailer reached the disk, and a sector before it did not.
        (_, After::Torn) => Condition::Torn,
        // A frame is synced before the next is written, so a synced one is lost. The replay goes on with what follows.
        (_, After::Frame(_)) => Condition::Damaged,
        // The part that cannot be read may hold such a frame.
        (_, After::Unreadable) => Condition::Damaged,
    }
}

/// Calls `each` with the path, position and bytes of every write in the file's valid frames, and returns the file's condition.
/// Reads the file once, and holds one frame at a time.
pub(super) fn scan(
    file: &dyn DiskFile,
    reach: Reach,
    mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
) -> io::Result<Condition> {
    let ([salt, copy], mut condition) = header::read(file)?;
    let (mut pos, len) = (FIRST_FRAME_POS, file.len()?);
    let copy_fits = salt != copy && is_valid_at(file, copy, pos..len)?;
    let salt = if copy_fits { copy } else { salt };
    // A lost header leaves a salt that any producer knows, so a payload could pose as a frame.
    let is_secret = condition == Condition::Intact || !matches!(salt, 0 | u64::MAX);
    let may_search = is_secret && reach == Reach::WholeFile;
    loop {
        let (invalid, stop) = read_frames(file, salt, pos..len, &mut each)?;
        let after = may_search.then(|| search::after(file, salt, invalid..len));
        let after = after.transpose()?.unwrap_or(After::Nothing);
        // A running node may have written both frames since the read.
        if matches!(after, After::Frame(_)) && is_valid_at(file, salt, invalid..len)? {
            pos = invalid;
            continue;
        }
        condition = condition.max(judge(stop, after));
        match after {
            After::Frame(next) => pos = next,
            _ => return Ok(condition),
        }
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

/// Calls `each` for the writes in these bytes. Returns where the valid frames end, and why.
fn read_frames(
    file: &dyn DiskFile,
    salt: u64,
    bytes: Range<u64>,
    mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
) -> io::Result<(u64, Stop)> {
    let mut pos = bytes.start;
    let mut reader = BufReader::with_capacity(READ_AHEAD_BYTES, Sequential { file, pos });
    let (mut header, mut body, mut plain) = ([0; HEADER_LEN], Vec::new(), Vec::new());
    while pos + HEADER_LEN as u64 <= bytes.end {
        reader.read_exact(&mut header)?;
        if header == end_marker(salt, pos) {
            break;
        }
        let header = Header::take(&mut &header[..]).expect("it is whole");
        let start = pos + HEADER_LEN as u64;
        let end = start + u64::from(header.length);
        if end > bytes.end
            || end - start > MAX_UNVERIFIED_BYTES && !is_valid_at(file, salt, pos..end)?
        {
            return Ok((pos, Stop::InvalidFrame));
        }
        body.resize(header.length as usize, 0);
        reader.read_exact(&mut body)?;
        if !header.matches(&body, salt) {
            return Ok((pos, Stop::InvalidFrame));
        }
        header.for_each_write(&body, &mut plain, &mut each)?;
        pos = end;
    }
    Ok((pos, Stop::End))
}

/// Whether these bytes begin with a valid frame or trailer.
fn is_valid_at(file: &dyn DiskFile, salt: u64, bytes: Range<u64>) -> io::Result<bool> {
    let mut first = &file.read_to_vec(PEEKED_BYTES, bytes.start)?[..];
    let Some(header) = Header::take(&mut first) else {
        return Ok(false);
    };
    let start = bytes.start + HEADER_LEN as u64;
    let end = start + u64::from(header.length);
    // An arbitrary length must not lead to a bad sector far behind the log's end.
    if end - start > MAX_UNVERIFIED_BYTES && !header.begins_well(first) {
        return Ok(false);
    }
    Ok(end <= bytes.end && hash(file, start..end, header.seed(salt))? == header.checksum)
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
    use std::sync::atomic::{AtomicU32, Ordering};

    use bytes::BufMut;

    use super::*;
    use crate::disk::sim::Call;
    use crate::disk::{Disk, OpenMode, SimDisk};
    use crate::statelog::wal::frame::Frame;

    /// A file with the salt 7, and a frame for each payload and salt. The end marker follows the last frame with that salt.
    fn file_with(frames: Vec<(Vec<u8>, u64)>, compresses: bool) -> Arc<dyn DiskFile> {
        file_on(&SimDisk::new(), frames, compresses)
    }

    fn file_on(disk: &SimDisk, frames: Vec<(Vec<u8>, u64)>, compresses: bool) -> Arc<dyn DiskFile> {
        disk.create_dir_all(Path::new("/data")).unwrap();
        let file = disk
            .open(Path::new("/data/a.wal"), OpenMode::CreateNew)
            .unwrap();
        header::write(file.as_ref(), 7, 0).unwrap();
        let (mut pos, mut end) = (FIRST_FRAME_POS, FIRST_FRAME_POS);
        for (payload, salt) in frames {
            let (mut frame, length) = (Frame::new(1, 0), payload.len());
            frame.push(1, "groups/s", 3, &[payload.into()]);
            frame.has_trailer = true;
            if compresses {
                assert_eq!(frame.is_compressible() && frame.compress(), length == 9000);
            }
            let trailer = frame.finish(salt, pos);
            file.write_all_at(&[frame.bytes(), &trailer], pos).unwrap();
            pos += frame.len() + trailer.len() as u64;
            if salt == 7 {
                end = pos;
            }
        }
        file.write_all_at(&[&end_marker(7, end)], end).unwrap();
        file
    }

    /// The row of an unreadable part has a test of its own.
    #[test]
    fn each_case_of_recovery_has_its_condition_and_replays_the_valid_frames() {
        const PAYLOAD: usize = 3000;
        let frame = (HEADER_LEN + 24 + PAYLOAD) as u64;
        let alone = file_with(vec![(vec![1; PAYLOAD], 7)], false);
        let second = alone.len().unwrap() - HEADER_LEN as u64;
        let sector = (second + 512).next_multiple_of(512);
        let rest = (second - FIRST_FRAME_POS) as usize;
        for (case, pos, bytes, expected) in [
            ("untouched", 0, vec![], (Condition::Intact, 2)),
            (
                "the last write stopped early",
                sector,
                vec![0; rest],
                (Condition::Torn, 1),
            ),
            (
                "a sector of it is missing",
                sector,
                vec![0; 512],
                (Condition::Torn, 1),
            ),
            (
                "it was whole, and then changed",
                second + frame - 1,
                vec![9],
                (Condition::Damaged, 1),
            ),
            (
                "an earlier frame changed",
                FIRST_FRAME_POS + 99,
                vec![9],
                (Condition::Damaged, 1),
            ),
        ] {
            let file = file_with(vec![(vec![1; PAYLOAD], 7); 2], false);
            file.write_all_at(&[&bytes], pos).unwrap();
            let mut writes = 0;
            let condition = scan(file.as_ref(), Reach::WholeFile, |_, _, _| {
                writes += 1;
                Ok(())
            });
            assert_eq!((condition.unwrap(), writes), expected, "{case}");
        }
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
        let each = |path: &str, pos, bytes: &[u8]| {
            assert_eq!((path, pos), ("groups/s", 3));
            lengths.push(bytes.len());
            Ok(())
        };
        let condition = scan(file.as_ref(), Reach::WholeFile, each).unwrap();
        assert_eq!(lengths, [0, long, 9000, 5]);
        assert_eq!(condition, Condition::Intact);
    }

    #[test]
    fn a_last_frame_that_is_damaged_with_its_trailer_is_never_intact() {
        for length in [5, 700] {
            let file = file_with(vec![(vec![1; length], 7)], false);
            let written = file.read_to_vec(1000, FIRST_FRAME_POS).unwrap();
            let frame = HEADER_LEN + 24 + length;
            let trailer = frame..written.len() - HEADER_LEN;
            for (one, other) in (0..frame).zip(trailer.cycle()) {
                let mut found = written.clone();
                (found[one], found[other]) = (!found[one], !found[other]);
                file.write_all_at(&[&found], FIRST_FRAME_POS).unwrap();
                let condition = scan(file.as_ref(), Reach::WholeFile, |_, _, _| {
                    panic!("no frame is valid")
                });
                assert_eq!(condition.unwrap(), Condition::Torn, "{one}, {other}");
            }
        }
    }

    #[test]
    fn a_frame_is_found_after_a_hole_of_any_length() {
        let step = search::STEP_BYTES;
        let (before, write) = (2 * HEADER_LEN + 28 + step / 128, HEADER_LEN + 24);
        // The second frame begins near the end of a step, and then in the third step.
        let near_step = (-40..40)
            .step_by(8)
            .map(|by| (step - before).wrapping_add_signed(by));
        for length in near_step.chain([2 * step + 5000]) {
            let file = file_with(vec![(vec![1; length], 7), (vec![2; 700], 7)], false);
            let zeros = vec![0; write + length];
            file.write_all_at(&[&zeros], FIRST_FRAME_POS).unwrap();
            let mut found = Vec::new();
            let condition = scan(file.as_ref(), Reach::WholeFile, |_, _, bytes| {
                found.push(bytes.len());
                Ok(())
            });
            assert_eq!(condition.unwrap(), Condition::Damaged, "{length}");
            assert_eq!(found, [700], "{length}");
        }
    }

    #[test]
    fn an_unreadable_part_far_behind_the_end_is_damage_and_stops_no_replay() {
        let disk = SimDisk::new();
        let file = file_on(&disk, vec![(vec![1; 700], 7)], false);
        file.set_len(3 * search::STEP_BYTES as u64).unwrap();
        // Only the second step of the search fails, which is the last read of an undisturbed scan.
        let (reads, failing) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
        let (count, last) = (Arc::clone(&reads), Arc::clone(&failing));
        disk.set_fault(Some(Box::new(move |call, _| {
            let fails = call == Call::Read
                && count.fetch_add(1, Ordering::Relaxed) + 1 == last.load(Ordering::Relaxed);
            fails.then(|| io::ErrorKind::Other.into())
        })));
        let undisturbed = scan(file.as_ref(), Reach::WholeFile, |_, _, _| Ok(())).unwrap();
        assert_eq!(undisturbed, Condition::Intact);
        failing.store(reads.swap(0, Ordering::Relaxed), Ordering::Relaxed);
        let mut writes = 0;
        let condition = scan(file.as_ref(), Reach::WholeFile, |_, _, _| {
            writes += 1;
            Ok(())
        });
        assert_eq!((condition.unwrap(), writes), (Condition::Damaged, 1));
    }

    #[test]
    fn a_long_length_in_old_bytes_is_not_followed() {
        let disk = SimDisk::new();
        let file = file_on(&disk, Vec::new(), false);
        let (old, len) = ((7_u32 << 20).to_le_bytes(), 8 << 20);
        file.set_len(len).unwrap();
        file.write_all_at(&[&old], FIRST_FRAME_POS + 8).unwrap();
        let reads = AtomicU32::new(0);
        disk.set_fault(Some(Box::new(move |call, _| {
            let fails = call == Call::Read && reads.fetch_add(1, Ordering::Relaxed) > 0;
            fails.then(|| io::ErrorKind::Other.into())
        })));
        assert!(!is_valid_at(file.as_ref(), 7, FIRST_FRAME_POS..len).unwrap());
    }

    #[test]
    fn a_lost_header_lets_no_payload_pose_as_a_frame() {
        for (fill, salt) in [(0, 0), (0xff, u64::MAX)] {
            let forged = file_with(vec![(vec![1; 10], salt); 2], false);
            let forged = forged.read_to_vec(200, FIRST_FRAME_POS).unwrap();
            let file = file_with(vec![(forged, 7)], false);
            file.write_all_at(&[&[fill; 512]], 0).unwrap();
            let condition = scan(file.as_ref(), Reach::WholeFile, |_, _, _| {
                panic!("no frame is valid")
            })
            .unwrap();
            assert_eq!(condition, Condition::Damaged);
        }
    }

    #[test]
    fn a_payload_that_looks_like_frames_hides_no_damage() {
        let mut lookalike = vec![0; 8];
        lookalike.put_u32_le((1 << 31) | (256 << 10));
        lookalike.put_u32_le(1 << 20);
        let file = file_with(vec![(lookalike.repeat(32 << 10), 7)], false);
        file.write_all_at(&[b"x"], FIRST_FRAME_POS + 1000).unwrap();
        let condition = scan(file.as_ref(), Reach::WholeFile, |_, _, _| {
            panic!("no frame is valid")
        })
        .unwrap();
        assert_eq!(condition, Condition::Damaged);
    }
}
