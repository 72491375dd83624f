//! The header of a file of the write-ahead log; `docs/internals/on-disk.md` has the format.

use std::io;

use bytes::Buf;

use crate::disk::DiskFile;

const MAGIC: [u8; 8] = *b"IMwal\0\0\x01";
/// The length of a header, and of a file that is not in use.
pub(super) const HEADER_BYTES: u64 = 28;
/// The header has a block to itself, which appends never rewrite.
pub(super) const FIRST_FRAME_POS: u64 = 4096;

/// What a file is known to hold, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Intact,
    /// The last write is incomplete, or damaged so that it looks incomplete.
    Torn,
    /// The file is missing, or has no header as this release writes it. Only before logical version 8 is that no damage.
    Unproven,
    Damaged,
}

/// Writes the header of a file that durably has `len` bytes, and syncs it. A file that is only a header may name the length that it had.
pub(super) fn write(file: &dyn DiskFile, salt: u64, len: u64) -> io::Result<()> {
    let len = u32::try_from(len).expect("the file is below 4 GiB");
    let (copy, salt) = ((!salt).to_le_bytes(), salt.to_le_bytes());
    file.write_all_at(&[&MAGIC, &salt, &copy, &len.to_le_bytes()], 0)?;
    file.sync_data()
}

/// Returns both copies of the salt, and what the header says about the file.
pub(super) fn read(file: &dyn DiskFile) -> io::Result<([u64; 2], Condition)> {
    let start = file.read_to_vec((FIRST_FRAME_POS + HEADER_BYTES) as usize, 0)?;
    let Some(header) = start.get(..HEADER_BYTES as usize) else {
        return Ok(([0; 2], Condition::Unproven));
    };
    let (magic, mut rest) = header.split_at(MAGIC.len());
    let (salt, inverted, recorded_len) = (rest.get_u64_le(), rest.get_u64_le(), rest.get_u32_le());
    let len = file.len()?;
    let first_frame = start.get(FIRST_FRAME_POS as usize..).unwrap_or_default();
    let condition = if magic == MAGIC && salt == !inverted {
        match len == HEADER_BYTES || len >= recorded_len.into() {
            true => Condition::Intact,
            false => Condition::Damaged,
        }
    } else if magic == MAGIC && inverted == 0 || first_frame.iter().all(|byte| *byte == 0) {
        // Earlier releases write one salt, and a new file has only zeros until its header is synced.
        Condition::Unproven
    } else {
        Condition::Damaged
    };
    Ok(([salt, !inverted], condition))
}

/// The length that an intact header names; 0 for any other.
pub(super) fn recorded_len(file: &dyn DiskFile) -> io::Result<u64> {
    if read(file)?.1 != Condition::Intact {
        return Ok(0);
    }
    let field = file.read_to_vec(4, HEADER_BYTES - 4)?;
    Ok(field.as_slice().try_get_u32_le().map_or(0, u64::from))
}
