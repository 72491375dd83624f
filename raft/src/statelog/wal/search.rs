//! Searches the rest of a file of the write-ahead log after an invalid frame, whose length cannot be trusted.

use std::io;
use std::ops::Range;

use super::frame::{HEADER_LEN, Header};
use super::trailer::Trailer;
use crate::disk::DiskFile;

/// Each step searches this many positions, and looks at twice as many bytes. No frame is longer.
pub(super) const STEP_BYTES: usize = 4 << 20;
/// Bounds a step through payloads that look like frames. It then goes on for trailers only, which are short.
const MAX_HASHED_BYTES: usize = 16 * STEP_BYTES;

/// What a file holds from its first invalid frame on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum After {
    /// No valid frame or trailer.
    Nothing,
    /// The trailer of the invalid frame, which shows that a sector of it was not written.
    Torn,
    /// No valid frame in the parts that could be read.
    Unreadable,
    /// A valid frame at this position, or a trailer which shows that an invalid frame was written whole.
    Frame(u64),
}

/// Searches `rest`, which begins with the invalid frame.
pub(super) fn after(file: &dyn DiskFile, salt: u64, rest: Range<u64>) -> io::Result<After> {
    let (invalid, mut after, mut bytes) = (rest.start, After::Nothing, Vec::new());
    for start in rest.clone().step_by(STEP_BYTES) {
        match slide(file, &mut bytes, start..rest.end) {
            // A bad sector far behind the log's end must not keep the node down.
            Err(error) if start != invalid => {
                tracing::warn!(%error, pos = start, "a part of the write-ahead log cannot be read");
                after = After::Unreadable;
                continue;
            }
            read => read?,
        }
        let (mut budget, mut from) = (MAX_HASHED_BYTES, usize::from(start == invalid));
        while let Some(at) = next_candidate(&bytes, from) {
            from = at + 1;
            let (pos, Some((header, body))) = (start + at as u64, frame_in(&bytes[at..])) else {
                continue;
            };
            if header.is_trailer() {
                let is_valid = |it: &Trailer| it.frame_pos >= invalid && header.matches(body, salt);
                let is_of_invalid = |it: &Trailer| start == invalid && it.frame_pos == invalid;
                match Trailer::decode(body, pos).filter(is_valid) {
                    Some(it) if is_of_invalid(&it) && it.is_torn(&bytes[..at]) => {
                        after = After::Torn;
                    }
                    Some(_) => return Ok(After::Frame(pos)),
                    None => {}
                }
            } else if body.len() <= budget && header.begins_well(body) {
                budget -= body.len();
                if header.matches(body, salt) {
                    return Ok(After::Frame(pos));
                }
            }
        }
    }
    Ok(after)
}

/// Turns the previous step's `bytes` into those of the step at the start of `rest`. Reads only what they lack.
fn slide(file: &dyn DiskFile, bytes: &mut Vec<u8>, rest: Range<u64>) -> io::Result<()> {
    bytes.drain(..STEP_BYTES.min(bytes.len()));
    let (kept, length) = (
        bytes.len(),
        (rest.end - rest.start).min(2 * STEP_BYTES as u64) as usize,
    );
    if kept < length {
        bytes.extend_from_slice(&file.read_to_vec(length - kept, rest.start + kept as u64)?);
    }
    Ok(())
}

/// The first position of this step, from `at` on, whose body length is above 0 and below 16 MiB. This loop sees every byte of a
/// file at each start, also in unoptimised builds.
fn next_candidate(bytes: &[u8], mut at: usize) -> Option<usize> {
    const ZEROS: [u8; 256] = [0; 256];
    let end = STEP_BYTES.min(bytes.len().saturating_sub(HEADER_LEN));
    while at < end {
        if bytes[at + 11] & 0x3f != 0 {
            at += 1;
        } else if bytes[at + 8] | bytes[at + 9] | bytes[at + 10] != 0 {
            return Some(at);
        } else if bytes[at + 8..].starts_with(&ZEROS) {
            at += ZEROS.len() - 2;
        } else {
            at += 1;
        }
    }
    None
}

/// The header and the body of the frame that `bytes` seem to begin with.
fn frame_in(mut bytes: &[u8]) -> Option<(Header, &[u8])> {
    let header = Header::take(&mut bytes)?;
    let body = bytes.get(..header.length as usize)?;
    Some((header, body))
}
