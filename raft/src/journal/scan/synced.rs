//! Whether a segment holds the very batch that was synced last.
//!
//! The state log keeps a hash of that batch's header. Batches of another log, or of an earlier time, check as well as any; by this the
//! last segment, which has no digest yet, is told from its own older copy and from another log's.

use std::io;

use imprint_proto::batch::{BatchHeader, HEADER_LEN};

use crate::disk::DiskFile;
use crate::journal::scan::walk::{Check, Walked, Window, hash_of_header, walk_segment};
use crate::journal::segment::SegmentName;
use crate::statelog::Marks;

/// Bytes read ahead when headers are looked at again.
const HEADERS_AHEAD: usize = 16 << 10;

/// Walks over a segment to find it out. `check` may be by headers only where its batches are known to be good.
pub(crate) fn ends_as_synced(
    file: &dyn DiskFile,
    group: u64,
    name: SegmentName,
    marks: &Marks,
    check: Check,
) -> io::Result<bool> {
    if marks.last_header.is_none() {
        return Ok(true);
    }
    let first = (name.first_index, name.base_offset);
    let any_index = |from: u64, _| Ok(from);
    let walked = walk_segment(file, group, first, check, &any_index)?;
    is_as_synced(file, name, marks, &walked)
}

/// As above, for one that was walked and ends well. True as well where nothing tells, or where that batch is not in this segment.
pub(in crate::journal) fn is_as_synced(
    file: &dyn DiskFile,
    name: SegmentName,
    marks: &Marks,
    walked: &Walked,
) -> io::Result<bool> {
    let Marks {
        synced_offset,
        last_header: Some(expected),
        ..
    } = *marks
    else {
        return Ok(true);
    };
    if synced_offset <= name.base_offset || synced_offset > walked.next_offset {
        return Ok(true);
    }
    let before = walked.index.iter().rev();
    let mut before = before.filter(|spot| spot.offset < synced_offset);
    let mut pos = before.next().map_or(0, |spot| spot.pos);
    let mut window = Window::new(file);
    loop {
        let front = window.get(pos, HEADER_LEN, HEADERS_AHEAD)?;
        // It was read a moment ago.
        let Ok(header) = BatchHeader::decode_checked(front) else {
            return Ok(false);
        };
        let next = header.next_offset().unwrap_or(u64::MAX);
        if next >= synced_offset {
            return Ok(next == synced_offset && hash_of_header(front) == expected);
        }
        pos += header.batch_length;
    }
}
