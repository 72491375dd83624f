//! The decoder of compressed history files, as a fuzz target. `proto/fuzz` runs it under libFuzzer, and the tests on seeded inputs.

use std::path::Path;

use imprint_proto::limits::CEILING_MAX_BATCH_BYTES;
use imprint_raft::disk::{Disk, OpenMode, SimDisk};
use imprint_raft::offline::segment::{SegmentReader, expanded};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A block with a good checksum, whatever `frame` is. A fuzzer would not find one by itself.
pub fn block(frame: &[u8], plain_bytes: u32) -> Vec<u8> {
    let lengths = frame.len() as u64 | u64::from(plain_bytes) << 32;
    let header = [0x10_184d_2a5c, lengths, xxh3_64_with_seed(frame, lengths)];
    [header.map(u64::to_le_bytes).as_flattened(), frame].concat()
}

/// Reads `file` as `imprint log inspect` does, and returns what it expands to; `None` if it is not taken for a compressed file.
pub fn expand(file: &[u8]) -> Option<Vec<u8>> {
    let disk = SimDisk::new();
    disk.create_dir_all(Path::new("/history")).unwrap();
    let open = disk
        .open(Path::new("/history/file"), OpenMode::CreateNew)
        .unwrap();
    open.write_all_at(&[file], 0).unwrap();
    let plain = expanded(&open).unwrap()?;
    let len = plain.len().unwrap();
    assert!(len <= file.len() as u64 + (file.len() as u64 / 24) * CEILING_MAX_BATCH_BYTES);
    let bytes = plain.read_to_vec(len.min(1 << 20) as usize, 0).unwrap();
    assert_eq!(bytes.len() as u64, len.min(1 << 20));
    if len <= 1 << 20 {
        let mut reader = SegmentReader::new(plain.as_ref(), None, None).unwrap();
        while reader.next_piece().unwrap().is_some() {}
    }
    Some(bytes)
}

/// Takes `data` as a file, and as a plain length and a frame.
pub fn run(data: &[u8]) {
    expand(data);
    if let Some(([a, b, c], frame)) = data.split_first_chunk() {
        expand(&block(frame, u32::from_le_bytes([*a, *b, *c, 0])));
    }
}
